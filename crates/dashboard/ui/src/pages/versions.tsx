// Versions of workers: which gets the new sessions of a queue, which are still needed, and moves between them.

import type { JSX } from 'preact';
import { get, may, path, post } from '../api';
import type * as Api from '../api.generated';
import { Ask } from '../components/actions';
import { type Entries, Field } from '../components/forms';
import { Empty, Head, Missing, Notice, Panel, State, type Tone } from '../components/layout';
import { Await } from '../components/loaded';
import { Table } from '../components/table';
import { forEachSession, unlessFailed } from '../each';
import { count, plural } from '../format';
import { useLoad } from '../load';
import { sessionLink } from '../location';
import { isWhole, SilentNodes } from './queues';

const WORKERS_NAMED = 3;

type Version = Api.WorkerVersion;
type Fleet = {
  versions: Version[];
  workers: Api.Worker[];
  // Whether every node and region has answered, and just now.
  isCertain: boolean;
};

const getVersions = (signal?: AbortSignal) => get<Api.VersionList>('/v1/versions', signal);
const isNeeded = (of: Version) => of.is_newest || of.sessions > 0 || of.has_more;
const isStranded = (of: Version) => of.sessions > 0 && of.workers === 0;
const pinned = (of: Version) =>
  of.has_more ? `more than ${count(of.sessions)} sessions` : plural(of.sessions, 'session');
const workersOf = ({ queue, version }: Version, { workers }: Fleet) =>
  workers.filter((worker) => worker.version === version && worker.queues.includes(queue));

function standing(of: Version, fleet: Fleet): [state: string, tone: Tone, note?: string] {
  if (of.is_newest) return ['gets new sessions', fleet.isCertain ? 'good' : 'quiet'];
  if (isStranded(of)) return fleet.isCertain ? ['stranded', 'bad'] : ['no worker seen', 'wait'];
  if (isNeeded(of)) return ['still needed', 'wait', 'by its sessions'];
  // A worker that serves several queues has to stay as long as one of them needs it.
  const served = new Set(workersOf(of, fleet).flatMap(({ queues }) => queues));
  const others = fleet.versions.filter((other) => other.version === of.version && served.has(other.queue));
  const needing = others.filter(isNeeded).map(({ queue }) => queue);
  if (needing.length > 0) return ['still needed', 'wait', `its workers also serve ${needing.join(', ')}`];
  return fleet.isCertain ? ['can be shut down', 'quiet'] : ['unknown', 'quiet', 'it may have sessions'];
}

const move = (id: string, queue: string, to: string) => post(path`/v1/sessions/${id}/move`, { to, queue });
const moved = (what: string, to: string) => (to ? `Moved ${what} to version ${to}.` : `Unpinned ${what}.`);

// The list names only some sessions of a version, so it is read again until it names none that was not tried.
async function moveAll({ queue, version }: Version, to: string): Promise<string> {
  const [tried, failures] = [new Set<string>(), new Map<string, string>()];
  for (;;) {
    const { versions, missing_regions: missing } = await getVersions();
    const left = versions.find((of) => of.queue === queue && of.version === version);
    const done = moved(plural(tried.size - failures.size, 'session'), to);
    if (left?.is_newest) throw new Error(`${done} Version ${version} now gets new sessions: stop its workers first.`);
    const ids = left?.session_ids.filter((id) => !tried.has(id)) ?? [];
    const unseen = missing?.length ? ` Those in ${missing.join(', ')} could not be reached.` : '';
    if (ids.length === 0) return unlessFailed(done + unseen, failures);
    for (const id of ids) tried.add(id);
    for (const [id, why] of await forEachSession(ids, (id) => move(id, queue, to))) failures.set(id, why);
  }
}

// Moves one session, or without `session` all of a version.
function Move({ of, fleet, session }: { of: Version; fleet: Fleet; session?: string }): JSX.Element {
  const options = fleet.versions
    .filter((other) => other.queue === of.queue && other !== of && other.workers > 0)
    .sort((a, b) => Number(b.is_newest) - Number(a.is_newest))
    .map(({ version, is_newest: isNewest }): [string, string] => [version, isNewest ? `${version} (newest)` : version]);
  const submit = ({ to = '' }: Entries) =>
    session ? move(session, of.queue, to).then(() => moved(session, to)) : moveAll(of, to);
  return (
    <Ask
      label={session ? 'Move' : 'Move all'}
      title={`Move ${session ?? pinned(of)} from version ${of.version}`}
      submit="Move"
      onSubmit={submit}
    >
      <p>
        Further tasks in the queue <strong>{of.queue}</strong> then run with other code. A task that is running stays
        with its worker until it waits.
      </p>
      <Field
        label="To version"
        name="to"
        value={options[0]?.[0]}
        options={[...options, ['', 'None: go on like a new session']]}
      />
    </Ask>
  );
}

function Pinned({ of, fleet }: { of: Version; fleet: Fleet }): JSX.Element {
  if (of.session_ids.length === 0) return <>{fleet.isCertain && !of.has_more ? 'none' : 'none seen'}</>;
  const isPart = of.has_more || of.session_ids.length < of.sessions;
  return (
    <details class="fold">
      <summary>{pinned(of)}</summary>
      <ul class="pinned">
        {of.session_ids.toSorted().map((id) => (
          <li key={id} class="row">
            <span class="id">{may('sessions.read') ? <a href={sessionLink(id)}>{id}</a> : id}</span>
            {may('queues.write') && <Move of={of} fleet={fleet} session={id} />}
          </li>
        ))}
      </ul>
      {isPart && <small>Only {count(of.session_ids.length)} of them are listed.</small>}
    </details>
  );
}

function Queue({ queue, fleet }: { queue: string; fleet: Fleet }): JSX.Element {
  const versions = fleet.versions.filter((of) => of.queue === queue);
  const state = (of: Version) => {
    const [name, tone, note] = standing(of, fleet);
    return (
      <>
        <State name={name} tone={tone} />
        {note && <small>{note}</small>}
      </>
    );
  };
  const workers = (of: Version) => {
    const names = [...new Set(workersOf(of, fleet).map(({ name }) => name))];
    return (
      <>
        {count(of.workers)}
        <small>{[...names.slice(0, WORKERS_NAMED), ...(names.length > WORKERS_NAMED ? ['…'] : [])].join(', ')}</small>
      </>
    );
  };
  // The newest version would get new sessions as fast as they are moved.
  const moveButton = (of: Version) =>
    of.sessions > 0 &&
    !of.is_newest && (
      <div class="row">
        <Move of={of} fleet={fleet} />
      </div>
    );
  return (
    <Panel title={`Queue ${queue}`}>
      {versions.filter(isStranded).map((of) => (
        <Notice key={of.version} tone={fleet.isCertain ? 'bad' : 'wait'}>
          Version {of.version} has {pinned(of)}, but no worker{fleet.isCertain || ' that could be seen'}. Start one, or
          move the sessions.
        </Notice>
      ))}
      <Table
        rows={versions.sort((a, b) => Number(b.is_newest) - Number(a.is_newest))}
        keyOf={({ version }) => version}
        columns={[
          ['Version', (of) => <strong>{of.version}</strong>, 'text'],
          ['State', state],
          ['Workers', workers],
          ['Unfinished sessions', (of) => <Pinned of={of} fleet={fleet} />, 'text'],
          may('queues.write') && ['Actions', moveButton, 'actions'],
        ]}
      />
    </Panel>
  );
}

export function Versions(): JSX.Element {
  const loaded = useLoad(['versions and workers'], (signal) =>
    Promise.all([getVersions(signal), get<Api.WorkerList>('/v1/workers', signal)]),
  );
  return (
    <>
      <Head title="Worker versions" about="A session stays with the version that got its first task of a queue." />
      <Await loaded={loaded}>
        {(lists, isStale) => {
          const [{ versions }, { workers }] = lists;
          const isCertain = !isStale && lists.every(isWhole);
          return (
            <div class="stack versions">
              <Missing what="sessions and workers" from={lists} />
              <SilentNodes from={lists} />
              {[...new Set(versions.map(({ queue }) => queue))].map((queue) => (
                <Queue key={queue} queue={queue} fleet={{ versions, workers, isCertain }} />
              ))}
              {versions.length === 0 && (
                <div class="panel">
                  <Empty>
                    No worker {isCertain ? 'has' : 'was seen with'} a version. Start workers with{' '}
                    <code>--worker-version NAME</code>, so that sessions finish on the code that they began with.
                  </Empty>
                </div>
              )}
            </div>
          );
        }}
      </Await>
    </>
  );
}
