// Lists of sessions, as several pages have them.

import type { ComponentChildren, JSX } from 'preact';
import { get, type Parameters, withQuery } from '../api';
import type { Failure, SessionPage, SessionSummary } from '../api.generated';
import { costOfSession, count, ms, plain, took, words } from '../format';
import { link, sessionLink } from '../location';
import { missingRegions, State, Time } from './layout';
import { Table } from './table';

// One request looks at a bounded number of sessions, so a search may need several to find any.
const REQUESTS_MAX = 5;
const ERROR_MAX = 160;
// The failures whose messages a node writes. Those of handlers and vendors stay as they are.
const NODE_FAILURE = /^(limit_\w+|budget_undecided|child_failed|timeout|wait_timeout)$/;

// The label whose value is the evaluation of a trial.
export const TRIAL_LABEL = 'orchestra.trial';

export const evaluationLink = (name: string): string => link(`/evaluations/${encodeURIComponent(name)}`);

export const messageOf = ({ code, message }: Failure): string =>
  (NODE_FAILURE.test(code) ? plain(message).replace(/(?<= ended with )\w+/g, words) : message).trim();

// A failure in one line.
export function briefly(error: Failure): string {
  const [line = ''] = messageOf(error).split('\n', 1);
  return `${words(error.code)}: ${line.length > ERROR_MAX ? `${line.slice(0, ERROR_MAX)} …` : line}`;
}

// At a router, a `region` leaves out the others.
export async function findSessions(
  { region, ...filter }: Parameters,
  limit: number,
  signal?: AbortSignal,
): Promise<SessionPage> {
  const ask = (query: Parameters) =>
    get<SessionPage>(withQuery('/v1/sessions', query), signal, region ? String(region) : undefined);
  let page = await ask({ ...filter, limit });
  for (let sent = 1; sent < REQUESTS_MAX && page.next_cursor && page.sessions.length < limit; sent += 1) {
    const rest = { ...filter, limit: limit - page.sessions.length, cursor: page.next_cursor };
    const next = await ask(rest);
    page = {
      sessions: [...page.sessions, ...next.sessions],
      next_cursor: next.next_cursor,
      missing_regions: missingRegions([page, next]),
      geo_pending: [page, next].flatMap((part) => part.geo_pending ?? []),
    };
  }
  return page;
}

// The labels that users have given, without those of the nodes.
export function userLabels(labels: Record<string, string>): Record<string, string> {
  const isOfNode = (key: string) => ['traceparent', 'orchestra.starter', 'orchestra.forker', TRIAL_LABEL].includes(key);
  return Object.fromEntries(Object.entries(labels).filter(([key]) => !isOfNode(key)));
}

// Each label leads to the sessions that have it.
export function Labels({ labels }: { labels: Record<string, string> }): JSX.Element {
  const { task, ...others } = userLabels(labels);
  const texts = Object.entries(others).map(([key, value]) => `${key}=${value}`);
  return (
    <span class="labels">
      {task && <span dir="auto">{task}</span>}
      {texts.map((label) => (
        <a key={label} class="chip" href={link('/sessions', { label })}>
          {label}
        </a>
      ))}
    </span>
  );
}

export function SessionName({ id, workflow, labels, error, parent, trial }: SessionSummary): JSX.Element {
  return (
    <div class="session">
      <a href={sessionLink(id)}>
        <strong>{workflow}</strong> <span class="id">{id}</span>
      </a>
      {parent && <span class="kind">child</span>}
      {trial && <span class="kind">trial</span>}
      <Labels labels={labels} />
      {error && <small class="bad">{briefly(error)}</small>}
    </div>
  );
}

export function SessionTable({
  sessions,
  empty,
}: {
  sessions: SessionSummary[];
  empty: ComponentChildren;
}): JSX.Element {
  return (
    <Table
      rows={sessions}
      keyOf={({ id }) => id}
      empty={empty}
      columns={[
        ['Session', (session) => <SessionName {...session} />, 'text'],
        ['State', ({ paused, status }) => <State name={paused ? 'paused' : status} />],
        ['Started', (session) => <Time at={session.created_at} />],
        ['Took', (session) => ms(took(session.created_at, session.ended_at)), 'number'],
        ['Tokens', ({ usage }) => count(usage.tokens_in + usage.tokens_out), 'number'],
        ['Cost', ({ usage }) => costOfSession(usage), 'number'],
      ]}
    />
  );
}
