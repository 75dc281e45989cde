// Where the replicas of a cluster are, which of them are moving, and what the loss of a node or a zone would do.

import type { JSX } from 'preact';
import { lossOf, type Node, type Replica, reasonOf, type Shard, type Survey, shardList } from '../cluster';
import { bytes, count, ms, NONE, plural } from '../format';
import { changed } from '../location';
import { namesOf } from '../nodes';
import { Empty, Filter, Meter, Panel, State, Time, type Tone } from './layout';
import { Table } from './table';

// The letters tell the roles apart without colour.
const LETTERS = { leader: 'L', voter: 'V', learner: '+', down: '×' };
// The worst first.
const TONES: Record<Shard['state'], Tone> = {
  'no quorum': 'bad',
  'no spare': 'wait',
  'voter down': 'wait',
  unknown: 'quiet',
  available: 'good',
};
// With more shards, a row of the map wraps anyway, so it has no gaps for those that its node does not hold.
const ALIGNED_SHARDS_MAX = 24;
const SHARD_ROWS = 20;
// Shard 0 is on every node, so its sound learners are only counted.
const LEARNERS_NAMED_MAX = 2;

type Props = { survey: Survey };

const markOf = ({ node, role }: Replica) => (node.state === 'down' ? 'down' : role);
const isTroubled = ({ node, lags, differs }: Replica) => node.state === 'down' || lags || differs;

// A row for each node, and a mark for each shard that it holds. Rows wrap, so each mark names its shard.
export function ShardMap({ survey: { cluster, nodes, shards } }: Props): JSX.Element {
  const each = cluster.placement?.replicas && `${plural(cluster.placement.replicas, 'replica')} wanted of each shard`;
  const mark = (node: Node, { number, replicas }: Shard) => {
    const replica = replicas.find((held) => held.node === node);
    if (!replica) return shards.length <= ALIGNED_SHARDS_MAX && <li key={number} class="replica" aria-hidden="true" />;
    const kind = markOf(replica);
    return (
      <li key={number} class={`replica ${kind}`} title={`Shard ${number}: ${kind}`}>
        {number}
        {LETTERS[kind]}
      </li>
    );
  };
  return (
    <Panel title="Placement" aside={each && <small>{each}</small>}>
      <dl class="shard-map">
        {nodes.map((node) => (
          <div key={node.id}>
            <dt>
              <a href={changed({ node: node.name })}>{node.name}</a>{' '}
              {node.zone && <span class="kind">{node.zone}</span>}
            </dt>
            <dd>
              <ul>{shards.map((shard) => mark(node, shard))}</ul>
            </dd>
          </div>
        ))}
      </dl>
      <div class="legend">
        {Object.entries(LETTERS).map(([kind, letter]) => (
          <span key={kind}>
            <span class={`replica ${kind}`}>{letter}</span> {kind}
          </span>
        ))}
      </div>
    </Panel>
  );
}

const timeLeft = (seconds: number) => ms(1000 * Math.max(1, seconds));

export function Moves({ survey }: Props): JSX.Element | null {
  const { placement } = survey.cluster;
  if (!placement) return null;
  const { list } = namesOf(survey.cluster);
  const { moves, settled, pending_moves: pending, remaining_seconds: seconds } = placement;
  const outlook = moves.length + pending > 0 && `${count(pending)} waiting, about ${timeLeft(seconds)} in all`;
  return (
    <Panel title="Moves" aside={outlook && <small>{outlook}</small>}>
      <Table
        rows={moves}
        keyOf={(move) => String(move.shard)}
        empty={settled ? 'No replica has to move.' : 'No replica is moving, but the cluster has not settled yet.'}
        columns={[
          ['Shard', (move) => <strong>Shard {move.shard}</strong>, 'text'],
          ['From', (move) => list(move.from) || NONE],
          ['To', (move) => list(move.to) || NONE],
          ['Why', (move) => reasonOf(move, survey), 'text'],
          [
            'Copied',
            (move) =>
              move.bytes === 0 ? null : (
                <span class="share">
                  <Meter share={move.sent_bytes / move.bytes} /> {bytes(move.sent_bytes)} of {bytes(move.bytes)}
                </span>
              ),
          ],
          ['Time left', (move) => timeLeft(move.remaining_seconds), 'number'],
        ]}
      />
    </Panel>
  );
}

type Outlook = { lost: string; stopped: number[]; gone: number[] };

// One row for all nodes, or all zones, whose loss would do the same.
function outlooks(survey: Survey, kind: 'node' | 'zone', nameOf: (node: Node) => string | undefined): Outlook[] {
  const names = [...new Set(survey.nodes.flatMap((node) => (node.state !== 'down' && nameOf(node)) || []))];
  const losses = names.map((name) => ({ name, ...lossOf(survey, (node) => nameOf(node) === name) }));
  const alike = [...Map.groupBy(losses, ({ stopped, gone }) => `${stopped} ${gone}`).values()];
  return alike
    .map((group) => {
      const { stopped = [], gone = [] } = group[0] ?? {};
      const listed = `${kind === 'zone' ? 'Zone ' : ''}${group.map(({ name }) => name).join(' or ')}`;
      const isRest = group.length > 1 && (alike.length === 1 || stopped.length + gone.length === 0);
      return { lost: isRest ? `Any ${alike.length === 1 ? 'one' : 'other'} ${kind}` : listed, stopped, gone };
    })
    .sort((one, other) => other.stopped.length + other.gone.length - one.stopped.length - one.gone.length);
}

function Effect({ stopped, gone }: Outlook): JSX.Element {
  if (stopped.length + gone.length === 0) return <State name="no shard would stop" tone="good" />;
  return (
    <>
      {stopped.length > 0 && <State name={`${plural(stopped.length, 'shard')} would stop`} tone="wait" />}
      <small>
        {stopped.length > 0 && `No quorum in ${shardList(stopped)}. `}
        {gone.length > 0 && `No voter would be left of ${shardList(gone)}.`}
      </small>
    </>
  );
}

export function NextLoss({ survey }: Props): JSX.Element {
  const rows = [...outlooks(survey, 'node', ({ name }) => name), ...outlooks(survey, 'zone', ({ zone }) => zone)];
  const isKnown = survey.nodes.every(({ state }) => state !== 'unknown');
  const isStopped = survey.shards.every(({ state }) => state === 'no quorum');
  return (
    <Panel title="The next loss">
      {isKnown && !isStopped ? (
        <Table
          rows={rows}
          keyOf={(loss) => loss.lost}
          columns={[
            ['If this is lost', (loss) => <strong>{loss.lost}</strong>, 'text'],
            ['Effect', (loss) => <Effect {...loss} />, 'text'],
          ]}
        />
      ) : (
        <Empty>{isStopped ? 'Every shard has stopped already.' : 'It is not known which nodes are up.'}</Empty>
      )}
    </Panel>
  );
}

function Holders({ replicas }: Shard): JSX.Element {
  const learners = replicas.filter((replica) => replica.role === 'learner' && !isTroubled(replica));
  const counted = learners.length > LEARNERS_NAMED_MAX ? learners : [];
  return (
    <ul class="holders">
      {replicas
        .filter((replica) => !counted.includes(replica))
        .map(({ node, role, behind, lags, differs }) => (
          <li key={node.id}>
            {node.name} {role !== 'voter' && <span class="kind">{role}</span>}{' '}
            {node.state === 'down' && <State name="down" tone="bad" />} {differs && <State name="differs" />}{' '}
            {lags && <State name={`${count(behind)} behind`} tone="wait" />}
          </li>
        ))}
      {counted.length > 0 && <li>{plural(counted.length, 'learner')}</li>}
    </ul>
  );
}

// How many entries the slowest of the voters that respond has yet to apply.
function lagOf({ replicas }: Shard): string | null {
  const lags = replicas.flatMap(({ role, behind }) => (role === 'learner' ? [] : (behind ?? [])));
  return lags.length > 0 ? count(Math.max(...lags)) : null;
}

// Those in trouble come first. `query` may name a node, and ask for all rows.
export function Shards({ survey, query }: Props & { query: URLSearchParams }): JSX.Element {
  const node = query.get('node');
  const rank = ({ state, replicas }: Shard) =>
    2 * Object.keys(TONES).indexOf(state) - Number(replicas.some(isTroubled));
  const shards = survey.shards
    .filter(({ replicas }) => !node || replicas.some((replica) => replica.node.name === node))
    .sort((one, other) => rank(one) - rank(other));
  const shown = query.has('all') ? shards : shards.slice(0, SHARD_ROWS);
  return (
    <Panel title="Shards" aside={node && <Filter parameter="node">On {node}</Filter>}>
      <Table
        rows={shown}
        keyOf={(shard) => String(shard.number)}
        empty={`No shard is on ${node}.`}
        columns={[
          ['Shard', (shard) => <strong>Shard {shard.number}</strong>, 'text'],
          ['State', (shard) => <State name={shard.state} tone={TONES[shard.state]} />],
          ['Replicas', (shard) => <Holders {...shard} />, 'text'],
          ['Entries behind', lagOf, 'number'],
          ['Size', ({ status }) => (status.bytes ? bytes(status.bytes) : null), 'number'],
          ['Term', ({ status }) => count(status.term), 'number'],
          ['Position', ({ status }) => count(status.position), 'number'],
          [
            'Last compared',
            ({ compared }) =>
              compared && (
                <>
                  <State name={compared.state} /> <Time at={compared.at} />
                </>
              ),
          ],
        ]}
      />
      {shown.length < shards.length && (
        <p class="row">
          <a class="button" href={changed({ all: true })}>
            Show all {count(shards.length)} shards
          </a>
        </p>
      )}
    </Panel>
  );
}
