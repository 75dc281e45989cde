// What the reports of a cluster mean: which nodes are up, where shards are led, and what a further loss would do.

import { get, getLocal, isRouted, may } from './api';
import type * as Api from './api.generated';
import { plain } from './format';
import { type Loaded, useLoad } from './load';
import { byName, namesOf } from './nodes';
import type { World } from './pages/regions/world';

// A replica that is no more entries behind is merely busy.
const BEHIND_MAX = 1000;

export type Node = Api.ClusterMember & { state: 'up' | 'down' | 'unknown' };
export type Role = 'leader' | 'voter' | 'learner';
export type Replica = { node: Node; role: Role; behind?: number | null; differs: boolean; lags: boolean };
export type Shard = {
  number: number;
  status: Api.ShardStatus;
  // With `no spare`, the loss of one more voter would end its quorum, and some voter is down already.
  state: 'unknown' | 'no quorum' | 'no spare' | 'voter down' | 'available';
  replicas: Replica[];
  compared?: Api.LastComparison | null;
};
export type Survey = { cluster: Api.Cluster; nodes: Node[]; shards: Shard[] };
// What the loss of a node or a zone would do: the shards that it would stop, and those of which it has every voter.
export type Loss = { stopped: number[]; gone: number[] };
export type Finding = { text: string; isSevere: boolean };

// Null if the region of a router does not answer.
export const useCluster = (region = '', isAllowed = true): Loaded<Api.Cluster | null> =>
  useLoad(['cluster', region, isAllowed], async (signal) =>
    isAllowed ? getLocal('/v1/cluster', signal, region) : null,
  );

// Null at a node, and for a token that may not read it.
export function useRegions(): Loaded<World | null> {
  const isAsked = isRouted() && may('cluster.read');
  return useLoad(['regions of the router', isAsked], async (signal) => (isAsked ? get('/v1/regions', signal) : null));
}

const votersUp = (replicas: Replica[]) =>
  replicas.filter(({ node, role }) => role !== 'learner' && node.state !== 'down');
const majorityOf = ({ voters }: Api.ShardStatus) => Math.floor(voters.length / 2) + 1;

function stateOf(status: Api.ShardStatus, replicas: Replica[]): Shard['state'] {
  const [up, needed] = [votersUp(replicas).length, majorityOf(status)];
  // For some seconds, a node still reports the leader and the quorum that it has lost.
  if (up < needed || !replicas.some(({ role }) => role === 'leader')) return 'no quorum';
  if (up === status.voters.length) return 'available';
  return up === needed ? 'no spare' : 'voter down';
}

// Joins the two reports. One that is out of date tells where replicas were, but not who is up or leads.
export function survey(cluster: Api.Cluster, isCurrent: boolean, polled?: Api.Replicas | null): Survey {
  const report = isCurrent ? polled : undefined;
  // Until its upgrade from release 0.4 is finalized, a node does not keep track of the others.
  const isTracked = cluster.placement?.replicas != null;
  const stateOfNode = (node: Api.ClusterMember): Node['state'] => {
    if (!isCurrent) return 'unknown';
    if (node.silent_seconds != null || report?.nodes_missing.includes(node.id)) return 'down';
    return node.this || isTracked || report ? 'up' : 'unknown';
  };
  const nodes = cluster.nodes
    .map((node) => ({ ...node, state: stateOfNode(node) }))
    .sort((one, other) => byName(one.zone ?? '', other.zone ?? '') || byName(one.name, other.name));
  const shards = Object.entries(cluster.shards).map(([key, status]): Shard => {
    const reported = report?.shards.find(({ shard }) => shard === Number(key));
    const replicas = nodes.flatMap((node): Replica[] => {
      if (![...status.voters, ...status.learners].includes(node.id)) return [];
      const leads = isCurrent && status.leader === node.id && node.state !== 'down';
      const { behind, state } = reported?.replicas.find((replica) => replica.node === node.id) ?? {};
      const role = leads ? 'leader' : status.voters.includes(node.id) ? 'voter' : 'learner';
      return [{ node, role, behind, differs: state === 'differs', lags: (behind ?? 0) > BEHIND_MAX }];
    });
    const state = isCurrent ? stateOf(status, replicas) : 'unknown';
    if (state === 'no quorum') for (const replica of replicas) if (replica.role === 'leader') replica.role = 'voter';
    return { number: Number(key), status, state, replicas, compared: reported?.compared };
  });
  return { cluster, nodes, shards };
}

export function lossOf({ shards }: Survey, isLost: (node: Node) => boolean): Loss {
  const left = ({ replicas }: Shard) => votersUp(replicas).filter(({ node }) => !isLost(node)).length;
  const stopped = shards.filter((shard) => shard.state !== 'no quorum' && left(shard) < majorityOf(shard.status));
  const gone = shards.filter((shard) => votersUp(shard.replicas).length > 0 && left(shard) === 0);
  return { stopped: stopped.map(({ number }) => number), gone: gone.map(({ number }) => number) };
}

// Such as "shards 0–3, 7", for ascending numbers.
export function shardList(numbers: number[]): string {
  const firsts = numbers.filter((number, index) => numbers[index - 1] !== number - 1);
  const lasts = numbers.filter((number, index) => numbers[index + 1] !== number + 1);
  const runs = firsts.map((first, index) => (first === lasts[index] ? first : `${first}–${lasts[index]}`));
  return `${numbers.length === 1 ? 'shard' : 'shards'} ${runs.join(', ')}`;
}

// The node does not say why it moves a replica. These are the reasons of its planner, in the planner's order.
export function reasonOf({ shard, from, to }: Api.ReplicaMove, { nodes, shards }: Survey): string {
  const [source, target] = [from, to].map((ids) => nodes.find(({ id }) => ids.includes(id)));
  if (source?.leaving) return `${source.name} is leaving`;
  if (!source) return target ? 'It has too few replicas' : 'An interrupted change is completed';
  if (!target) return 'It has too many replicas';
  if (source.state === 'down') return `${source.name} does not respond`;
  const others = shards.find(({ number }) => number === shard)?.replicas ?? [];
  const votersBeside = (voter: Node) =>
    others.filter(
      ({ node, role }) => role !== 'learner' && node !== source && node !== voter && node.zone === voter.zone,
    ).length;
  return source.zone && votersBeside(target) < votersBeside(source) ? 'To separate zones' : 'To even out the nodes';
}

// What is wrong with a cluster, the worst first.
export function findingsOf({ cluster, nodes, shards }: Survey): Finding[] {
  const names = namesOf(cluster);
  const own = names.name(cluster.node) ?? 'This node';
  const stranded = cluster.placement?.stranded_shards ?? [];
  const those = (is: (shard: Shard) => boolean) => shards.filter(is).map(({ number }) => number);
  const about = (numbers: number[], text: string) => numbers.length > 0 && `${text}: ${shardList(numbers)}`;
  // A shard that is just being appended has neither a leader nor sessions.
  const isInUse = ({ number, status }: Shard) =>
    number < (cluster.placement?.key_shards ?? Infinity) || status.position > 0;
  const unled = those((shard) => shard.state === 'no quorum' && isInUse(shard));
  const down = names.list(nodes.filter(({ state }) => state === 'down').map(({ id }) => id));
  const severe = [
    unled.length === shards.length ? 'No shard has a quorum' : about(unled, 'No quorum'),
    cluster.writes_stopped && `${own} has stopped writing: ${plain(cluster.writes_stopped)}`,
    cluster.refused && `The other nodes refuse ${own}: ${plain(cluster.refused)}`,
    ...Object.entries(cluster.broken).map(([shard, why]) => `Shard ${shard} has stopped on ${own}: ${plain(why)}`),
    about(
      those(({ replicas }) => replicas.some(({ differs }) => differs)),
      'Replicas differ',
    ),
  ];
  const others = [
    down && `Nodes not responding: ${down}`,
    about(
      those(({ replicas }) => replicas.some(({ lags, role }) => lags && role !== 'learner')),
      'A replica is far behind',
    ),
    about(stranded, 'No further shard is added until the nodes of these new ones return'),
    cluster.backup?.overdue && 'The next backup is overdue',
  ];
  const found = (texts: (string | false | null | undefined)[], isSevere: boolean) =>
    texts.flatMap((text) => (text ? [{ text, isSevere }] : []));
  const cutOff = cluster.providers.filter(({ circuit }) => circuit !== 'closed');
  const providers = cutOff.map(({ name }) => `Calls to the provider ${name} are held back after failures`);
  return [...found(severe, true), ...found(providers, true), ...found(others, false)];
}
