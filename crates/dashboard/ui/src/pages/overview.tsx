// Whether users suffer, what waits for a person, and what has run lately.

import type { JSX } from 'preact';
import { get, may, withQuery } from '../api';
import type * as Api from '../api.generated';
import { sessionsIn } from '../components/behind';
import { toolOf } from '../components/decisions';
import { Health } from '../components/health';
import { Head, Missing, Panel, Stat, Time } from '../components/layout';
import { Await } from '../components/loaded';
import {
  atLeast,
  costOf,
  getSeries,
  isPartial,
  Outcomes,
  Percentiles,
  SeriesGaps,
  Windows,
} from '../components/series';
import { findSessions, SessionTable } from '../components/sessions';
import { Table } from '../components/table';
import { ms, percent, plural } from '../format';
import { indicatorLink } from '../links';
import { useLoad } from '../load';
import { link, type PageProps, sessionLink } from '../location';

const INBOX_MAX = 50;
const ROWS = 8;

function Traffic({ window }: { window: string }): JSX.Element {
  const loaded = useLoad(['traffic', window], (signal) =>
    Promise.all(['session_completion', 'agent_response'].map((indicator) => getSeries({ indicator, window }, signal))),
  );
  return (
    <Await loaded={loaded}>
      {([sessions, answers]) => {
        if (!sessions || !answers) return null;
        const { n, failed, p95 } = sessions.total;
        const { total } = answers;
        return (
          <>
            <SeriesGaps series={sessions} what="figures" />
            <div class="stats">
              <Stat
                label="Sessions ended"
                value={atLeast(n + failed, isPartial(sessions))}
                href={sessionsIn(sessions)?.href}
              >
                {p95 !== null && `P95 ${ms(p95)}`}
              </Stat>
              <Stat
                label="Failed"
                value={atLeast(failed, isPartial(sessions))}
                tone={failed > 0 && 'bad'}
                href={sessionsIn(sessions, { failed: true })?.href}
              >
                {n + failed > 0 && `${percent(failed / (n + failed), 1)} of sessions`}
              </Stat>
              <Stat
                label="Agent response, P95"
                value={ms(total.p95)}
                href={indicatorLink('agent_response', { window })}
              >
                {plural(total.n, 'answer')}
              </Stat>
              <Stat label="Cost" value={costOf(total, isPartial(answers))} href={link('/cost', { window })}>
                {plural(total.tokens_in + total.tokens_out, 'token')}
              </Stat>
            </div>
            <div class="halves">
              <Panel title="Sessions">
                <Outcomes series={sessions} />
              </Panel>
              <Panel title="Agent response">
                <Percentiles series={answers} />
              </Panel>
            </div>
          </>
        );
      }}
    </Await>
  );
}

function WaitingList({ page }: { page: Api.InboxPage }): JSX.Element | null {
  const approvals = page.approvals.map((entry) => ({
    ...entry,
    key: `${entry.session} ${entry.step}`,
    what: `Approve ${toolOf(entry.step) ?? entry.step}`,
  }));
  const paused = (page.paused ?? []).map((entry) => ({ ...entry, key: entry.session, what: 'Paused at a limit' }));
  const all = [...approvals, ...paused].sort((one, other) => Date.parse(one.since) - Date.parse(other.since));
  const isComplete = !page.next_cursor && !page.missing_regions?.length && !page.geo_pending?.length;
  if (all.length === 0 && isComplete) return null;
  const inbox = (
    <a href={link('/inbox')}>Open the inbox{all.length > 0 && ` (${all.length}${isComplete ? '' : '+'})`}</a>
  );
  return (
    <Panel title="Waiting for a person" aside={inbox}>
      <Missing what="approvals" from={[page]} />
      <Table
        rows={all.slice(0, ROWS / 2)}
        keyOf={({ key }) => key}
        empty="Nothing, as far as is known."
        columns={[
          ['Decision', ({ session, what }) => <a href={sessionLink(session)}>{what}</a>, 'text'],
          ['Workflow', ({ workflow }) => workflow],
          ['Since', ({ since }) => <Time at={since} />],
        ]}
      />
    </Panel>
  );
}

// It takes no room only if the node has just said that nothing waits.
function Waiting(): JSX.Element | null {
  const loaded = useLoad(['waiting'], (signal) =>
    get<Api.InboxPage>(withQuery('/v1/inbox', { limit: INBOX_MAX }), signal),
  );
  const list = <Await loaded={loaded}>{(page) => <WaitingList page={page} />}</Await>;
  return loaded.data ? list : <Panel title="Waiting for a person">{list}</Panel>;
}

function Newest(): JSX.Element {
  const loaded = useLoad(['newest'], (signal) => findSessions({}, ROWS, signal));
  const none = (
    <>
      No sessions yet.{' '}
      {may('sessions.start') && may('workflows.read') && <a href={link('/workflows')}>Start a workflow.</a>}
    </>
  );
  return (
    <Panel title="Newest sessions" aside={<a href={link('/sessions')}>All sessions</a>}>
      <Await loaded={loaded}>
        {(page) => (
          <>
            <Missing what="sessions" from={[page]} />
            <SessionTable
              sessions={page.sessions}
              empty={page.missing_regions?.length ? 'None in the other regions.' : none}
            />
          </>
        )}
      </Await>
    </Panel>
  );
}

export function Overview({ query }: PageProps): JSX.Element {
  const window = query.get('window') || '1h';
  return (
    <>
      <Head title="Overview">{may('sla.read') && <Windows current={window} />}</Head>
      <Health />
      {may('sla.read') && <Traffic window={window} />}
      {may('sessions.read') && <Waiting />}
      {may('sessions.read') && <Newest />}
    </>
  );
}
