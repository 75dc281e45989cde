// Queues and their workers.

import type { JSX } from 'preact';
import { get, may, path, send } from '../api';
import type * as Api from '../api.generated';
import { Ask } from '../components/actions';
import { type Entries, Field } from '../components/forms';
import { Head, Meter, Missing, Notice, Panel, State } from '../components/layout';
import { Await } from '../components/loaded';
import { regionColumn, Table } from '../components/table';
import { count, ms, plural } from '../format';
import { useLoad } from '../load';
import { changed, link, type PageProps } from '../location';
import { useNodeNames } from '../nodes';
import { DeadLetters } from './dead-letters';

const NONE_SEEN = 'Those that have answered know of none.';
const LIMIT_MAX = 2 ** 32 - 1;
const PERIOD_SECONDS_MAX = 86_400;

const getQueues = (signal?: AbortSignal) => get<Api.QueueList>('/v1/queues', signal);

// Whether every node and region has added its workers to a list.
export const isWhole = (list: { nodes_missing?: number[]; missing_regions?: string[] }): boolean =>
  !list.nodes_missing?.length && !list.missing_regions?.length;

type Limits = Pick<Api.Queue, 'limit' | 'per_ms'>;

function inWords({ limit, per_ms: period }: Limits): string {
  if (limit === null) return 'no limit';
  return limit === 0 ? 'paused' : `${plural(limit, 'task')} ${period ? `per ${ms(period)}` : 'at once'}`;
}

function Limit({ queue, limit, per_ms: period }: Api.Queue): JSX.Element {
  // What the user knows of: the settings in the form, and after a conflict the ones that it has named.
  let known: Limits = { limit, per_ms: period };
  let replacesAll = false;
  // Another's change to a field that was not edited holds. A pause is news in any case.
  const set = async ({ limit: tasks, per_ms: seconds }: Entries, edited: Entries) => {
    const typed = { limit: tasks ? Number(tasks) : null, per_ms: seconds ? Math.round(1000 * Number(seconds)) : null };
    const present = (await getQueues()).queues.find((other) => other.queue === queue) ?? { limit: null, per_ms: null };
    const isOwn = (field: keyof Limits) => replacesAll || field in edited || (field === 'limit' && present.limit === 0);
    const isLost = (field: keyof Limits) => isOwn(field) && ![known[field], typed[field]].includes(present[field]);
    if (isLost('limit') || isLost('per_ms')) {
      [known, replacesAll] = [present, true];
      const told = `somebody has changed it to "${inWords(present)}" meanwhile`;
      throw new Error(`Nothing was set: ${told}. Send again to replace that.`);
    }
    const chosen = (field: keyof Limits) => (isOwn(field) ? typed : present)[field] ?? null;
    const asked = { limit: chosen('limit'), per_ms: chosen('per_ms') };
    if (asked.limit === null && edited.per_ms) throw new Error('A period needs a number of tasks.');
    if (asked.limit === null) asked.per_ms = null;
    await send('PUT', path`/v1/queues/${queue}`, asked);
    if (asked.limit === null) return `Removed the limit of the queue ${queue}.`;
    return asked.limit === 0 ? `Paused the queue ${queue}.` : `Limited the queue ${queue} to ${inWords(asked)}.`;
  };
  return (
    <Ask label="Set limit" title={`Limit of the queue ${queue}`} onSubmit={set}>
      <Field
        label="Tasks"
        name="limit"
        type="number"
        step={1}
        max={LIMIT_MAX}
        value={limit}
        hint="How many run at once, and begin within a period; 0 pauses the queue, and empty is no limit"
      />
      <Field
        label="Period in seconds"
        name="per_ms"
        type="number"
        step="any"
        min={1}
        max={PERIOD_SECONDS_MAX}
        value={period && period / 1000}
        hint="Empty for any rate"
      />
    </Ask>
  );
}

// Without `isCounted`, a queue may have workers and tasks that were not counted.
function QueueState({ queue, isCounted }: { queue: Api.Queue; isCounted: boolean }): JSX.Element {
  const versions = [...new Set(Object.values(queue.missing_versions ?? {}))];
  if (queue.limit === 0) return <State name="paused" />;
  if (versions.length > 0)
    return (
      <>
        <State name="stranded sessions" tone="bad" />
        <small>
          <a href={link('/versions')}>No worker of version {versions.join(', ')}</a>
        </small>
      </>
    );
  if (queue.workers === 0)
    return <State name={isCounted ? 'no worker' : 'no worker seen'} tone={queue.waiting ? 'bad' : 'quiet'} />;
  // At a router, the workers may all be in another region than the tasks.
  if (queue.stranded.length > 0) return <State name="stranded sessions" tone="bad" />;
  return <State name="served" tone={isCounted ? 'good' : 'quiet'} />;
}

// Says which nodes have not told of their workers.
export function SilentNodes({ from }: { from: { nodes_missing?: number[] }[] }): JSX.Element {
  const silent = useNodeNames().list([...new Set(from.flatMap((list) => list.nodes_missing ?? []))]);
  return <Notice>{silent && `Not responding: ${silent}. The workers and tasks there are missing.`}</Notice>;
}

function Workers({ workers, isCounted }: { workers: Api.Worker[]; isCounted: boolean }): JSX.Element {
  const { name } = useNodeNames(workers.map(({ region }) => region));
  return (
    <Table
      rows={workers}
      // Workers choose their names, so several may have the same.
      keyOf={(worker) => String(workers.indexOf(worker))}
      empty={
        !isCounted ? (
          NONE_SEEN
        ) : (
          <>
            No workers. Start one with <code>orchestra run-worker --queue NAME -- COMMAND</code>.
          </>
        )
      }
      columns={[
        ['Worker', (worker) => worker.name, 'text'],
        workers.some((worker) => worker.version) && ['Version', (worker) => worker.version, 'text'],
        regionColumn(workers),
        ['Queues', (worker) => worker.queues.join(', '), 'text'],
        [
          'Busy',
          ({ busy, capacity }) => (
            <span class="share">
              <Meter share={busy / (capacity || 1)} /> {count(busy)} of {count(capacity)}
            </span>
          ),
        ],
        ['Last seen', (worker) => `${ms(worker.silent_ms)} ago`, 'number'],
        may('cluster.read') && ['Node', (worker) => name(worker.node, worker.region)],
      ]}
    />
  );
}

export function Queues({ query }: PageProps): JSX.Element {
  const loaded = useLoad(['queues and workers'], (signal) =>
    Promise.all([getQueues(signal), get<Api.WorkerList>('/v1/workers', signal)]),
  );
  return (
    <>
      <Head title="Queues and workers" />
      <Await loaded={loaded}>
        {([{ queues, ...queueList }, { workers, ...workerList }]) => (
          <>
            <Missing what="tasks and workers" from={[queueList, workerList]} />
            <SilentNodes from={[queueList, workerList]} />
            <Panel title="Queues">
              <Table
                rows={queues}
                keyOf={({ queue }) => queue}
                empty={
                  !isWhole(queueList) ? (
                    NONE_SEEN
                  ) : (
                    <>
                      No queues. One appears when a step has <code>{'task: {queue: NAME}'}</code>, or when a worker
                      serves it.
                    </>
                  )
                }
                columns={[
                  ['Queue', ({ queue }) => <strong>{queue}</strong>, 'text'],
                  ['State', (queue) => <QueueState queue={queue} isCounted={isWhole(queueList)} />, 'text'],
                  ['Waiting', (of) => count(of.waiting), 'number'],
                  ['Running', (of) => count(of.running), 'number'],
                  ['Workers', (of) => count(of.workers), 'number'],
                  ['Slots', (of) => count(of.slots), 'number'],
                  [
                    'Limit',
                    ({ limit, per_ms: period }) => (period ? `${count(limit)} per ${ms(period)}` : count(limit)),
                    'number',
                  ],
                  [
                    'Actions',
                    (queue) => (
                      <div class="row">
                        {may('sessions.read') && (
                          <a class="button" href={changed({ queue: queue.queue })}>
                            Dead letters
                          </a>
                        )}
                        {may('queues.write') && <Limit {...queue} />}
                      </div>
                    ),
                    'actions',
                  ],
                ]}
              />
            </Panel>
            <Panel title="Workers">
              <Workers workers={workers} isCounted={isWhole(workerList)} />
            </Panel>
          </>
        )}
      </Await>
      {may('sessions.read') && <DeadLetters key={String(query)} query={query} />}
    </>
  );
}
