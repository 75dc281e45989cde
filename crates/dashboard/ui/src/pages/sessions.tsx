// The search for sessions. The parameters of its address are those of the API.

import type { JSX } from 'preact';
import { type Entries, Field, Search } from '../components/forms';
import { Filter, Head, Missing, Pager, Tabs } from '../components/layout';
import { Await } from '../components/loaded';
import { findSessions, SessionTable } from '../components/sessions';
import { ms, time } from '../format';
import { useLoad } from '../load';
import { changed, go, type PageProps, sessionLink } from '../location';

const PAGE_SIZE = 50;
const STATES = ['running', 'waiting', 'queued', 'completed', 'failed', 'canceled'];
const FIELDS = ['status', 'text', 'workflow', 'label', 'since', 'until', 'cursor'];
// Filters that links from other pages set. Each is shown as a chip that removes it.
const CHIPS: Record<string, (value: string) => string> = {
  parent: (id) => `Children of ${id}`,
  active_since: (at) => `Active since ${time(at)}`,
  min_duration_ms: (value) => `Took at least ${ms(Number(value))}`,
  max_duration_ms: (value) => `Took at most ${ms(Number(value))}`,
  failed_queue: (queue) => `Failed in the queue ${queue}`,
};

// A time as an input of the type `datetime-local` has it.
function toLocal(at: string | null): string {
  const date = new Date(at ?? Number.NaN);
  return Number.isNaN(date.getTime())
    ? ''
    : new Date(date.getTime() - 60_000 * date.getTimezoneOffset()).toISOString().slice(0, 16);
}

function search({ text = '', workflow, label, since, until }: Entries): void {
  const [from, to] = [since, until].map((at) => at && new Date(at).toISOString());
  if (/^ses_\w{26}$/.test(text.trim())) go(sessionLink(text.trim()));
  else go(changed({ text: text.trim(), workflow: workflow?.trim(), label: label?.trim(), since: from, until: to }));
}

export function Sessions({ query }: PageProps): JSX.Element {
  const filter = Object.fromEntries([...FIELDS, ...Object.keys(CHIPS)].map((name) => [name, query.get(name)]));
  const loaded = useLoad(['sessions', String(query)], (signal) => findSessions(filter, PAGE_SIZE, signal));
  const chips = Object.entries(CHIPS).flatMap(([name, describe]) => {
    const value = query.get(name);
    return value
      ? [
          <Filter key={name} parameter={name}>
            {describe(value)}
          </Filter>,
        ]
      : [];
  });
  return (
    <>
      <Head title="Sessions" />
      <Search query={query} onSearch={search}>
        <Field label="Text or id" name="text" type="search" value={filter.text} placeholder="input, error, label …" />
        <Field label="Workflow" name="workflow" value={filter.workflow} />
        <Field label="Label" name="label" value={filter.label} placeholder="key=value" />
        <Field label="Started after" name="since" type="datetime-local" value={toLocal(query.get('since'))} />
        <Field label="Started before" name="until" type="datetime-local" value={toLocal(query.get('until'))} />
      </Search>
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
                empty={
                  page.next_cursor
                    ? 'None among the latest sessions. The next page searches older ones.'
                    : 'No session matches.'
                }
              />
            </div>
            <Pager query={query} next={page.next_cursor} />
          </>
        )}
      </Await>
    </>
  );
}
