// Schedules with their next slots.

import type { JSX } from 'preact';
import { get, may, path, post, withQuery } from '../api';
import type { Schedule, ScheduleList } from '../api.generated';
import { Act } from '../components/actions';
import { emptyPart, Head, Missing, Pager, State, Time } from '../components/layout';
import { Await } from '../components/loaded';
import { regionColumn, Table } from '../components/table';
import { count, plain, plural } from '../format';
import { useLoad } from '../load';
import { go, link, type PageProps, sessionLink, workflowLink } from '../location';

function Actions({ name, paused }: Schedule): JSX.Element {
  const url = path`/v1/schedules/${name}`;
  const run = async () => {
    const page = location.hash;
    const { session } = await post<{ session: string }>(`${url}/run`);
    // Whoever has gone elsewhere in the meantime stays there.
    if (may('sessions.read') && page === location.hash) go(sessionLink(session));
    return `Started a session of the schedule ${name}.`;
  };
  const [action, label, done] = paused ? ['resume', 'Resume', 'Resumed'] : ['pause', 'Pause', 'Paused'];
  const toggle = () => post(`${url}/${action}`).then(() => `${done} the schedule ${name}.`);
  return (
    <div class="row">
      <Act action={run} subject={`Run ${name} now`}>
        Run now
      </Act>
      <Act action={toggle} subject={`${label} ${name}`}>
        {label}
      </Act>
    </div>
  );
}

function Next({ paused, next_slot: next, next_slots: slots = [] }: Schedule): JSX.Element {
  if (paused || !next) return <State name={paused ? 'paused' : 'ended'} />;
  return (
    <>
      <Time at={next} />
      {slots.slice(1, 3).map((at) => (
        <small key={at}>
          <Time at={at} />
        </small>
      ))}
    </>
  );
}

function Last({ name, last_slot: last, started, skipped }: Schedule): JSX.Element {
  const sessions = plural(started, 'session');
  return (
    <>
      {last && (
        <div>
          <State name={last.result} /> <Time at={last.at} /> {last.reason && plain(last.reason)}
        </div>
      )}
      {may('sessions.read') ? <a href={link('/sessions', { label: `schedule=${name}` })}>{sessions}</a> : sessions}
      {skipped > 0 && `, ${count(skipped)} skipped`}
    </>
  );
}

export function Schedules({ query }: PageProps): JSX.Element {
  const url = withQuery('/v1/schedules', { cursor: query.get('cursor') });
  const loaded = useLoad(['schedules', url], (signal) => get<ScheduleList>(url, signal));
  return (
    <>
      <Head title="Schedules" about="Times are in the time zone of this browser." />
      <Await loaded={loaded}>
        {(page) => (
          <>
            <Missing what="schedules" from={[page]} />
            <div class="panel">
              <Table
                rows={page.schedules}
                keyOf={({ name, region }) => `${name} ${region}`}
                empty={
                  emptyPart(query, page) ?? (
                    <>
                      No schedules. Add one with <code>orchestra schedules set</code>.
                    </>
                  )
                }
                columns={[
                  [
                    'Schedule',
                    (of) => (
                      <>
                        <strong>{of.name}</strong>
                        <small>
                          <code>{of.cron}</code> {of.time_zone}
                        </small>
                      </>
                    ),
                    'text',
                  ],
                  regionColumn(page.schedules),
                  [
                    'Workflow',
                    ({ workflow }) =>
                      may('workflows.read') ? <a href={workflowLink(workflow)}>{workflow}</a> : workflow,
                    'text',
                  ],
                  ['Next slots', (of) => <Next {...of} />],
                  ['So far', (of) => <Last {...of} />, 'text'],
                  may('schedules.write') && ['Actions', (of) => <Actions {...of} />, 'actions'],
                ]}
              />
            </div>
            <Pager query={query} next={page.next_cursor} />
          </>
        )}
      </Await>
    </>
  );
}
