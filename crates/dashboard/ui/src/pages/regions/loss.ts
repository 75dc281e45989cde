// What the loss of a place would do now. The rules are those of crates/geo/src/witness.rs, and of consent.rs and
// alone.rs in crates/regions/src/takeover.

import type { Tone } from '../../components/layout';
import {
  answers,
  awaitsWitness,
  both,
  type Copy,
  copiesIn,
  either,
  hasWitness,
  nameOf,
  ownerOf,
  placeOf,
  type Region,
  type Verdict,
  type World,
} from './world';

// The sentence takes the names of the sessions, so that those with the same fate share it. What is unknown is
// `quiet`.
type Fate = { tone: Tone; say: (sessions: string) => string };

const bad = (say: Fate['say']): Fate => ({ tone: 'bad', say });
const follows = ({ state }: Copy) => state === 'following';

export const RISK_OF_FORCE = 'That loses what the owner acknowledged and the standby had not received.';

// Why these standbys would not take over by themselves, if so.
function obstacle(world: World, region: Region, standbys: Copy[], survivors: Copy[]): string | undefined {
  if (hasWitness(world, region) === false) return 'there is no witness';
  if (region.alone) return 'their owner has gone on alone';
  // The owner may have acknowledged what only the other standby has, so that one is asked first.
  const comparable = survivors.filter((copy) => follows(copy) || copy.state === 'cut_off');
  if ((region.clusters ?? 0) > 2 && comparable.length < 2) return 'their other standby cannot be asked what it has';
  if (standbys.every((copy) => copy.witness_unreachable)) return 'no standby reaches the witness';
  return undefined;
}

function withoutOwner(world: World, region: Region, survivors: Copy[]): Fate {
  const standbys = survivors.filter(follows);
  if (region.clusters === 1)
    return bad(
      (sessions) => `${sessions} have no standby. They stop, and if the disks are gone, only a backup has them.`,
    );
  if (standbys.length === 0)
    return bad((sessions) => `${sessions} stop: no standby follows them. Their latest changes may be lost.`);
  const names = (copies: Copy[]) => either(copies.map((copy) => nameOf(region, copy)));
  const reason = obstacle(world, region, standbys, survivors);
  if (reason)
    return bad(
      (sessions) => `${sessions} stop until you force ${names(standbys)} to take over, as ${reason}. ${RISK_OF_FORCE}`,
    );
  if (hasWitness(world, region) === undefined)
    return {
      tone: 'quiet',
      say: (sessions) => `${sessions} have a standby. Whether it takes over by itself is unknown.`,
    };
  const able = standbys.filter((copy) => !copy.witness_unreachable);
  const open = able.filter((copy) => !copy.drained);
  const move = `move to ${names(open.length ? open : able)} by themselves, within seconds.`;
  if (region.standby?.degraded || !region.geo_by_default) {
    const cause = region.geo_by_default ? 'they are degraded' : 'their upgrade is not finalized';
    return bad((sessions) => `${sessions} ${move} As ${cause}, what the standby has not received is lost.`);
  }
  if (!region.standby)
    return {
      tone: 'quiet',
      say: (sessions) => `${sessions} ${move} Their owner has not said whether changes would be lost.`,
    };
  return { tone: 'good', say: (sessions) => `${sessions} ${move} Nothing acknowledged is lost.` };
}

function withoutLastStandby(world: World, region: Region): Fate {
  const isProtected = hasWitness(world, region) !== false && region.geo_by_default;
  if (isProtected && (region.clusters ?? 0) > 2 && !region.standby?.degraded)
    return bad((sessions) => `${sessions} lose their last standby, and wait until one is back or you degrade them.`);
  const exception = isProtected || region.standby?.degraded ? '' : ', except those that ask for geo durability';
  return { tone: 'wait', say: (sessions) => `${sessions} go on without a standby${exception}.` };
}

function fateOf(world: World, region: Region, place: string): Fate | undefined {
  const lost = region.copies.filter((copy) => placeOf(region, copy) === place);
  const survivors = region.copies.filter((copy) => !lost.includes(copy));
  const owner = ownerOf(region);
  if (region.copies.some(({ state }) => state === 'rival') && lost.length > 0)
    return bad((sessions) => `${sessions} have two owners, and each has changes that no other cluster has.`);
  if (awaitsWitness(world, region))
    return bad((sessions) => `${sessions} cannot go on anyway until the witness has a majority.`);
  if (world.witness_needs.includes(place) && hasWitness(world, region))
    return bad(
      (sessions) => `The witness loses its majority. ${sessions} stop until it is back, and no standby takes over.`,
    );
  if (!owner) {
    if (!lost.some(answers)) return undefined;
    const which = survivors.some(answers) ? 'a copy' : 'the last copy that answers';
    return bad((sessions) => `${sessions} have no owner now, and lose ${which}.`);
  }
  if (lost.includes(owner)) return withoutOwner(world, region, survivors);
  if (placeOf(region, owner) === null && region.name === place)
    return { tone: 'quiet', say: (sessions) => `${sessions} are owned by a cluster that does not say where it runs.` };
  return lost.some(follows) && !survivors.some(follows) ? withoutLastStandby(world, region) : undefined;
}

// The worst first. A place that is down has been lost already, so it has no forecast.
export function forecast(world: World, place: string): Verdict[] | undefined {
  const copies = copiesIn(world, place);
  if (copies.length > 0 && !copies.some(answers)) return undefined;
  const fates = world.regions.flatMap((region) => {
    const fate = fateOf(world, region, place);
    return fate ? [{ ...fate, name: region.name }] : [];
  });
  if (fates.length === 0)
    return copies.length ? [{ tone: 'good', text: 'It owns no sessions, and all others go on.' }] : undefined;
  const groups = Map.groupBy(fates, ({ say }) => say(''));
  const verdicts = [...groups.values()].flatMap((same) =>
    same
      .slice(0, 1)
      .map(({ tone, say }) => ({ tone, text: say(`The sessions of ${both(same.map((fate) => fate.name))}`) })),
  );
  const order: Tone[] = ['bad', 'quiet', 'wait', 'good'];
  return verdicts.sort((a, b) => order.indexOf(a.tone) - order.indexOf(b.tone));
}

// Whether the forecasts count on a witness that might be lost together with a region, for all that the router knows.
export const isWitnessUnplaced = (world: World): boolean =>
  Object.keys(world.witness_voters).length === 0 &&
  world.regions.some((region) => hasWitness(world, region) && !awaitsWitness(world, region));
