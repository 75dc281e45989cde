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

const LIMIT_MAX = 2 ** 32 - 1;
const PERIOD_SECONDS_MAX = 86_400;

const getQueues = (signal?: AbortSignal) => get<Api.QueueList>('/v1/queues', signal);

// Whether every node and region has added its workers to a list.
export const isWhole = (list: { nodes_missing?: number[]; missing_regions?: string[] }): boolean =>
  !list.nodes_missing?.length && !list.missing_regions?.length;

// Changes only what was edited, so that it does not undo what somebody else has set since the form was opened.
async function setLimit(queue: string, { limit: tasks, per_ms: seconds }: Entries): Promise<string> {
  if (tasks === undefined && seconds === undefined) return `Left the limit of the queue ${queue} as it is.`;
  // The API keeps the period if a request omits it, but removes an omitted limit, so the present one is sent again.
  const present = async () => (await getQueues()).queues.find((other) => other.queue === queue)?.limit ?? null;
  const limit = tasks === undefined ? await present() : tasks ? Number(tasks) : null;
  const period = seconds === undefined ? undefined : seconds ? Math.round(1000 * Number(seconds)) : null;
  if (limit === null && period) throw new Error('A period needs a number of tasks.');
  await send('PUT', path`/v1/queues/${queue}`, { limit, per_ms: period });
  if (limit === null) return `Removed the limit of the queue ${queue}.`;
  if (limit === 0) return `Paused the queue ${queue}.`;
  return `Limited the queue ${queue} to ${plural(limit, 'task')}${period ? ` per ${ms(period)}` : ''}.`;
}

function Limit({ queue, limit, per_ms: period }: Api.Queue): JSX.Element {
  return (
    <Ask label="Set limit" title={`Limit of the queue ${queue}`} onSubmit={(_, edited) => setLimit(queue, edited)}>
      <Field
        label="Tasks at once"
        name="limit"
        type="number"
        step={1}
        max={LIMIT_MAX}
        value={limit}
        hint="0 pauses the queue; empty for no limit"
      />
      <Field
        label="Period in seconds"
        name="per_ms"
        type="number"
        step="any"
        min={1}
        max={PERIOD_SECONDS_MAX}
        value={period && period / 1000}
        hint="At most that many tasks begin within it; empty for any rate"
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

function Workers({ workers }: { workers: Api.Worker[] }): JSX.Element {
  const { name } = useNodeNames(workers.map(({ region }) => region));
  return (
    <Table
      rows={workers}
      // Workers choose their names, so several may have the same.
      keyOf={(worker) => String(workers.indexOf(worker))}
      empty={
        <>
          No workers. Start one with <code>orchestra run-worker --queue NAME -- COMMAND</code>.
        </>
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
                  <>
                    No queues. One appears when a step has <code>{'task: {queue: NAME}'}</code>, or when a worker serves
                    it.
                  </>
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
              <Workers workers={workers} />
            </Panel>
          </>
        )}
      </Await>
      {may('sessions.read') && <DeadLetters key={String(query)} query={query} />}
    </>
  );
}
