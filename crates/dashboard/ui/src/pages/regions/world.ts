// The regions as a router describes them, and the words for what it says.
//
// A region is two things: a place, and the sessions that began there, which another place may own. `Region` is the
// sessions, and a `Copy` is a cluster that holds them in some place.

import type * as Api from '../../api.generated';
import type { Tone } from '../../components/layout';
import { ms, words } from '../../format';

// Only routers have these, so the description of a node's API lacks them.
type CopyState = NonNullable<Api.Activity['state']>;
export type Copy = {
  location: string | null;
  state: CopyState;
  silent_ms: number | null;
  behind_ms: number | null;
  nodes: number;
  answering: number;
  voters: number;
  working: number;
  drained: boolean;
  releases: string[];
  has_orphans: boolean;
  witness_unreachable: boolean;
  detour: boolean;
};
export type Region = {
  name: string;
  acting: number;
  epoch: number | null;
  packet_loss_percent: number | null;
  round_trip_ms: number | null;
  clusters: number | null;
  alone: boolean;
  geo_by_default: boolean;
  copies: Copy[];
  // What its owner says, if that answers. The router does not send this.
  standby?: Api.Standby | null;
};
export type World = {
  here: string;
  regions: Region[];
  latency: Api.Objective | null;
  home: string | null;
  witness: Copy | null;
  witness_voters: Record<string, number>;
  witness_needs: string[];
  differing_machines: string[];
  problems: string[];
};
export type Verdict = { text: string; tone: Tone };

export const both = (names: string[]): string => new Intl.ListFormat('en').format(names);
export const either = (names: string[]): string => new Intl.ListFormat('en', { type: 'disjunction' }).format(names);

const STATES: Record<CopyState, Verdict> = {
  owner: { text: 'owner', tone: 'good' },
  following: { text: 'standby', tone: 'good' },
  changing: { text: 'not ready', tone: 'wait' },
  cut_off: { text: 'cut off', tone: 'bad' },
  diverged: { text: 'diverged', tone: 'bad' },
  foreign: { text: 'other history', tone: 'bad' },
  rival: { text: 'one of two owners', tone: 'bad' },
  unreachable: { text: 'no answer', tone: 'bad' },
};

export const stateOf = (state: CopyState): Verdict => STATES[state] ?? { text: words(state), tone: 'bad' };

// A standby that is further behind is still catching up, and the owner may refuse to hand over to it.
const CAUGHT_UP_MS = 5000;

export const isLagging = ({ state, behind_ms: behind }: Copy): boolean =>
  state === 'following' && (behind === null || behind > CAUGHT_UP_MS);

// How far a standby is behind, or how long a copy has been out of touch. A silent copy's last lag says nothing.
export function lagOf({ state, behind_ms: behind, silent_ms: silent }: Copy): string | undefined {
  if (state === 'following') return behind === null ? 'lag unknown' : `${ms(behind)} behind`;
  return silent === null ? undefined : `for ${ms(Math.ceil(silent / 1000) * 1000)}`;
}

// Where a copy runs, if that is known. A cluster without standbys does not say, and has never left its region.
export const placeOf = (region: Region, copy: Copy): string | null =>
  copy.location ?? (region.copies.length === 1 ? region.name : null);

export const nameOf = (region: Region, copy: Copy): string => placeOf(region, copy) ?? 'an unnamed cluster';

export const ownerOf = (region: Region): Copy | undefined =>
  region.acting > 0 ? region.copies.find(({ state }) => state === 'owner' || state === 'rival') : undefined;

export const copiesIn = ({ regions }: World, place: string): Copy[] =>
  regions.flatMap((region) => region.copies.filter((copy) => placeOf(region, copy) === place));

// The regions, and then the places that only hold standbys.
export function placesOf({ regions }: World): string[] {
  const located = regions.flatMap(({ copies }) => copies.flatMap(({ location }) => location ?? []));
  return [...new Set([...regions.map(({ name }) => name), ...located.sort()])];
}

export const answers = (copy: Copy): boolean => copy.answering > 0;

export function stateOfPlace(world: World, place: string): Verdict {
  const copies = copiesIn(world, place);
  if (copies.length === 0) return { text: 'not seen', tone: 'bad' };
  if (!copies.some(answers)) return { text: 'no answer', tone: 'bad' };
  if (copies.some((copy) => copy.answering < copy.nodes)) return { text: 'partly down', tone: 'bad' };
  const isImpaired = (copy: Copy) =>
    stateOf(copy.state).tone !== 'good' || copy.working < copy.voters || copy.witness_unreachable || copy.detour;
  return copies.some(isImpaired) ? { text: 'impaired', tone: 'wait' } : { text: 'up', tone: 'good' };
}

export const canDecide = ({ state, working, voters }: Copy): boolean => state === 'owner' && 2 * working > voters;

// Undefined if neither the owner nor the router says. A router need not be told the nodes of the witness.
export function hasWitness({ witness }: World, { standby, clusters }: Region): boolean | undefined {
  if (standby) return Boolean(standby.partner?.witness);
  if (clusters === 1) return false;
  return witness ? true : undefined;
}

// Whether no cluster can act for these sessions, because the witness cannot consent.
export const awaitsWitness = (world: World, region: Region): boolean =>
  world.witness !== null && !canDecide(world.witness) && hasWitness(world, region) === true;
