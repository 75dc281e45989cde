// All that waits for a person, oldest first.

import type { JSX } from 'preact';
import { get, getExact, path, withQuery } from '../api';
import type { Description, InboxPage } from '../api.generated';
import { Decisions } from '../components/decisions';
import { Empty, emptyPart, Head, Missing, Pager } from '../components/layout';
import { Await } from '../components/loaded';
import { Labels } from '../components/sessions';
import { useLoad } from '../load';
import { type PageProps, sessionLink } from '../location';

const PAGE_SIZE = 20;
const IS_EMPTY = 'Nothing waits for a person. Steps that need an approval, and sessions at a limit, appear here.';
const WAS_EMPTY = 'The inbox was empty when it was last read.';

// The labels of a session never change, so they are read once.
function About({ session, workflow }: { session: string; workflow?: string }): JSX.Element {
  const read = (signal: AbortSignal) => get<Description>(path`/v1/sessions/${session}/describe`, signal);
  const { data } = useLoad(['about', session], read, { once: true });
  return (
    <div class="session one-line">
      <a href={sessionLink(session)}>
        <strong>{workflow}</strong> <span class="id">{session}</span>
      </a>
      <Labels labels={data?.labels ?? {}} />
    </div>
  );
}

export function Inbox({ query }: PageProps): JSX.Element {
  const url = withQuery('/v1/inbox', { limit: PAGE_SIZE, cursor: query.get('cursor') });
  const loaded = useLoad(['inbox', url], (signal) => getExact<InboxPage>(url, signal));
  return (
    <>
      <Head title="Inbox" about="Approvals and paused budgets, oldest first." />
      <Await loaded={loaded}>
        {(page, isStale) => (
          <>
            <Missing what="approvals" from={[page]} />
            <Decisions
              key={url}
              approvals={page.approvals}
              paused={page.paused ?? []}
              about={({ session, workflow }) => <About session={session} workflow={workflow} />}
            >
              {page.approvals.length === 0 && !page.paused?.length && (
                <div class="panel">
                  <Empty>{emptyPart(query, page) ?? (isStale ? WAS_EMPTY : IS_EMPTY)}</Empty>
                </div>
              )}
              <Pager query={query} next={page.next_cursor} />
            </Decisions>
          </>
        )}
      </Await>
    </>
  );
}
