// Lists of sessions, as several pages have them.

import type { ComponentChildren, JSX } from 'preact';
import { get, type Parameters, withQuery } from '../api';
import type { SessionPage, SessionSummary } from '../api.generated';
import { count, ms, took, usd } from '../format';
import { link, sessionLink } from '../location';
import { State, Time } from './layout';
import { Table } from './table';

// One request looks at a bounded number of sessions, so a search may need several to find any.
const REQUESTS_MAX = 5;
const ERROR_MAX = 160;

export async function findSessions(filter: Parameters, limit: number, signal?: AbortSignal): Promise<SessionPage> {
  let page = await get<SessionPage>(withQuery('/v1/sessions', { ...filter, limit }), signal);
  for (let sent = 1; sent < REQUESTS_MAX && page.next_cursor && page.sessions.length < limit; sent += 1) {
    const rest = { ...filter, limit: limit - page.sessions.length, cursor: page.next_cursor };
    const next = await get<SessionPage>(withQuery('/v1/sessions', rest), signal);
    page = { ...page, ...next, sessions: [...page.sessions, ...next.sessions] };
  }
  return page;
}

// Each label leads to the sessions that have it.
export function Labels({ labels }: { labels: Record<string, string> }): JSX.Element {
  const { task, traceparent: _, 'orchestra.starter': __, ...others } = labels;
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

export function SessionName({ id, workflow, labels, error, parent }: SessionSummary): JSX.Element {
  const message = error?.message.trim().split('\n', 1)[0] ?? '';
  return (
    <div class="session">
      <a href={sessionLink(id)}>
        <strong>{workflow}</strong> <span class="id">{id}</span>
      </a>
      {parent && <span class="kind">child</span>}
      <Labels labels={labels} />
      {error && (
        <small class="bad">
          {error.code}: {message.length > ERROR_MAX ? `${message.slice(0, ERROR_MAX)} …` : message}
        </small>
      )}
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
        ['Cost', ({ usage }) => usd(usage.cost_microusd), 'number'],
      ]}
    />
  );
}
