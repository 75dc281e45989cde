// The page of a session. What a reader came for is first: why it has failed, or what it needs from a person.

import type { JSX } from 'preact';
import { getLinked, getWorkflows, may, path, post } from '../api';
import type * as Api from '../api.generated';
import { Act, Ask } from '../components/actions';
import { Decisions, RaiseForm } from '../components/decisions';
import { Field, parseField } from '../components/forms';
import { Facts, Head, Notice, State, Tabs, Time } from '../components/layout';
import { Await } from '../components/loaded';
import { Labels } from '../components/sessions';
import { count, ms, plural, took, usd } from '../format';
import { refresh, useLoad } from '../load';
import { link, type PageProps, sessionLink } from '../location';
import { Events, fork, PathTaken, Profile } from './analysis';
import { Conversation } from './conversation';
import { AskScore, Review } from './review';
import { hasEnded, type SessionEvent, type SessionStore, type Step, useSession } from './store';
import { Failed } from './turns';
import { Waterfall } from './waterfall';

const VIEWS = {
  '': ['Conversation', Conversation],
  waterfall: ['Waterfall', Waterfall],
  graph: ['Graph', PathTaken],
  profile: ['Profile', Profile],
  events: ['Events', Events],
} as const;
// The limits at which a retry is refused.
const SPENDING = ['cost', 'tokens'];

type Props = { store: SessionStore; session: Api.Description };

// The step in which a failure began. Those around it have failed because of it, with the same error.
function culprit(steps: Step[], error: Api.Failure): Step | undefined {
  const failed = steps.filter((step) => step.status === 'failed' && step.error?.code === error.code);
  const around = new Set(failed.map((step) => step.inside));
  const inner = failed.filter(({ id }) => !around.has(id));
  return inner.toSorted((a, b) => (a.ended_at ?? '').localeCompare(b.ended_at ?? '')).at(-1);
}

function Cause({ id, error, steps }: { id: string; error: Api.Failure; steps: Step[] }): JSX.Element {
  const step = culprit(steps, error);
  return (
    <>
      {step && (
        <p>
          In the step <a href={sessionLink(id, { view: 'waterfall', step: step.id })}>{step.id}</a>
          {step.attempt > 1 && `, after ${step.attempt} attempts`}:
        </p>
      )}
      <Failed whole error={{ ...error, answer: error.answer ?? step?.error?.answer }} />
      {step?.child && <CauseInChild id={step.child} />}
    </>
  );
}

function CauseInChild({ id }: { id: string }): JSX.Element | null {
  const { data } = useLoad(
    ['cause-in-child', id],
    (signal) => getLinked<Api.Session>(path`/v1/sessions/${id}`, {}, signal),
    {
      once: true,
    },
  );
  return data?.error ? <Cause id={id} error={data.error} steps={data.steps} /> : null;
}

// Whether a workflow of this name has been applied since, which may have corrected it.
async function hasNewerVersion({ workflow, definition }: Api.Description, signal: AbortSignal): Promise<boolean> {
  if (!may('workflows.read')) return false;
  const workflows = await getWorkflows(signal);
  return workflows.some((known) => known.name === workflow && known.version && known.definition !== definition);
}

// The event `session_failed` of the present failure, once all events have been read.
function endOf({ events }: SessionStore, session: Api.Description): SessionEvent | undefined {
  return events.length === session.events ? events.findLast(({ type }) => type === 'session_failed') : undefined;
}

// The last event before the failure that ended the session. Earlier failures were overcome, and a fork from there would
// repeat what followed them. There is none if a child was under way, because a fork would start that anew.
function forkPoint({ events, steps }: SessionStore, end: SessionEvent): number | undefined {
  const hadChild = steps.some(({ child, ended_at: ended }) => child && ended === end.at);
  if (!end.step || hadChild || end.data.error?.code === 'child_failed') return undefined;
  const attempt = events.findLast(({ type, step, at }) => type === 'step_failed' && step === end.step && at === end.at);
  return (attempt ?? end).seq - 1;
}

function Failure({ store, session, error }: Props & { error: Api.Failure }): JSX.Element {
  const newer = useLoad(['failure', session.definition], (signal) => hasNewerVersion(session, signal));
  const reasons = SPENDING.filter((reason) => [`limit_${reason}`, `limit_key_${reason}`].includes(error.code));
  const isAtLimit = reasons.length > 0;
  const end = endOf(store, session);
  const forkAt = end && !isAtLimit ? forkPoint(store, end) : undefined;
  const mayRetry = may('sessions.retry');
  return (
    <section class="panel cause" aria-label="Cause">
      <h2>Why it failed</h2>
      <Cause id={store.id} error={error} steps={store.steps} />
      {isAtLimit && <p>It has spent its budget, and goes on only once that has room.</p>}
      {isAtLimit && end && may('sessions.resume') && (
        <RaiseForm reasons={reasons} onRaise={(raise) => post(`${store.url}/resume`, { pause: end.seq, raise })} />
      )}
      <div class="row">
        {mayRetry && (!isAtLimit || error.code.startsWith('limit_key_')) && (
          <Act primary action={() => post(`${store.url}/retry`, {})}>
            Retry
          </Act>
        )}
        {mayRetry && !session.parent && newer.data && (
          <Act action={() => post(`${store.url}/retry`, { latest: true })}>Retry with the latest version</Act>
        )}
        {may('sessions.fork') && forkAt !== undefined && (
          <Act action={() => fork(store, forkAt)}>Fork before the failure</Act>
        )}
        {session.parent && <a href={sessionLink(session.parent)}>Retry it through its parent</a>}
      </div>
    </section>
  );
}

function Actions({ store: { url }, session }: Props): JSX.Element | null {
  if (hasEnded(session)) return null;
  const awaited = session.coming.find(({ signal }) => signal)?.signal;
  return (
    <>
      {may('sessions.signal') && (
        <Ask
          label="Signal"
          title="Send a signal"
          submit="Send"
          onSubmit={async ({ name, payload }) =>
            post(`${url}/signal`, { name, payload: parseField('The payload', payload) })
          }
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
          onSubmit={({ reason }) => post(`${url}/cancel`, { reason: reason || 'canceled on the dashboard' })}
        >
          <Field label="Reason" name="reason" />
        </Ask>
      )}
    </>
  );
}

function Summary({ session }: Props): JSX.Element {
  const { id, usage, parent, children, progress } = session;
  const own = children ? ', with children' : '';
  return (
    <Facts
      facts={[
        ['Started', <Time key="at" at={session.created_at} />],
        ['Version', session.version],
        ['By', session.labels['orchestra.starter']],
        ['Took', ms(took(session.created_at, session.ended_at))],
        ['Steps', count(usage.steps)],
        [`Tokens${own}`, `${count(usage.tokens_in)} in, ${count(usage.tokens_out)} out`],
        [`Cost${own}`, usd(usage.cost_microusd)],
        [
          'Parent',
          parent && (
            <a class="id" href={sessionLink(parent)}>
              {parent}
            </a>
          ),
        ],
        [
          'Children',
          children ? <a href={link('/sessions', { parent: id })}>{plural(children, 'child', 'children')}</a> : null,
        ],
        ['Progress', progress && progress.message + (progress.percent === null ? '' : `, ${progress.percent} %`)],
        ['Labels', Object.keys(session.labels).length > 0 && <Labels labels={session.labels} />],
      ]}
    />
  );
}

export function SessionPage({ name: id, query }: PageProps): JSX.Element {
  const [store, loaded] = useSession(id);
  const { description: session } = store;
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
      <Await loaded={loaded}>
        {(session) => {
          const { paused, coming, queued, error, workflow, usage } = session;
          const about = { session: id, workflow };
          return (
            <>
              {session.status === 'failed' && error && (
                <Failure key={session.ended_at} store={store} session={session} error={error} />
              )}
              <Summary store={store} session={session} />
              <Review session={session} />
              <Notice tone="wait">{queued && `Waits for ${queued}.`}</Notice>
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
                options={Object.entries(VIEWS).map(([name, [text]]) => [name, text])}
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
