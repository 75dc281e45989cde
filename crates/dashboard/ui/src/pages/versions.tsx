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
const isNeeded = (version: Version) => version.is_newest || version.sessions > 0 || version.has_more;
const isStranded = (version: Version) => version.sessions > 0 && version.workers === 0;
const pinned = (version: Version) =>
  version.has_more ? `more than ${count(version.sessions)} sessions` : plural(version.sessions, 'session');
const workersOf = ({ queue, version }: Version, { workers }: Fleet) =>
  workers.filter((worker) => worker.version === version && worker.queues.includes(queue));

function standing(version: Version, fleet: Fleet): [state: string, tone: Tone, note?: string] {
  if (version.is_newest) return ['gets new sessions', fleet.isCertain ? 'good' : 'quiet'];
  if (isStranded(version)) return fleet.isCertain ? ['stranded', 'bad'] : ['no worker seen', 'wait'];
  if (isNeeded(version)) return ['still needed', 'wait', 'by its sessions'];
  // A worker that serves several queues has to stay as long as one of them needs it.
  const served = new Set(workersOf(version, fleet).flatMap(({ queues }) => queues));
  const others = fleet.versions.filter((other) => other.version === version.version && served.has(other.queue));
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
    const left = versions.find((other) => other.queue === queue && other.version === version);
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
function Move({ version, fleet, session }: { version: Version; fleet: Fleet; session?: string }): JSX.Element {
  const options = fleet.versions
    .filter((other) => other.queue === version.queue && other !== version && other.workers > 0)
    .sort((a, b) => Number(b.is_newest) - Number(a.is_newest))
    .map(({ version: name, is_newest: isNewest }): [string, string] => [name, isNewest ? `${name} (newest)` : name]);
  const submit = ({ to = '' }: Entries) =>
    session ? move(session, version.queue, to).then(() => moved(session, to)) : moveAll(version, to);
  return (
    <Ask
      label={session ? 'Move' : 'Move all'}
      title={`Move ${session ?? pinned(version)} from version ${version.version}`}
      submit="Move"
      onSubmit={submit}
    >
      <p>
        Further tasks in the queue <strong>{version.queue}</strong> then run with other code. A task that is running
        stays with its worker until it waits.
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

function Pinned({ version, fleet }: { version: Version; fleet: Fleet }): JSX.Element {
  if (version.session_ids.length === 0) return <>{fleet.isCertain && !version.has_more ? 'none' : 'none seen'}</>;
  const isPart = version.has_more || version.session_ids.length < version.sessions;
  return (
    <details class="fold">
      <summary>{pinned(version)}</summary>
      <ul class="pinned">
        {version.session_ids.toSorted().map((id) => (
          <li key={id} class="row">
            <span class="id">{may('sessions.read') ? <a href={sessionLink(id)}>{id}</a> : id}</span>
            {may('queues.write') && <Move version={version} fleet={fleet} session={id} />}
          </li>
        ))}
      </ul>
      {isPart && <small>Only {count(version.session_ids.length)} of them are listed.</small>}
    </details>
  );
}

function Queue({ queue, fleet }: { queue: string; fleet: Fleet }): JSX.Element {
  const versions = fleet.versions.filter((version) => version.queue === queue);
  const state = (version: Version) => {
    const [name, tone, note] = standing(version, fleet);
    return (
      <>
        <State name={name} tone={tone} />
        {note && <small>{note}</small>}
      </>
    );
  };
  const workers = (version: Version) => {
    const names = [...new Set(workersOf(version, fleet).map(({ name }) => name))];
    return (
      <>
        {count(version.workers)}
        <small>{[...names.slice(0, WORKERS_NAMED), ...(names.length > WORKERS_NAMED ? ['…'] : [])].join(', ')}</small>
      </>
    );
  };
  // The newest version would get new sessions as fast as they are moved.
  const moveButton = (version: Version) =>
    version.sessions > 0 &&
    !version.is_newest && (
      <div class="row">
        <Move version={version} fleet={fleet} />
      </div>
    );
  return (
    <Panel title={`Queue ${queue}`}>
      {versions.filter(isStranded).map((version) => (
        <Notice key={version.version} tone={fleet.isCertain ? 'bad' : 'wait'}>
          Version {version.version} has {pinned(version)}, but no worker{fleet.isCertain || ' that could be seen'}.
          Start one, or move the sessions.
        </Notice>
      ))}
      <Table
        rows={versions.sort((a, b) => Number(b.is_newest) - Number(a.is_newest))}
        keyOf={({ version }) => version}
        columns={[
          ['Version', ({ version }) => <strong>{version}</strong>, 'text'],
          ['State', state],
          ['Workers', workers],
          ['Unfinished sessions', (version) => <Pinned version={version} fleet={fleet} />, 'text'],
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
