// The search for sessions. The parameters of its address are those of the API.

import type { JSX } from 'preact';
import { may } from '../api';
import { type Entries, Field, Search } from '../components/forms';
import { Filter, Head, Missing, Pager, Tabs } from '../components/layout';
import { Await } from '../components/loaded';
import { findSessions, SessionTable } from '../components/sessions';
import { ms, time } from '../format';
import { useLoad } from '../load';
import { changed, go, link, type PageProps, sessionLink } from '../location';

const PAGE_SIZE = 50;
const STATES = ['running', 'waiting', 'queued', 'completed', 'failed', 'canceled'];
const PATTERNS = ['text', 'workflow', 'label'];
const TIMES = ['since', 'until', 'active_since'];
const DURATIONS = ['min_duration_ms', 'max_duration_ms'];
// The filters whose fields are folded away. Each that is in effect is shown as a chip that removes it.
const CHIPS: Record<string, (value: string) => string> = {
  parent: (id) => `Children of ${id}`,
  active_since: (at) => `Active since ${time(at)}`,
  min_duration_ms: (value) => `Took at least ${ms(Number(value))}`,
  max_duration_ms: (value) => `Took at most ${ms(Number(value))}`,
  failed_queue: (queue) => `Failed in the queue ${queue}`,
  region: (name) => `In the region ${name}`,
  trials: (value) => (value === 'true' ? 'With trials' : 'Without trials'),
  orphaned: (value) => (value === 'true' ? 'Left behind by a takeover' : 'Whether or not left behind'),
};
const FILTERS = [...new Set(['status', ...PATTERNS, ...TIMES, ...Object.keys(CHIPS)])];

// A parameter as its field has it: a time in minutes of the local zone, and a duration in seconds.
function toField(name: string, value: string | null): string {
  if (!value) return '';
  if (DURATIONS.includes(name)) return String(Number(value) / 1000);
  if (!TIMES.includes(name)) return value;
  const date = new Date(value);
  return new Date(date.getTime() - 60_000 * date.getTimezoneOffset()).toJSON()?.slice(0, 16) ?? '';
}

function toParameter(name: string, text: string): string {
  if (text && DURATIONS.includes(name)) return String(Math.round(1000 * Number(text)));
  return text && TIMES.includes(name) ? new Date(text).toJSON() : text.trim();
}

function Filters({ query }: { query: URLSearchParams }): JSX.Element {
  const field = (name: string) => ({ name, value: toField(name, query.get(name)) });
  const search = (entries: Entries) => {
    const id = /^\s*(ses_\w{26})\s*$/.exec(entries.text ?? '')?.[1];
    // A time from a link has seconds, which its field would drop.
    const edited = Object.entries(entries).filter(([name, text]) => text !== field(name).value);
    const parameters = edited.map(([name, text]) => [name, toParameter(name, text)]);
    go(id ? sessionLink(id) : changed(Object.fromEntries(parameters)));
  };
  const choice = (without: string, within: string): [string, string][] => [
    ['', without],
    ['true', within],
  ];
  return (
    <Search query={query} onSearch={search}>
      <Field label="Text or id" {...field('text')} type="search" placeholder="input, error …" />
      <Field label="Workflow" {...field('workflow')} />
      <Field label="Label" {...field('label')} placeholder="key=value" />
      <Field label="Started after" {...field('since')} type="datetime-local" />
      <Field label="Started before" {...field('until')} type="datetime-local" />
      <details class="fold more-filters">
        <summary>More filters</summary>
        <div class="fields">
          <Field label="Shortest, in seconds" {...field('min_duration_ms')} type="number" step="any" />
          <Field label="Longest, in seconds" {...field('max_duration_ms')} type="number" step="any" />
          <Field label="Not ended before" {...field('active_since')} type="datetime-local" />
          <Field label="Parent session" {...field('parent')} />
          <Field label="Queue of the failure" {...field('failed_queue')} />
          <Field label="Trials" {...field('trials')} options={choice('leave out', 'include')} />
          <Field label="After a takeover" {...field('orphaned')} options={choice('all', 'only left behind')} />
        </div>
      </details>
    </Search>
  );
}

function NoSessions({ query, hasMore }: { query: URLSearchParams; hasMore: boolean }): JSX.Element {
  if (hasMore) return <>None among the latest sessions. The next page searches older ones.</>;
  if (query.has('cursor')) return <>No further session matches.</>;
  if (query.get('active_since'))
    return <>No session matches. Figures also count sessions that have since been removed or retried.</>;
  if (FILTERS.some((name) => query.get(name))) return <>No session matches.</>;
  return (
    <>
      There are no sessions. Start one with <code>orchestra start</code>
      {may('sessions.start') &&
        may('workflows.read') && [
          ' or from a ',
          <a key="link" href={link('/workflows')}>
            workflow
          </a>,
        ]}
      .
    </>
  );
}

export function Sessions({ query }: PageProps): JSX.Element {
  const filter = Object.fromEntries([...FILTERS, 'cursor'].map((name) => [name, query.get(name)]));
  const loaded = useLoad(['sessions', filter], (signal) => findSessions(filter, PAGE_SIZE, signal));
  const chips = Object.entries(CHIPS)
    .filter(([name]) => filter[name])
    .map(([name, describe]) => (
      <Filter key={name} parameter={name}>
        {describe(filter[name] ?? '')}
      </Filter>
    ));
  return (
    <>
      <Head title="Sessions" />
      <Filters query={query} />
      {chips.length > 0 && <p class="row">{chips}</p>}
      <Tabs
        label="State"
        parameter="status"
        current={filter.status ?? ''}
        options={[
          ['', 'All'],
          ...STATES.map((name): [string, string] => [name, name.replace(/./, (first) => first.toUpperCase())]),
        ]}
      />
      <Await loaded={loaded}>
        {(page) => (
          <>
            <Missing what="sessions" from={[page]} />
            <div class="panel">
              <SessionTable
                sessions={page.sessions}
                empty={<NoSessions query={query} hasMore={page.next_cursor !== null} />}
              />
            </div>
            <Pager query={query} next={page.next_cursor} />
          </>
        )}
      </Await>
    </>
  );
}
