// Where the sessions of a region can go.

import { type Copy, isLagging, lagOf, ownerOf, type Region, stateOf } from './world';

// Without `to`, the router chooses. A request can name only a cluster that says where it runs.
export type Destination = { to: string | null; isPossible: boolean; about: string };

const lag = (copy: Copy) => copy.behind_ms ?? Number.MAX_SAFE_INTEGER;

function describe(region: Region, copy: Copy, isPossible: boolean): string {
  const state = [stateOf(copy.state).text, lagOf(copy)].filter(Boolean).join(copy.state === 'following' ? ', ' : ' ');
  const isHome = copy.location === region.name;
  const now = `${isHome ? 'Their home. ' : ''}${state.replace(/^./, (first) => first.toUpperCase())}.`;
  if (!isPossible) return `${now} It cannot take them.`;
  if (isHome) return copy.drained ? `${now} It is drained, which this ends.` : now;
  return `${now} ${copy.drained ? 'It is drained. ' : ''}They stay there until you move them again.`;
}

// The most sensible first. A planned move loses nothing, so it prefers the home; a forced one prefers the standby
// that has most.
export function destinations(region: Region, isForced: boolean): Destination[] {
  const isPossible = ({ state }: Copy) => state === 'following' || (isForced && state === 'cut_off');
  const away = (copy: Copy) => Number(copy.location !== region.name);
  const rank = (copy: Copy) =>
    isForced
      ? [lag(copy), Number(copy.drained), away(copy)]
      : [Number(copy.drained), Number(isLagging(copy)), away(copy), lag(copy)];
  const compare = (a: Copy, b: Copy) =>
    Number(isPossible(b)) - Number(isPossible(a)) ||
    (rank(a)
      .map((value, index) => value - (rank(b)[index] ?? 0))
      .find(Boolean) ??
      0);
  const others = region.copies.filter((copy) => copy !== ownerOf(region));
  const named = others.filter(({ location }) => location !== null).sort(compare);
  const choices = named.map((copy) => ({
    to: copy.location,
    isPossible: isPossible(copy),
    about: describe(region, copy, isPossible(copy)),
  }));
  if (!others.some((copy) => copy.location === null && isPossible(copy))) return choices;
  const any = {
    to: null,
    isPossible: true,
    about: 'The router chooses, because a standby does not say where it runs.',
  };
  return [...choices, any].sort((a, b) => Number(b.isPossible) - Number(a.isPossible));
}
