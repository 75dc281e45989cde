// The history of moves, and the details of every copy.

import type { JSX } from 'preact';
import type * as Api from '../../api.generated';
import { Notice, Panel, State, Time } from '../../components/layout';
import { Table } from '../../components/table';
import { ms, NONE, words } from '../../format';
import { both, type Copy, lagOf, nameOf, ownerOf, type Region, stateOf, type World } from './world';

const REASONS: Record<Api.Move['reason'], string> = {
  handover: 'Planned: an operator had the owner hand over',
  forced: 'Forced by an operator, without the owner',
  failover: 'Takeover: the owner was silent',
  automatic: 'Handed over: the owner was stopping, or their home was back',
  unknown: 'Completed after an interruption',
};

// A cluster that does not say where it runs is recorded by its id.
const placeName = (name: string) => (/^[0-9a-f]{32}$/.test(name) ? `unnamed (${name.slice(0, 6)})` : name);

// Only an owner is asked for its moves. The name is absent at a node.
export function Moves({ regions }: { regions: { name?: string; standby?: Api.Standby | null }[] }): JSX.Element {
  const moves = regions.flatMap(({ name, standby }) => standby?.moves.map((move) => ({ ...move, name })) ?? []);
  const missing = regions.flatMap(({ name, standby }) => (standby ? [] : (name ?? [])));
  return (
    <Panel title="Moves">
      <Notice>{missing.length > 0 && `No owner has answered for ${both(missing)}, so those moves are missing.`}</Notice>
      {(moves.length > 0 || missing.length === 0) && (
        <Table
          rows={moves.sort((a, b) => Date.parse(b.at) - Date.parse(a.at))}
          keyOf={({ name, epoch }) => `${name} ${epoch}`}
          empty="No sessions have changed their owner."
          columns={[
            ['When', (move) => <Time at={move.at} />],
            regions.some(({ name }) => name) && ['Sessions of', (move) => move.name],
            ['From', (move) => placeName(move.from)],
            ['To', (move) => placeName(move.to)],
            ['Why', (move) => REASONS[move.reason] ?? words(move.reason), 'text'],
          ]}
        />
      )}
    </Panel>
  );
}

type Held = { region: Region; copy: Copy };

function notesOf({ region, copy }: Held): string {
  const { round_trip_ms: roundTrip, packet_loss_percent: loss, epoch } = region;
  const ofOwner = [
    `epoch ${epoch}`,
    roundTrip !== null && `${ms(roundTrip)} from this router`,
    loss !== null && `${loss} % of packets lost`,
  ];
  const notes = [
    ...(copy === ownerOf(region) ? ofOwner : [lagOf(copy)]),
    copy.drained && 'drained',
    copy.detour && 'reached through another router',
    copy.witness_unreachable && 'cannot use the witness',
    copy.has_orphans && 'has orphans',
  ];
  return notes.filter(Boolean).join(', ') || NONE;
}

export function Copies({ world }: { world: World }): JSX.Element {
  return (
    <details class="fold panel">
      <summary>Nodes and releases of every copy</summary>
      <Table
        rows={world.regions.flatMap((region) => region.copies.map((copy) => ({ region, copy })))}
        keyOf={({ region, copy }) => `${region.name} ${copy.location ?? region.copies.indexOf(copy)}`}
        columns={[
          ['Sessions of', ({ region }) => region.name],
          ['In', ({ region, copy }) => nameOf(region, copy)],
          ['State', ({ copy }) => <State name={stateOf(copy.state).text} tone={stateOf(copy.state).tone} />],
          ['Nodes that answer', ({ copy }) => `${copy.answering} of ${copy.nodes}`],
          ['Voters that work', ({ copy }) => `${copy.working} of ${copy.voters}`],
          ['Release', ({ copy }) => copy.releases.join(', ') || NONE],
          ['Details', notesOf, 'text'],
        ]}
      />
    </details>
  );
}
