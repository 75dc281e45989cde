// Why a session has failed, and the ways to go on: a retry, a correction, a higher limit, or a copy.

import type { JSX } from 'preact';
import { useRef } from 'preact/hooks';
import { getWorkflows, may, path, post } from '../api';
import type * as Api from '../api.generated';
import { Act, Ask } from '../components/actions';
import { RaiseForm, resumed } from '../components/decisions';
import { State } from '../components/layout';
import { Await } from '../components/loaded';
import { useLoad } from '../load';
import { go, sessionLink } from '../location';
import { type ForkPlan, planFork } from './fork';
import { findSession, type SessionStore, type Step } from './store';
import { Failed } from './turns';

// The limits at which a retry is refused.
const SPENDING = ['cost', 'tokens', 'steps'];

type Run = Pick<Api.Session, 'id' | 'status' | 'error' | 'workflow' | 'definition' | 'version'> & { steps: Step[] };
// The sessions that have to do with a failure, as they are now.
type Relatives = {
  // The child in which the failure began, behind those between.
  below: Run[];
  // The outermost session that has failed with this one. Only its retry lets this one go on.
  above?: Api.Session;
  workflows: Api.WorkflowSummary[];
};
type Props = { store: SessionStore; session: Api.Description };

// The step in which a failure began. Those around it have failed because of it, with the same error.
function culprit({ steps, error }: Run): Step | undefined {
  const failed = steps.filter((step) => step.status === 'failed' && step.error?.code === error?.code);
  const around = new Set(failed.map((step) => step.inside));
  const inner = failed.filter(({ id }) => !around.has(id));
  return inner.toSorted((a, b) => (a.ended_at ?? '').localeCompare(b.ended_at ?? '')).at(-1);
}

// Only the message names the child of a handler.
function failedChild(error?: Api.Failure | null): string | undefined {
  return ['child_failed', 'timeout'].includes(error?.code ?? '')
    ? /\bchild (ses_\w+)/.exec(error?.message ?? '')?.[1]
    : undefined;
}

function hasEndedWith(parent: Api.Session, child: string): boolean {
  const wasAwaited = parent.steps.some((step) => step.child === child && step.ended_at === parent.ended_at);
  return ['failed', 'canceled'].includes(parent.status) && (wasAwaited || failedChild(parent.error) === child);
}

async function getRelatives(session: Api.Description, signal: AbortSignal): Promise<Relatives> {
  const below: Run[] = [];
  for (let id = failedChild(session.error); id; ) {
    const child = await findSession(id, signal);
    // A copy has the failure of its original, but not its children.
    if (!child || child.parent !== (below.at(-1) ?? session).id) break;
    below.push(child);
    id = failedChild(child.error);
  }
  let above: Api.Session | undefined;
  for (let child: Api.Description | Api.Session = session; child.parent; ) {
    const parent = await findSession(child.parent, signal);
    if (!parent || !hasEndedWith(parent, child.id)) break;
    if (parent.status === 'failed') above = parent;
    child = parent;
  }
  return { below, above, workflows: may('workflows.read') ? await getWorkflows(signal) : [] };
}

// The version that has been applied since a session began, which may have corrected its workflow.
function newerVersion({ workflow, definition }: Pick<Run, 'workflow' | 'definition'>, { workflows }: Relatives) {
  return workflows.find((known) => known.name === workflow && known.definition !== definition)?.version;
}

function Cause({ run }: { run: Run }): JSX.Element {
  const { id, error } = run;
  const step = culprit(run);
  return (
    <>
      {step && (
        <p>
          In the step <a href={sessionLink(id, { view: 'waterfall', step: step.id })}>{step.id}</a>
          {step.attempt > 1 && `, after ${step.attempt} attempts`}:
        </p>
      )}
      {error && <Failed whole error={{ ...error, answer: error.answer ?? step?.error?.answer }} />}
    </>
  );
}

function CauseInChild({ child, newer }: { child: Run; newer?: number }): JSX.Element {
  return (
    <div class="child stack tight">
      <p class="line">
        Its child <strong>{child.workflow}</strong>
        <a class="id" href={sessionLink(child.id)}>
          {child.id}
        </a>
        <State name={child.status} />
      </p>
      <Cause run={child} />
      {newer && (
        <p>
          Version {newer} of {child.workflow} has been applied since. Only a new child runs it: a retry goes on with
          this one.
        </p>
      )}
    </div>
  );
}

async function retry(id: string, newer?: number): Promise<string> {
  await post(path`/v1/sessions/${id}/retry`, newer ? { latest: true } : {});
  return `Retried ${id}${newer ? ' with the latest version' : ''}.`;
}

function Fork({ url, plan }: { url: string; plan: ForkPlan }): JSX.Element | null {
  // If the retry of the copy is refused, another click must not make a second one.
  const made = useRef<string>(undefined);
  const fork = async () => {
    made.current ??= (await post<Api.Started>(`${url}/fork`, { at: plan.at })).id;
    const id = made.current;
    if (plan.isRetried)
      await retry(id).catch(({ message }) => {
        throw new Error(`The copy ${id} was made, but has to be retried: ${message}`);
      });
    go(sessionLink(id));
    return `Forked it as ${id}.`;
  };
  if (!may('sessions.fork') || (plan.isRetried && !may('sessions.retry'))) return null;
  if (!plan.repeatsChildren)
    return (
      <Act subject="Fork" action={fork}>
        Fork before the failure
      </Act>
    );
  return (
    <Ask label="Fork with new children" title="Fork with new children" submit="Fork" onSubmit={fork}>
      <p>
        The copy keeps what this session has finished. Children that had not completed start from their beginning, with
        the latest versions of their workflows, so their calls are paid for again.
      </p>
    </Ask>
  );
}

function WaysOn({ store, session, relatives }: Props & { relatives: Relatives }): JSX.Element {
  const { id, error, trial } = session;
  const { above } = relatives;
  const code = error?.code ?? '';
  const reasons = SPENDING.filter((reason) => [`limit_${reason}`, `limit_key_${reason}`].includes(code));
  const isAtLimit = reasons.length > 0;
  const end = store.hasRead(session) ? store.events.findLast(({ type }) => type === 'session_failed') : undefined;
  // The copy of a trial would call tools for real.
  const plan = end && !trial ? planFork(store.events, store.steps) : undefined;
  const newer = newerVersion(session, relatives);
  const mayRetry = may('sessions.retry') && (!isAtLimit || code.startsWith('limit_key_'));
  const raise = async (amounts: Record<string, number>) => {
    await post(`${store.url}/resume`, { pause: end?.seq, raise: amounts });
    return resumed(amounts);
  };
  return (
    <>
      {isAtLimit && <p>It has spent its budget, and goes on only once that has room.</p>}
      {isAtLimit && !above && end && may('sessions.resume') && (
        <RaiseForm name={id} reasons={reasons} onRaise={raise} />
      )}
      {above && (
        <p>
          <a href={sessionLink(above.id)}>Its parent {above.workflow}</a> has failed with it, and they go on only
          together.
          {(newer || isAtLimit) && ' For a corrected workflow or a higher limit, fork the parent with new children.'}
        </p>
      )}
      <div class="row">
        {mayRetry && (
          <Act key={above?.id} primary subject="Retry" action={() => retry(above?.id ?? id)}>
            {above ? 'Retry its parent' : 'Retry'}
          </Act>
        )}
        {may('sessions.retry') && !above && newer && (
          <Act subject="Retry with the latest version" action={() => retry(id, newer)}>
            Retry with the latest version
          </Act>
        )}
        {plan && <Fork url={store.url} plan={plan} />}
      </div>
      {end && !trial && !plan && !code.startsWith('limit_') && may('sessions.fork') && (
        <p class="quiet">
          A copy from before the failure would repeat finished work. To make one anyway, choose one of its{' '}
          <a href={sessionLink(id, { view: 'events' })}>events</a>.
        </p>
      )}
    </>
  );
}

export function Failure({ store, session }: Props): JSX.Element {
  const loaded = useLoad(['relatives', session.id, session.ended_at], (signal) => getRelatives(session, signal));
  return (
    <section class="panel cause" aria-label="Cause">
      <h2>Why it failed</h2>
      {/* Steps that are older than the failure would name the place of an earlier one. */}
      <Cause run={{ ...session, steps: store.hasStepsOf(session) ? store.steps : [] }} />
      <Await loaded={loaded}>
        {(relatives) => (
          <>
            {relatives.below.map((child) => (
              <CauseInChild key={child.id} child={child} newer={newerVersion(child, relatives)} />
            ))}
            <WaysOn store={store} session={session} relatives={relatives} />
          </>
        )}
      </Await>
    </section>
  );
}
