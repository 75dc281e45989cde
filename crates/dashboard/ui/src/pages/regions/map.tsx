// The map of the world: who owns whose sessions, how far the standbys are behind, and where the witness votes.

import type { JSX } from 'preact';
import { Panel, State } from '../../components/layout';
import { plural } from '../../format';
import { type Box, Diagram, type Lane, type Row } from './diagram';
import { Move } from './move';
import {
  both,
  canDecide,
  copiesIn,
  hasWitness,
  isLagging,
  lagOf,
  ownerOf,
  placeOf,
  placesOf,
  type Region,
  stateOf,
  stateOfPlace,
  type World,
} from './world';

function laneOf(world: World, place: string): Lane {
  const isOwnedHere = (region: Region) => {
    const owner = ownerOf(region);
    return owner && placeOf(region, owner) === place;
  };
  const owned = world.regions.filter(isOwnedHere).map(({ name }) => name);
  const isDrained = copiesIn(world, place).some((copy) => copy.drained);
  const note = [owned.length > 0 && `owns ${both(owned)}`, isDrained && 'drained'].filter(Boolean).join(', ');
  return { name: place, state: stateOfPlace(world, place), note };
}

const unplaced = (region: Region) => region.copies.filter((copy) => placeOf(region, copy) === null);

function rowOf(world: World, region: Region, places: string[]): Row {
  const owner = ownerOf(region);
  const boxes = region.copies.map((copy): Box => {
    const place = placeOf(region, copy);
    const lane = place === null ? places.length + unplaced(region).indexOf(copy) : places.indexOf(place);
    // The router may have stopped using a node since its last answer.
    const state = copy.state === 'owner' && copy !== owner ? 'changing' : copy.state;
    const { text, tone } = stateOf(state);
    return { text, tone: isLagging(copy) ? 'wait' : tone, lane, note: lagOf(copy), isOwner: copy === owner };
  });
  const isAway = owner && ![region.name, null].includes(placeOf(region, owner));
  const note = (
    <>
      {!owner && <State name="no owner" tone="bad" />}
      {isAway && <State name="away from home" tone="wait" />}
      {region.alone && <State name="owner is alone" tone="bad" />}
      {region.standby?.degraded && <State name="degraded" tone="bad" />}
      {region.clusters === 1 && <State name="no standby" tone="wait" />}
      {region.name === world.home && <span>with the schedules</span>}
    </>
  );
  return { title: `Sessions of ${region.name}`, note, action: <Move world={world} region={region} />, boxes };
}

function witnessRow(world: World, places: string[]): Row | undefined {
  const { witness, witness_voters: voters, regions } = world;
  if (!witness) {
    const isUsed = regions.some((region) => hasWitness(world, region));
    return isUsed ? { title: 'Witness', note: 'not watched by this router', boxes: [] } : undefined;
  }
  const box = (place: string, lane: number): Box[] => {
    const votes = voters[place];
    return votes ? [{ lane, text: plural(votes, 'vote'), tone: canDecide(witness) ? 'good' : 'wait' }] : [];
  };
  const elsewhere = Object.keys(voters).some((place) => !places.includes(place));
  const tone = witness.working < witness.voters ? 'wait' : 'good';
  const note = (
    <>
      {canDecide(witness) ? <State name="can decide" tone={tone} /> : <State name="cannot decide" tone="bad" />}
      <span>
        {witness.working} of {plural(witness.voters, 'vote')}
        {elsewhere && ', also outside the regions'}
      </span>
    </>
  );
  return { title: 'Witness', note, boxes: places.flatMap(box) };
}

export function WorldMap({ world }: { world: World }): JSX.Element {
  const places = placesOf(world);
  const unnamed = Math.max(...world.regions.map((region) => unplaced(region).length));
  const lanes = [...places.map((place) => laneOf(world, place)), ...Array(unnamed).fill({ name: 'Unknown place' })];
  const rows = [...world.regions.map((region) => rowOf(world, region, places)), witnessRow(world, places) ?? []];
  return (
    <Panel title="Map" aside={<small>Arrows lead from each owner to its standbys.</small>}>
      <Diagram lanes={lanes} rows={rows.flat()} />
    </Panel>
  );
}
