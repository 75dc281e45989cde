// The page of a session. What a reader came for is first: why it has failed, or what it needs from a person.

import type { JSX } from 'preact';
import { getLocal, isRouted, may, post } from '../api';
import type * as Api from '../api.generated';
import { Ask } from '../components/actions';
import { Decisions } from '../components/decisions';
import { Field, parseField } from '../components/forms';
import { Facts, Head, Notice, State, Tabs, Time } from '../components/layout';
import { Await } from '../components/loaded';
import { Labels, userLabels } from '../components/sessions';
import { costOfSession, count, ms, plain, plural, took } from '../format';
import { refresh, useLoad } from '../load';
import { link, type PageProps, sessionLink } from '../location';
import { ownerOf, type Region } from '../pages/regions/world';
import { Events, PathTaken, Profile } from './analysis';
import { Trials } from './comparison';
import { Conversation } from './conversation';
import { Failure } from './failure';
import { AskScore, Review } from './review';
import { hasEnded, type SessionStore, useSession } from './store';
import { Waterfall } from './waterfall';

const VIEWS = {
  '': ['Conversation', Conversation],
  waterfall: ['Waterfall', Waterfall],
  graph: ['Graph', PathTaken],
  profile: ['Profile', Profile],
  events: ['Events', Events],
  trials: ['Trials', Trials],
} as const;

type Props = { store: SessionStore; session: Api.Description };

const idLink = (id?: string) =>
  id && (
    <a class="id" href={sessionLink(id)}>
      {id}
    </a>
  );

// At a router, the region that the id of a session names by its number.
function useRegion(id: string): Region | undefined {
  const isKnown = isRouted() && may('cluster.read');
  const { data, isStale } = useLoad(['session-regions', isKnown], async (signal) =>
    isKnown ? getLocal<{ regions: (Region & { number: number })[] }>('/v1/regions', signal) : null,
  );
  const own = Number.parseInt(id.slice('ses_'.length, 'ses_00'.length), 36);
  return isStale ? undefined : data?.regions.find(({ number }) => number === own);
}

function Actions({ store: { id, url }, session }: Props): JSX.Element | null {
  if (hasEnded(session)) return null;
  const awaited = session.coming.find(({ signal }) => signal)?.signal;
  return (
    <>
      {may('sessions.signal') && (
        <Ask
          label="Signal"
          title="Send a signal"
          submit="Send"
          onSubmit={async ({ name, payload }) => {
            await post(`${url}/signal`, {
              name,
              payload: parseField('The payload', payload?.trim() ? payload : 'null'),
            });
            return `Sent the signal ${name}.`;
          }}
        >
          <Field label="Name" name="name" value={awaited} required />
          <Field label="Payload" name="payload" value="null" hint="JSON" rows={4} code />
        </Ask>
      )}
      {may('sessions.cancel') && (
        <Ask
          label="Cancel"
          title="Cancel this session"
          submit="Cancel the session"
          danger
          onSubmit={async ({ reason }) => {
            await post(`${url}/cancel`, { reason: reason || 'canceled on the dashboard' });
            return `Canceled ${id}.`;
          }}
        >
          <Field label="Reason" name="reason" />
        </Ask>
      )}
    </>
  );
}

function Summary({ store, session, region }: Props & { region?: Region }): JSX.Element {
  const origin = store.events.findLast(({ type }) => type === 'session_imported')?.data.origin;
  const { id, usage, parent, children, progress } = session;
  const own = children ? ', with children' : '';
  return (
    <Facts
      facts={[
        ['Started', <Time key="at" at={session.created_at} />],
        ['Region', region?.name],
        ['Version', session.version],
        ['By', session.labels['orchestra.starter']],
        ['Copy of', idLink(origin)],
        ['Forked by', session.labels['orchestra.forker']],
        ['Took', ms(took(session.created_at, session.ended_at))],
        ['Steps', count(usage.steps)],
        [`Tokens${own}`, `${count(usage.tokens_in)} in, ${count(usage.tokens_out)} out`],
        [`Cost${own}`, costOfSession(usage)],
        ['Parent', idLink(parent)],
        [
          'Children',
          children ? <a href={link('/sessions', { parent: id })}>{plural(children, 'child', 'children')}</a> : null,
        ],
        [
          'Progress',
          progress && progress.message + (progress.percent === null ? '' : `, ${Number(progress.percent)} %`),
        ],
        ['Labels', Object.keys(userLabels(session.labels)).length > 0 && <Labels labels={session.labels} />],
      ]}
    />
  );
}

export function SessionPage({ name: id, query }: PageProps): JSX.Element {
  const [store, loaded] = useSession(id);
  const { description: session } = store;
  const region = useRegion(id);
  const asked = query.get('view') ?? '';
  const view = (Object.hasOwn(VIEWS, asked) ? asked : '') as keyof typeof VIEWS;
  const [, View] = VIEWS[view];
  const title = (
    <>
      {session?.workflow} <span class="id">{id}</span>{' '}
      {session && <State name={session.paused ? 'paused' : session.status} />}
    </>
  );
  const more = () => {
    store.allowMoreEvents();
    refresh();
  };
  return (
    <>
      <Head title={title} above={['Sessions', link('/sessions')]}>
        {session && <Actions store={store} session={session} />}
        {session && <AskScore url={store.url} />}
      </Head>
      <Notice>
        {region && !ownerOf(region) && `No cluster answers for the sessions of ${region.name}, of which this is one.`}
      </Notice>
      <Await loaded={loaded}>
        {(session) => {
          const { paused, coming, queued, error, workflow, usage } = session;
          const about = { session: id, workflow };
          const hasTrials = view === 'trials' || session.trials || (session.trial && !session.parent);
          const views = Object.entries(VIEWS).filter(([name]) => name !== 'trials' || hasTrials);
          return (
            <>
              {session.status === 'failed' && <Failure key={session.ended_at} store={store} session={session} />}
              <Notice tone="wait">
                {session.status === 'canceled' && error?.message && `Canceled: ${error.message}`}
              </Notice>
              <Summary store={store} session={session} region={region} />
              <Review session={session} />
              <Notice tone="wait">{queued && `Waits for ${plain(queued)}.`}</Notice>
              <Notice tone="wait">{paused?.reason === 'parent' && 'It goes on when its parent does.'}</Notice>
              <Notice>{session.writes_stopped && `Writes are stopped: ${session.writes_stopped}`}</Notice>
              <Decisions
                approvals={coming.filter(({ approval }) => approval).map((step) => ({ ...step, ...about }))}
                paused={paused && paused.reason !== 'parent' ? [{ ...paused, ...about, usage }] : []}
              />
              <Tabs
                label="Views"
                parameter="view"
                current={view}
                options={views.map(([name, [text]]) => [name, text])}
              />
              <View store={store} query={query} />
              {store.hasMoreEvents && (
                <p class="row">
                  Only the first {count(store.events.length)} events have been read.
                  <button type="button" onClick={more}>
                    Read on
                  </button>
                </p>
              )}
            </>
          );
        }}
      </Await>
    </>
  );
}
