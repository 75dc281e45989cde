// The nodes, shards, replicas and providers of one cluster.

import type { JSX } from 'preact';
import { get, getLocal } from '../api';
import type * as Api from '../api.generated';
import { Head, Notice, Panel, State, Time } from '../components/layout';
import { Await } from '../components/loaded';
import { byZone, Moves, ShardMap } from '../components/placement';
import { Table } from '../components/table';
import { bytes, count, ms } from '../format';
import { useLoad } from '../load';
import { link } from '../location';

export function nodeNames(cluster?: Api.Cluster | null): (id: number | null) => string {
  return (id) => cluster?.nodes.find((node) => node.id === id)?.name ?? String(id ?? '–');
}

async function read(signal: AbortSignal) {
  const cluster = await getLocal<Api.Cluster>('/v1/cluster', signal);
  return cluster && { cluster, replicas: await get<Api.Replicas>('/v1/cluster/replicas', signal) };
}

// Release 0.4 reports no sizes.
const size = (value?: number) => (value ? bytes(value) : null);

function NodeName({ node }: { node: Api.ClusterMember }): JSX.Element {
  return (
    <>
      <strong>{node.name}</strong> {node.leaving && <State name="leaving" tone="wait" />}{' '}
      {node.silent_seconds != null && <State name={`silent for ${ms(1000 * node.silent_seconds)}`} tone="bad" />}
    </>
  );
}

function Tables({ cluster, replicas }: { cluster: Api.Cluster; replicas: Api.Replicas }): JSX.Element {
  const name = nodeNames(cluster);
  const shards = Object.entries(cluster.shards).map(([shard, status]) => ({ shard, ...status }));
  const missing = replicas.nodes_missing.map(name).join(', ');
  return (
    <>
      <Notice>{missing && `Nodes not responding: ${missing}`}</Notice>
      <Panel title="Nodes">
        <Table
          rows={byZone(cluster.nodes)}
          columns={[
            ['Node', (node) => <NodeName node={node} />, 'text'],
            cluster.nodes.some(({ zone }) => zone) && ['Zone', (node) => node.zone || null],
            ['Release', (node) => node.version],
            ['Supports level', (node) => node.feature_level, 'number'],
            ['Leads', (node) => shards.filter(({ leader }) => leader === node.id).length, 'number'],
            ['Size', (node) => size(node.bytes), 'number'],
            ['Free', (node) => size(node.free_bytes), 'number'],
            ['HTTP', (node) => node.http],
            ['gRPC', (node) => node.grpc],
          ]}
        />
      </Panel>
      {cluster.placement?.settled === false && <Moves placement={cluster.placement} name={name} />}
      {cluster.nodes.length > 1 && <ShardMap cluster={cluster} />}
      <Panel title="Providers">
        <Table
          rows={cluster.providers}
          columns={[
            [
              'Provider',
              (of) => (
                <>
                  <strong>{of.name}</strong> {of.simulated && <span class="kind">simulated</span>}
                </>
              ),
              'text',
            ],
            ['Circuit', (of) => <State name={of.circuit} />],
            ['In flight', (of) => count(of.in_flight), 'number'],
          ]}
        />
      </Panel>
      <Panel title="Shards">
        <Table
          rows={shards}
          columns={[
            ['Shard', (of) => of.shard],
            ['Leader', (of) => (of.quorum === false ? <State name="no quorum" tone="bad" /> : name(of.leader))],
            ['Voters', (of) => of.voters.map(name).join(', '), 'text'],
            ['Size', (of) => size(of.bytes), 'number'],
            ['Term', (of) => of.term, 'number'],
            ['Committed', (of) => count(of.committed), 'number'],
            ['Position', (of) => count(of.position), 'number'],
          ]}
        />
      </Panel>
      <Panel title="Replicas">
        <Table
          rows={replicas.shards.flatMap((shard) => shard.replicas.map((replica) => ({ ...shard, ...replica })))}
          columns={[
            ['Shard', (of) => of.shard],
            [
              'Node',
              (of) => (
                <>
                  {name(of.node)} {of.leads && <span class="kind">leader</span>}
                </>
              ),
              'text',
            ],
            ['Entries behind', (of) => count(of.behind), 'number'],
            ['Digest', ({ digest }) => digest && <code title={digest}>{digest.slice(0, 12)}</code>],
            ['At position', (of) => count(of.compared?.position), 'number'],
            [
              'Last compared',
              (of) =>
                of.state && (
                  <>
                    <State name={of.state} /> <Time at={of.compared?.at} />
                  </>
                ),
            ],
          ]}
        />
      </Panel>
    </>
  );
}

export function Cluster(): JSX.Element {
  const loaded = useLoad(['cluster'], read);
  const cluster = loaded.data?.cluster;
  const node = cluster && nodeNames(cluster)(cluster.node);
  const about =
    cluster &&
    `Release ${cluster.version}, feature level ${cluster.feature_level}, region ${cluster.region}, as ${node} sees it.`;
  return (
    <>
      <Head title="Cluster" about={about} />
      <Await loaded={loaded}>
        {(found) =>
          found ? (
            <Tables {...found} />
          ) : (
            <Notice>
              The router's own region is not responding. <a href={link('/regions')}>See all regions.</a>
            </Notice>
          )
        }
      </Await>
    </>
  );
}
