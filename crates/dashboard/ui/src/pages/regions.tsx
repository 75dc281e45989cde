// All regions as a router sees them: who owns their sessions, how far the standbys are behind, and what has moved.

import type { JSX } from 'preact';
import { get, getLocal, isRouted, may, path, post } from '../api';
import type * as Api from '../api.generated';
import { Ask } from '../components/actions';
import { Facts, Head, Notice, Panel, State, Time, toneOf } from '../components/layout';
import { Await } from '../components/loaded';
import { Table } from '../components/table';
import { count, ms, plural } from '../format';
import { useLoad } from '../load';

// Only routers have these, so the description of a node's API lacks them.
type CopyState = NonNullable<Api.Activity['state']>;
type Copy = {
  location: string | null;
  state: CopyState;
  silent_ms: number | null;
  behind_ms: number | null;
  nodes: number;
  answering: number;
  releases: string[];
  has_orphans: boolean;
};
type Region = {
  name: string;
  owner: string | null;
  acting: number;
  standby: number;
  failing: number;
  epoch: number | null;
  packet_loss_percent: number | null;
  round_trip_ms: number | null;
  copies: Copy[];
};
type World = {
  here: string;
  regions: Region[];
  latency: Api.Objective | null;
  home: string | null;
  witness: Copy | null;
  differing_machines: string[];
  problems: string[];
};

const TROUBLES: Partial<Record<CopyState, string>> = {
  cut_off: 'cut off from the owner',
  diverged: 'diverged',
  foreign: 'of another history',
  rival: 'one of two owners',
  unreachable: 'unreachable',
};
const REASONS: Record<string, string> = {
  handover: 'An operator had the owner hand over',
  forced: 'An operator forced it, without the owner',
  failover: 'The owner was silent',
  automatic: 'The owner was stopping, or their own region was back',
};

// `world` is the view of a router. `standbys` has the view of the owner of each region that responds, by its name.
async function read(signal: AbortSignal): Promise<{ world?: World; standbys: Map<string, Api.Standby | null> }> {
  if (!(await isRouted())) {
    const own = await getLocal<Api.Standby>('/v1/standby', signal);
    // That response may have been the first to show a router.
    if (!(await isRouted())) return { standbys: new Map([['', own]]) };
  }
  const world = await get<World>('/v1/regions', signal);
  const ask = async ({ name, acting }: Region) =>
    [name, acting ? await getLocal<Api.Standby>('/v1/standby', signal, name) : null] as const;
  return { world, standbys: new Map(await Promise.all(world.regions.map(ask))) };
}

function CopyBox({ copy, role }: { copy: Copy; role?: string }): JSX.Element {
  const trouble = TROUBLES[copy.state];
  const tone = trouble ? 'bad' : toneOf(copy.state);
  return (
    <div class={`copy ${tone}`}>
      <div class="line">
        <strong>{copy.location ?? 'cluster'}</strong> <State name={trouble ?? role ?? copy.state} tone={tone} />
      </div>
      <small>
        {copy.answering} of {plural(copy.nodes, 'node')} up
        {copy.releases.length > 0 && ` · ${copy.releases.join(', ')}`}
      </small>
      {copy.silent_ms !== null && <small>for {ms(copy.silent_ms)}</small>}
      {copy.has_orphans && <State name="has orphans" tone="wait" />}
    </div>
  );
}

function RegionPicture({ region, isHome }: { region: Region; isHome: boolean }): JSX.Element {
  const {
    name,
    copies: [owner, ...standbys],
    packet_loss_percent: loss,
  } = region;
  const move = region.standby > 0 && may('cluster.manage') && (
    <Ask
      label={`Move ${name} to its standby`}
      title={`Move the sessions of ${name}`}
      submit="Move"
      onSubmit={() => post(path`/v1/regions/${name}/failover`, { force: false })}
    >
      <p>The standby that is least behind becomes their owner.</p>
    </Ask>
  );
  return (
    <Panel title={`Sessions of ${name}`} aside={move}>
      <div class="copies">
        {owner && <CopyBox copy={owner} />}
        <div class="stack">
          {standbys.map((copy, place) => (
            <div key={copy.location ?? place} class="standby">
              <span class={`lag ${TROUBLES[copy.state] ? 'bad' : ''}`}>
                {copy.behind_ms === null ? 'no contact' : `${ms(copy.behind_ms)} behind`}
              </span>
              <CopyBox copy={copy} />
            </div>
          ))}
          {standbys.length === 0 && (
            <span class="quiet alone">
              {region.standby ? `${plural(region.standby, 'node')} on standby` : 'No standby'}
            </span>
          )}
        </div>
      </div>
      <Facts
        facts={[
          ['Owner', region.owner],
          ['Epoch', region.epoch],
          ['Nodes that take requests', region.acting],
          ['Failing', region.failing],
          ['Round trip', ms(region.round_trip_ms)],
          ['Packets lost', loss !== null && `${loss} %`],
          ['Home of', isHome && 'the schedules'],
        ]}
      />
    </Panel>
  );
}

function Verdict({ problems, differing_machines: differing, latency }: World): JSX.Element {
  return (
    <>
      <section class={`panel health ${problems.length ? 'bad' : 'good'}`} aria-label="Problems">
        <div class="line">
          <h2>{problems.length ? 'No further region may be lost' : 'A further region could be lost'}</h2>
          {latency && (
            <span class="figures">
              {latency.name} at this router: P95 {ms(latency.p95)}, target {ms(latency.target)}
            </span>
          )}
        </div>
        {problems.length > 0 && (
          <ul>
            {problems.map((text) => (
              <li key={text}>{text}</li>
            ))}
          </ul>
        )}
      </section>
      <Notice>
        {differing.length > 0 && `Machines whose world.toml differs from that of this router: ${differing.join(', ')}`}
      </Notice>
    </>
  );
}

function Moves({ world, standbys }: Awaited<ReturnType<typeof read>>): JSX.Element {
  const moves = [...standbys].flatMap(([region, standby]) =>
    (standby?.moves ?? []).map((move) => ({ ...move, region })),
  );
  return (
    <Panel title="Moves">
      <Table
        rows={moves.sort((a, b) => b.at.localeCompare(a.at))}
        empty="No sessions have changed their owner."
        columns={[
          ['When', (move) => <Time at={move.at} />],
          Boolean(world) && ['Sessions of', (move) => move.region],
          ['From', (move) => move.from],
          ['To', (move) => move.to],
          ['Epoch', (move) => move.epoch, 'number'],
          ['Why', (move) => REASONS[move.reason] ?? move.reason, 'text'],
        ]}
      />
    </Panel>
  );
}

function OwnCluster({ role, degraded, partner, shards }: Api.Standby): JSX.Element {
  const others = partner?.clusters.map(
    ({ cluster, last_contact_ms: silent }) =>
      `${cluster.slice(0, 12)}, ${silent === null ? 'no contact' : `seen ${ms(silent)} ago`}`,
  );
  return (
    <Panel title="The cluster that serves this page" aside={<State name={role} />}>
      <Notice>{degraded && 'Degraded: geo sessions do not wait for another region.'}</Notice>
      <p class="quiet">
        {others?.length
          ? `Other clusters with its sessions: ${others.join('; ')}.`
          : 'No other cluster has its sessions.'}
      </p>
      <Table
        rows={shards}
        columns={[
          ['Shard', (of) => of.shard],
          ['Owned', (of) => (of.owned ? 'yes' : 'no')],
          ['Epoch', (of) => of.epoch, 'number'],
          ['Position', (of) => count(of.position), 'number'],
          ['Entries behind', (of) => count(of.behind), 'number'],
          ['Bytes behind', (of) => count(of.behind_bytes), 'number'],
          ['Time behind', (of) => ms(of.behind_ms), 'number'],
          ['Problem', (of) => of.problem, 'text'],
        ]}
      />
    </Panel>
  );
}

export function Regions(): JSX.Element {
  const loaded = useLoad(['regions'], read);
  const about =
    loaded.data &&
    !loaded.data.world &&
    'This is the view of one cluster. To see all regions, open the dashboard of a router.';
  return (
    <>
      <Head title="Regions" about={about} />
      <Await loaded={loaded}>
        {({ world, standbys }) => {
          const own = standbys.get(world?.here ?? '');
          return (
            <>
              {world && <Verdict {...world} />}
              <div class="halves">
                {world?.regions.map((region) => (
                  <RegionPicture key={region.name} region={region} isHome={region.name === world.home} />
                ))}
                {world?.witness && (
                  <Panel title="Witness">
                    <CopyBox copy={world.witness} role={world.witness.state === 'owner' ? 'can decide' : undefined} />
                  </Panel>
                )}
              </div>
              <Moves world={world} standbys={standbys} />
              {own ? (
                <OwnCluster {...own} />
              ) : (
                <Notice>The router's own region, {world?.here}, is not responding.</Notice>
              )}
            </>
          );
        }}
      </Await>
    </>
  );
}
