// The nodes, shards, replicas and providers of one cluster.

import type { JSX } from 'preact';
import { get, isRouted } from '../api';
import type * as Api from '../api.generated';
import { findingsOf, type Node, type Survey, survey, useCluster, useRegions } from '../cluster';
import { Head, Notice, Panel, Stat, State, Tabs } from '../components/layout';
import { Await } from '../components/loaded';
import { Moves, NextLoss, ShardMap, Shards } from '../components/placement';
import { Table } from '../components/table';
import { useConnection } from '../connection';
import { bytes, count, ms, NONE, percent, plural } from '../format';
import { type Loaded, useLoad } from '../load';
import { changed, link, type PageProps } from '../location';
import { namesOf } from '../nodes';
import type { World } from './regions/world';

const VIEWS: [string, string][] = [
  ['', 'Nodes'],
  ['replicas', 'Replicas and moves'],
];
const CIRCUITS: Record<string, JSX.Element> = {
  closed: <State name="let through" tone="good" />,
  half_open: <State name="on trial" tone="wait" />,
  open: <State name="held back" tone="bad" />,
};

// Release 0.4 reports no sizes.
const size = (value?: number) => (value ? bytes(value) : null);

function NodeState({ state, silent_seconds: seconds, joining, leaving }: Node): JSX.Element {
  const text = state === 'down' && seconds ? `down for ${ms(1000 * seconds)}` : state;
  return (
    <>
      <State name={text} tone={({ up: 'good', down: 'bad', unknown: 'quiet' } as const)[state]} />{' '}
      {leaving ? (
        <State name="leaving" tone="wait" />
      ) : (
        joining && state === 'up' && <State name="joining" tone="busy" />
      )}
    </>
  );
}

function Summary({ survey: { cluster, nodes, shards } }: { survey: Survey }): JSX.Element {
  const [up, down] = ['up', 'down'].map((state) => nodes.filter((node) => node.state === state).length);
  const [stopped = 0, unknown] = ['no quorum', 'unknown'].map(
    (state) => shards.filter((shard) => shard.state === state).length,
  );
  const zones = new Set(nodes.flatMap(({ zone }) => zone || [])).size;
  const { placement } = cluster;
  const replicas = changed({ view: 'replicas' });
  return (
    <div class="stats">
      <Stat label="Nodes up" value={unknown ? NONE : `${up} of ${nodes.length}`} tone={Boolean(down) && 'bad'}>
        {zones > 0 && `in ${plural(zones, 'zone')}`}
      </Stat>
      <Stat
        label="Shards with a quorum"
        value={unknown ? NONE : `${shards.length - stopped} of ${shards.length}`}
        tone={stopped > 0 && 'bad'}
        href={replicas}
      />
      {placement && (
        <Stat label="Replicas moving" value={unknown ? NONE : count(placement.moves.length)} href={replicas}>
          {placement.pending_moves > 0 && `${count(placement.pending_moves)} waiting`}
        </Stat>
      )}
    </div>
  );
}

function Nodes({ survey: { cluster, nodes, shards } }: { survey: Survey }): JSX.Element {
  const replicas = shards.flatMap((shard) => shard.replicas);
  const held = (node: Node) => replicas.filter((replica) => replica.node === node);
  // What a node has last reported says nothing once it is gone.
  const ifUp = (cell: (node: Node) => string | null) => (node: Node) => (node.state === 'up' ? cell(node) : null);
  const name = (node: Node) => (
    <>
      <strong>{node.name}</strong>
      <small>
        HTTP {node.http}, gRPC {node.grpc}
      </small>
    </>
  );
  return (
    <>
      <Panel title="Nodes">
        <Table
          rows={nodes}
          keyOf={(node) => String(node.id)}
          columns={[
            ['Node', name, 'text'],
            ['State', (node) => <NodeState {...node} />],
            nodes.some(({ zone }) => zone) && ['Zone', (node) => node.zone || null],
            ['Release', (node) => node.version],
            nodes.some((node) => (node.feature_level ?? 0) > cluster.feature_level) && [
              'Supports level',
              (node) => node.feature_level,
              'number',
            ],
            ['Replicas', (node) => count(held(node).length), 'number'],
            ['Leads', ifUp((node) => count(held(node).filter(({ role }) => role === 'leader').length)), 'number'],
            ['Processors', ifUp((node) => (node.disk_bytes ? percent(node.cpu_share, 0) : null)), 'number'],
            ['Size', (node) => size(node.bytes), 'number'],
            ['Disk free', ifUp((node) => size(node.free_bytes)), 'number'],
          ]}
        />
      </Panel>
      <Panel title="Providers">
        <Table
          rows={cluster.providers}
          keyOf={(provider) => provider.name}
          empty="No provider of models is configured."
          columns={[
            [
              'Provider',
              (provider) => (
                <>
                  <strong>{provider.name}</strong>{' '}
                  {provider.simulated && provider.name !== 'simulated' && <span class="kind">simulated</span>}
                </>
              ),
              'text',
            ],
            ['Calls', (provider) => CIRCUITS[provider.circuit] ?? <State name={provider.circuit} />],
            ['In flight', (provider) => count(provider.in_flight), 'number'],
          ]}
        />
      </Panel>
    </>
  );
}

type ViewProps = { cluster: Api.Cluster; isStale: boolean; region: string; query: URLSearchParams };

function Views({ cluster, isStale, region, query }: ViewProps): JSX.Element {
  // This asks every node, so it is slow just when one hangs, and the rest does not wait for it.
  const replicas = useLoad(['replicas', region], (signal) => get<Api.Replicas>('/v1/cluster/replicas', signal, region));
  const { outage } = useConnection();
  const found = survey(cluster, !isStale && !outage, replicas.isStale ? undefined : replicas.data);
  const view = query.get('view') === 'replicas' ? 'replicas' : '';
  const failure = replicas.error?.message ?? (replicas.isStale && 'the answer is overdue');
  return (
    <>
      {findingsOf(found).map(({ text, isSevere }) => (
        <Notice key={text} tone={isSevere ? 'bad' : 'wait'}>
          {text}
        </Notice>
      ))}
      <Notice>{!isStale && !outage && failure && `The lag of replicas is not known: ${failure}`}</Notice>
      <Summary survey={found} />
      <Tabs label="View" parameter="view" current={view} options={VIEWS} />
      {view === 'replicas' ? (
        <>
          <NextLoss survey={found} />
          <Moves survey={found} />
          {found.nodes.length > 1 && <ShardMap survey={found} />}
          <Shards survey={found} query={query} />
        </>
      ) : (
        <Nodes survey={found} />
      )}
    </>
  );
}

// A router shows the cluster that now has the sessions of one region.
function RegionTabs({ loaded, current }: { loaded: Loaded<World | null>; current: string }): JSX.Element {
  const options = (world: World) => world.regions.map(({ name }): [string, string] => [name, name]);
  return (
    <Await loaded={loaded}>
      {(world) =>
        world && <Tabs compact label="Region" parameter="region" current={current} options={options(world)} />
      }
    </Await>
  );
}

export function Cluster({ query }: PageProps): JSX.Element {
  const region = (isRouted() && query.get('region')) || '';
  const loaded = useCluster(region);
  const regions = useRegions();
  const name = region || (regions.data?.here ?? '');
  const { data } = loaded;
  const node = namesOf(data).name(data?.node);
  const about =
    data && `Release ${data.version}, feature level ${data.feature_level}${node ? `, as ${node} sees it` : ''}.`;
  return (
    <>
      <Head title="Cluster" about={about}>
        {isRouted() && <RegionTabs loaded={regions} current={name} />}
      </Head>
      <Await loaded={loaded}>
        {(cluster) =>
          cluster ? (
            <Views cluster={cluster} isStale={loaded.isStale === true} region={region} query={query} />
          ) : (
            <Notice>
              {name ? `The region ${name}` : "The router's own region"} is not responding.{' '}
              <a href={link('/regions')}>See all regions.</a>
            </Notice>
          )
        }
      </Await>
    </>
  );
}
