// What a node knows without a router: its own copy, and whether the other clusters and the witness answer it.

import type { JSX } from 'preact';
import type * as Api from '../../api.generated';
import { Panel, State } from '../../components/layout';
import { Table } from '../../components/table';
import { bytes, count, ms, plain } from '../../format';
import { type Box, Diagram, type Row } from './diagram';
import { RISK_OF_FORCE } from './loss';
import { Health, LOCAL_LOSS, Losses } from './outlook';
import { Moves } from './tables';
import { stateOf, type Verdict } from './world';

// After this time, the node itself no longer counts a cluster as answering.
const NEWS_MAX_MS = 4000;

export type Own = { standby: Api.Standby; activity: Api.Activity };

// How many other clusters there should be, and how many answer.
function othersOf({ standby: { partner }, activity }: Own): { expected: number; answering: number } {
  const heard = partner?.clusters.filter(({ last_contact_ms: ago }) => ago !== null && ago < NEWS_MAX_MS);
  return { expected: partner ? (activity.clusters ?? 2) - 1 : 0, answering: heard?.length ?? 0 };
}

// A node that is not ready is no use, whatever it claims.
function stateOfOwn({ activity: { state, errors } }: Own): NonNullable<Api.Activity['state']> {
  return !state || (errors.length > 0 && stateOf(state).tone === 'good') ? 'changing' : state;
}

function problemsOf(own: Own): string[] {
  const { standby, activity } = own;
  const { expected, answering } = othersOf(own);
  const witness = standby.partner?.witness?.unreachable;
  return [
    ...activity.errors,
    ...standby.shards.flatMap(({ problem }) => problem ?? []),
    answering < expected && `other clusters that answer: ${answering} of ${expected}`,
    witness && `the witness cannot be used: ${witness}`,
    activity.alone && 'this cluster goes on alone, so no standby takes over by itself',
    standby.degraded && 'the sessions are degraded: they do not wait for another region',
  ].filter((problem) => typeof problem === 'string');
}

function verdictOf(own: Own): Verdict {
  const state = stateOfOwn(own);
  const role = { owner: 'owns its sessions', following: 'is a standby' }[state as string];
  if (!role) return { tone: 'bad', text: `This cluster's copy: ${stateOf(state).text}` };
  if (problemsOf(own).length) return { tone: 'bad', text: `This cluster ${role}, and has problems` };
  // It is never green, because a node does not see whether the other clusters are sound.
  return { tone: 'quiet', text: `This cluster ${role}${own.standby.partner ? '' : ', and has no standby'}` };
}

function lossOf(own: Own): Verdict {
  const { partner, degraded } = own.standby;
  if (!partner)
    return {
      tone: 'wait',
      text: 'Its sessions stop. If its disks are gone, only a backup has them: it has no standby.',
    };
  if (stateOfOwn(own) === 'following')
    return { tone: 'wait', text: 'The owner loses this standby. A router shows what follows.' };
  if (stateOfOwn(own) !== 'owner')
    return { tone: 'bad', text: 'Unknown: it neither owns nor follows now. A router shows who does.' };
  const { expected, answering } = othersOf(own);
  if (!partner.witness || own.activity.alone || answering < expected)
    return { tone: 'bad', text: `Its sessions may stop until you force a standby to take over. ${RISK_OF_FORCE}` };
  const text = 'A standby takes over by itself, if it follows and the witness keeps its majority. A router shows that.';
  return degraded ? { tone: 'bad', text: `${text} What it has not received is lost.` } : { tone: 'quiet', text };
}

function rowsOf(own: Own): Row[] {
  const { standby, activity } = own;
  const state = stateOfOwn(own);
  const lag = state === 'following' && activity.behind_ms !== null ? `${ms(activity.behind_ms)} behind` : undefined;
  const boxes: Box[] = [{ ...stateOf(state), lane: 0, note: lag, isOwner: state === 'owner' }];
  const { expected, answering } = othersOf(own);
  if (expected > 0) {
    const [isOwner, tone] = [state === 'following', answering < expected ? 'bad' : 'quiet'] as const;
    const text = isOwner ? 'owner' : state === 'owner' ? 'standby' : 'unknown';
    boxes.push({
      lane: 1,
      text: answering ? text : 'no answer',
      note: `${answering} of ${expected} heard`,
      tone,
      isOwner,
    });
  }
  const witness = standby.partner?.witness;
  // A standby asks the witness only when it is about to take over.
  const known = state === 'owner' ? <State name="consents" tone="good" /> : <State name="unknown" />;
  const note = witness?.unreachable ? <State name="cannot be used" tone="bad" /> : known;
  return [{ title: 'Sessions', boxes }, ...(witness ? [{ title: 'Witness', note, boxes: [] }] : [])];
}

// A shard with a problem does not know what its owner has by now.
function Shards({ shards }: Api.Standby): JSX.Element {
  const isBehind = shards.some(({ owned }) => !owned);
  return (
    <Panel title="Shards">
      <Table
        rows={shards}
        keyOf={({ shard }) => String(shard)}
        columns={[
          ['Shard', (row) => row.shard],
          ['Owned here', (row) => (row.owned ? 'yes' : 'no')],
          ['Epoch', (row) => row.epoch, 'number'],
          ['Position', (row) => count(row.position), 'number'],
          isBehind && ['Entries behind', (row) => (row.problem ? null : count(row.behind)), 'number'],
          isBehind && [
            'Data behind',
            (row) => (row.problem || row.behind_bytes === null ? null : bytes(row.behind_bytes)),
            'number',
          ],
          isBehind && ['Time behind', (row) => ms(row.behind_ms), 'number'],
          shards.some(({ problem }) => problem) && ['Problem', (row) => row.problem && plain(row.problem), 'text'],
        ]}
      />
    </Panel>
  );
}

export function OwnCluster({ own }: { own: Own }): JSX.Element {
  const { standby, activity } = own;
  const here = { name: activity.location ?? 'This cluster', note: activity.location ? 'this cluster' : undefined };
  const isAutomatic = Boolean(standby.partner?.witness) && standby.role === 'owner';
  return (
    <>
      <Health verdict={verdictOf(own)} problems={problemsOf(own)} />
      <Panel title="Map">
        <Diagram lanes={standby.partner ? [here, { name: 'Other clusters' }] : [here]} rows={rowsOf(own)} />
      </Panel>
      <Losses losses={[[activity.location ?? 'this cluster', [lossOf(own)]]]} notes={[isAutomatic && LOCAL_LOSS]} />
      {(standby.partner || standby.moves.length > 0) && (
        <>
          <Moves regions={[{ standby }]} />
          <Shards {...standby} />
        </>
      )}
    </>
  );
}
