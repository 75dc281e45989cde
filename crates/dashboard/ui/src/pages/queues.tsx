// Queues, their workers, and the dead letters: sessions that have failed for good.

import type { JSX } from 'preact';
import { useState } from 'preact/hooks';
import { get, getLocal, may, path, post, send } from '../api';
import type * as Api from '../api.generated';
import { Act, Ask } from '../components/actions';
import { type Entries, Field } from '../components/forms';
import { Filter, Head, Meter, Missing, Notice, Pager, Panel, State, Time } from '../components/layout';
import { Await } from '../components/loaded';
import { findSessions, SessionName } from '../components/sessions';
import { regionColumn, Table } from '../components/table';
import { count, ms, plural } from '../format';
import { useLoad } from '../load';
import { changed, type PageProps } from '../location';
import { nodeNames } from './cluster';
import { Versions } from './versions';

const LETTERS_MAX = 100;
const RETRIES_AT_ONCE = 4;

function Limit({ queue, limit, per_ms: period }: Api.Queue): JSX.Element {
  // The request replaces both settings, so a field that was left alone stands for the latest value.
  const set = (_: Entries, { limit: tasks, seconds }: Entries) =>
    send('PUT', path`/v1/queues/${queue}`, {
      limit: tasks === undefined ? limit : tasks ? Number(tasks) : null,
      per_ms: seconds === undefined ? period : seconds ? Math.round(1000 * Number(seconds)) : null,
    });
  return (
    <Ask label="Set limit" title={`Limit of the queue ${queue}`} onSubmit={set}>
      <Field
        label="Tasks at once"
        name="limit"
        type="number"
        step={1}
        value={limit}
        hint="0 pauses the queue; empty for no limit"
      />
      <Field
        label="Period in seconds"
        name="seconds"
        type="number"
        step="any"
        value={period && period / 1000}
        hint="At most that many tasks begin within it; empty for any rate"
      />
    </Ask>
  );
}

function DeadLetters({ query }: { query: URLSearchParams }): JSX.Element {
  const queue = query.get('queue');
  const filter = { status: 'failed', failed_queue: queue, cursor: query.get('cursor') };
  const loaded = useLoad(['dead-letters', String(query)], (signal) => findSessions(filter, LETTERS_MAX, signal));
  const [ticked, setTicked] = useState<string[]>([]);
  const [outcome, setOutcome] = useState('');
  const failed = loaded.data?.sessions ?? [];
  // The retry of a failed parent goes on with its children.
  const all = failed.filter(({ parent }) => !failed.some(({ id }) => id === parent)).map(({ id }) => id);
  const chosen = all.filter((id) => ticked.includes(id));
  const retry = async () => {
    const [left, failures] = [[...chosen], [] as string[]];
    const work = async () => {
      for (let id = left.shift(); id; id = left.shift()) {
        await post(path`/v1/sessions/${id}/retry`, {}).catch((error) => failures.push(`${id}: ${error.message}`));
      }
    };
    await Promise.all(Array.from({ length: RETRIES_AT_ONCE }, work));
    setTicked([]);
    setOutcome(`Retried ${plural(chosen.length - failures.length, 'session')}.`);
    if (failures.length > 0) throw new Error(`Could not retry ${count(failures.length)}, such as ${failures[0]}`);
  };
  const toggle = (id: string) =>
    setTicked(ticked.includes(id) ? ticked.filter((other) => other !== id) : [...ticked, id]);
  const buttons = may('sessions.retry') && all.length > 0 && (
    <div class="row">
      <button type="button" onClick={() => setTicked(chosen.length < all.length ? all : [])}>
        {chosen.length < all.length ? `Select all ${all.length}` : 'Select none'}
      </button>
      <Act primary action={retry} disabled={chosen.length === 0}>
        Retry {chosen.length} selected
      </Act>
    </div>
  );
  return (
    <Panel title="Dead letters" aside={buttons}>
      {queue && (
        <p>
          <Filter parameter="queue">Failed in the queue {queue}</Filter>
        </p>
      )}
      <Notice tone="quiet">{outcome}</Notice>
      <Await loaded={loaded}>
        {(page) => (
          <>
            <Table
              rows={page.sessions}
              keyOf={({ id }) => id}
              empty="No session has failed."
              columns={[
                may('sessions.retry') && [
                  'Select',
                  ({ id }) =>
                    all.includes(id) && (
                      <input
                        type="checkbox"
                        aria-label={`Select ${id}`}
                        checked={ticked.includes(id)}
                        onChange={() => toggle(id)}
                      />
                    ),
                ],
                ['Session', (session) => <SessionName {...session} />, 'text'],
                ['Failed', (session) => <Time at={session.ended_at} />],
              ]}
            />
            <Pager query={query} next={page.next_cursor} />
          </>
        )}
      </Await>
    </Panel>
  );
}

export function Queues({ query }: PageProps): JSX.Element {
  const loaded = useLoad(['queues'], (signal) =>
    Promise.all([
      get<Api.QueueList>('/v1/queues', signal),
      get<Api.WorkerList>('/v1/workers', signal),
      may('cluster.read') ? getLocal<Api.Cluster>('/v1/cluster', signal) : null,
    ]),
  );
  const state = ({ limit, waiting, workers, missing_versions: missing }: Api.Queue) =>
    limit === 0 ? (
      <State name="paused" />
    ) : missing ? (
      <State name={`no worker of version ${[...new Set(Object.values(missing))].join(', ')}`} tone="bad" />
    ) : workers === 0 ? (
      <State name="no worker" tone={waiting ? 'bad' : 'quiet'} />
    ) : (
      <State name="served" tone="good" />
    );
  return (
    <>
      <Head title="Queues and workers" />
      <Await loaded={loaded}>
        {([{ queues, ...queueList }, { workers, ...workerList }, cluster]) => (
          <>
            <Missing what="tasks and workers" from={[queueList, workerList]} />
            <Panel title="Queues">
              <Table
                rows={queues}
                keyOf={({ queue, region }: Api.Queue & { region?: string }) => `${queue} ${region}`}
                empty={
                  <>
                    No queues. One appears when a step has <code>{'task: {queue: NAME}'}</code>, or when a worker serves
                    it.
                  </>
                }
                columns={[
                  ['Queue', ({ queue }) => <strong>{queue}</strong>, 'text'],
                  regionColumn(queues),
                  ['State', state],
                  ['Waiting', (of) => count(of.waiting), 'number'],
                  ['Running', (of) => count(of.running), 'number'],
                  ['Workers', (of) => count(of.workers), 'number'],
                  ['Slots', (of) => count(of.slots), 'number'],
                  ['Limit', ({ limit, per_ms: period }) => (period ? `${limit} per ${ms(period)}` : limit), 'number'],
                  [
                    'Actions',
                    (of) => (
                      <div class="row">
                        <a class="button" href={changed({ queue: of.queue })}>
                          Dead letters
                        </a>
                        {may('queues.write') && <Limit {...of} />}
                      </div>
                    ),
                    'actions',
                  ],
                ]}
              />
            </Panel>
            <Panel title="Workers">
              <Table
                rows={workers}
                empty={
                  <>
                    No workers. Start one with <code>orchestra run-worker --queue NAME -- COMMAND</code>.
                  </>
                }
                columns={[
                  ['Worker', (of) => of.name, 'text'],
                  workers.some((of) => of.version) && ['Version', (of) => of.version, 'text'],
                  regionColumn(workers),
                  ['Queues', (of) => of.queues.join(', '), 'text'],
                  [
                    'Busy',
                    ({ busy, capacity }) => (
                      <span class="share">
                        <Meter share={busy / (capacity || 1)} /> {busy} of {capacity}
                      </span>
                    ),
                  ],
                  ['Last seen', (of) => `${ms(of.silent_ms)} ago`, 'number'],
                  ['Node', (of) => nodeNames(cluster)(of.node)],
                ]}
              />
            </Panel>
          </>
        )}
      </Await>
      <Versions />
      {may('sessions.read') && <DeadLetters query={query} />}
    </>
  );
}
