// All that waits for a person, oldest first.

import type { JSX } from 'preact';
import { get, getExact, path, withQuery } from '../api';
import type { Description, InboxPage } from '../api.generated';
import { Decisions } from '../components/decisions';
import { Empty, Head, Missing, Pager } from '../components/layout';
import { Await } from '../components/loaded';
import { Labels } from '../components/sessions';
import { useLoad } from '../load';
import { type PageProps, sessionLink } from '../location';

const PAGE_SIZE = 20;

// The labels of a session never change, so they are read once.
function About({ session, workflow }: { session: string; workflow?: string }): JSX.Element {
  const { data } = useLoad(
    ['about', session],
    (signal) => get<Description>(path`/v1/sessions/${session}/describe`, signal),
    {
      once: true,
    },
  );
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
        {({ approvals, paused = [], ...page }) => (
          <>
            <Missing what="approvals" from={[page]} />
            <Decisions
              approvals={approvals}
              paused={paused}
              about={({ session, workflow }) => <About session={session} workflow={workflow} />}
            />
            {approvals.length + paused.length === 0 && <Empty>Nothing waits for a person.</Empty>}
            <Pager query={query} next={page.next_cursor} />
          </>
        )}
      </Await>
    </>
  );
}
