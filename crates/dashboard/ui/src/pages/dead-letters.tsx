// Dead letters: sessions that have failed for good.

import type { JSX } from 'preact';
import { useEffect, useRef, useState } from 'preact/hooks';
import { may, path, post } from '../api';
import type { SessionSummary } from '../api.generated';
import { Act } from '../components/actions';
import { emptyPart, Filter, Missing, Pager, Panel, Time } from '../components/layout';
import { Await } from '../components/loaded';
import { findSessions, SessionName } from '../components/sessions';
import { Table } from '../components/table';
import { forEachSession, unlessFailed } from '../each';
import { plural } from '../format';
import { useLoad } from '../load';

const LETTERS_MAX = 100;

export function DeadLetters({ query }: { query: URLSearchParams }): JSX.Element {
  const queue = query.get('queue');
  const filter = { status: 'failed', failed_queue: queue, cursor: query.get('cursor') };
  const loaded = useLoad(['dead letters', filter], (signal) => findSessions(filter, LETTERS_MAX, signal));
  const [selected, setSelected] = useState<SessionSummary[]>([]);
  const listed = loaded.data?.sessions ?? [];
  const isAmong = (sessions: SessionSummary[], id?: string | null) => sessions.some((session) => session.id === id);
  // Newer failures push a session off the page, which must not change what the user has selected.
  const rows = [...listed, ...selected.filter(({ id }) => !isAmong(listed, id))];
  // The retry of a failed parent goes on with its children.
  const selectable = rows.filter(({ id, parent }) => isAmong(selected, id) || !isAmong(rows, parent));
  const retry = async () => {
    const ids = selected.map(({ id }) => id);
    const failures = await forEachSession(ids, (id) => post(path`/v1/sessions/${id}/retry`, {}));
    setSelected((now) => now.filter(({ id }) => failures.has(id) || !ids.includes(id)));
    return unlessFailed(`Retried ${plural(ids.length - failures.size, 'session')}.`, failures);
  };
  const box = (session: SessionSummary) => {
    const isSelected = isAmong(selected, session.id);
    const toggle = () =>
      setSelected(isSelected ? selected.filter(({ id }) => id !== session.id) : [...selected, session]);
    return <input type="checkbox" aria-label={`Select ${session.id}`} checked={isSelected} onChange={toggle} />;
  };
  const isAll = selected.length === selectable.length;
  const buttons = may('sessions.retry') && selectable.length > 0 && (
    <div class="row">
      <button type="button" onClick={() => setSelected(isAll ? [] : selectable)}>
        {isAll ? 'Select none' : `Select all ${selectable.length}`}
      </button>
      <Act primary action={retry} subject="Retry of dead letters" disabled={selected.length === 0}>
        Retry {selected.length} selected
      </Act>
    </div>
  );
  // The link that sets the filter may be far above.
  const chip = useRef<HTMLParagraphElement>(null);
  useEffect(() => chip.current?.scrollIntoView({ block: 'nearest' }), [queue]);
  return (
    <Panel title="Dead letters" aside={buttons}>
      {queue && (
        <p ref={chip}>
          <Filter parameter="queue">Failed in the queue {queue}</Filter>
        </p>
      )}
      <Await loaded={loaded}>
        {(page) => (
          <>
            <Missing what="sessions" from={[page]} />
            <Table
              rows={rows}
              keyOf={({ id }) => id}
              empty={emptyPart(query, page) ?? `No session has failed${queue ? ' in this queue' : ''}.`}
              columns={[
                may('sessions.retry') && ['Select', (session) => selectable.includes(session) && box(session)],
                [
                  'Session',
                  (session) => (
                    <>
                      <SessionName {...session} />
                      {!listed.includes(session) && <small>Still selected, but no longer on this page.</small>}
                    </>
                  ),
                  'text',
                ],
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
