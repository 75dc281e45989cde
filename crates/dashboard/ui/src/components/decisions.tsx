// The cards on which people decide: approvals, and sessions that have paused at a limit. A decision names the digest of
// the value, or the pause, that is shown beside its button.

import type { ComponentChildren, JSX } from 'preact';
import { useCallback, useLayoutEffect, useRef, useState } from 'preact/hooks';
import { useAction } from '../action';
import { ApiError, may, path, post, whoAmI } from '../api';
import type * as Api from '../api.generated';
import { costOfSession, count, ms, plural, usd, words } from '../format';
import { stringify } from '../json';
import { useLoad } from '../load';
import { findSession } from '../session/store';
import { Ask, Form, Refusal } from './actions';
import { type Entries, Field, parseField } from './forms';
import { type Children, State, Time } from './layout';
import { type Item, type Place, Slots } from './slots';
import { Exact, Json, Large, Prose } from './values';

const CHANGED = 'Nothing was decided: the value is no longer the one that was shown. Read it again.';
const DECIDED = /has already been decided: "(\w+)",(?: by (.+),)? at (.+)$/;
const VERBS: Record<string, string> = { approve: 'approved', edit: 'edited and approved', reject: 'rejected' };
// By the reason of a pause: the field that raises its limit, and how many of that field's units a person's unit has.
const LIMITS = [
  { reason: 'cost', field: 'cost_microusd', unit: 'US dollars', scale: 1e6, show: usd },
  { reason: 'tokens', field: 'tokens', unit: 'tokens', scale: 1, show: count },
  { reason: 'steps', field: 'steps', unit: 'steps', scale: 1, show: count },
  { reason: 'iterations', field: 'iterations', unit: 'iterations', scale: 1, show: count },
  { reason: 'duration', field: 'duration_ms', unit: 'minutes', scale: 60_000, show: ms },
];

type Approval = Partial<Api.InboxPage['approvals'][number]> & { session: string; step: string };
type Paused = NonNullable<Api.InboxPage['paused']>[number];
type CardProps = Place & { name: string; about: ComponentChildren };

// The name of the tool, if the step is part of its call.
export const toolOf = (step: string): string | undefined => /#\d+\[\d+\]\.([^/]+)\/[^/]+$/.exec(step)?.[1];

// Why the node has refused a decision, in the words of the cards.
function explain(error: unknown): never {
  if (!(error instanceof ApiError)) throw error;
  if (error.code === 'approval_changed') throw new Error(CHANGED);
  const [, decision = '', who, at] = (error.code === 'already_decided' && DECIDED.exec(error.message)) || [];
  if (!at) throw error;
  const earlier = `${VERBS[decision] ?? 'decided'}${who ? ` by ${who}` : ''} at ${at}`;
  throw new Error(`Your decision did not count: this was already ${earlier}.`);
}

const decide = (session: string, action: string, body: object, sentence: string): Promise<string> =>
  post(path`/v1/sessions/${session}/${action}`, body).then(() => sentence, explain);

type FrameProps = Children & {
  label: string;
  title: string;
  state: string;
  isGone: boolean;
  since?: string;
  until?: string | null;
  about: ComponentChildren;
};

function Card({ label, title, state, isGone, since, until, about, children }: FrameProps): JSX.Element {
  return (
    <article class="panel decision" aria-label={label}>
      <div class="line">
        <h2>
          <Exact text={title} />
        </h2>
        <State name={isGone ? 'no longer listed' : state} tone={isGone ? 'quiet' : 'wait'} />
        <span class="figures">
          {since && (
            <span>
              since <Time at={since} />
            </span>
          )}
          {until && (
            <span>
              until <Time at={until} />
            </span>
          )}
        </span>
      </div>
      {about}
      {children}
    </article>
  );
}

// What the rule of an approval leaves to the caller.
function standing(by?: Api.Approvers): { lacksRole: boolean; hasApproved: boolean } {
  const caller = whoAmI();
  return {
    lacksRole: Boolean(caller && by?.role && !caller.roles.includes(by.role)),
    hasApproved: Boolean(caller && by?.approved.includes(caller.subject)),
  };
}

function Approvers({ by }: { by: Api.Approvers }): JSX.Element {
  const { role, not_starter: notStarter, count: needed, approved } = by;
  return (
    <p class="quiet">
      Needs {plural(needed, 'person', 'people')}
      {role && ` with the role ${role}`}
      {notStarter && ', not the starter'}.{standing(by).lacksRole && ' You do not have that role.'}
      {approved.length > 0 && ` Approved by ${approved.join(', ')}.`}
    </p>
  );
}

function ApprovalCard({ approval, name, follow, ...card }: CardProps & { approval: Approval }): JSX.Element {
  const { session, step, digest, value_url: url, by, prompt } = approval;
  // The digest is part of the card's key, so this stays the value that it stands for.
  const [value] = useState(() => approval.value);
  const [source] = useState(url);
  const [mode, setMode] = useState<'edit' | 'reject' | 'back'>();
  // Only what was shown or downloaded in full can be approved.
  const [isRead, setRead] = useState(false);
  const onWhole = useCallback(() => setRead(true), []);
  // A card with a refusal stays until the user removes it, as a dialog does.
  const { run, isBusy, error } = useAction(`Approval of ${name}`, { isModal: true });
  // The button that changes the mode goes away, and would take the focus with it. A key that is still held down must
  // not approve.
  const controls = useRef<HTMLDivElement>(null);
  useLayoutEffect(() => {
    if (mode) controls.current?.querySelector<HTMLElement>('textarea, input, button:not(.primary)')?.focus();
  }, [mode]);

  const send = (body: object, sentence: string, isFinal = true) =>
    follow(decide(session, 'approve', { ...body, step, digest }, `${sentence} ${name}.`), isFinal);
  const isLast = !by || by.approved.length + 1 >= by.count;
  const approve = () => send({ decision: 'approve' }, isLast ? 'Approved' : 'Added your approval to', isLast);
  const edit = async (entries: Entries) =>
    send({ decision: 'edit', value: parseField('The value', entries.value) }, 'Edited and approved');
  const reject = ({ reason }: Entries) =>
    send({ decision: 'reject', reason: reason || 'rejected on the dashboard' }, 'Rejected');
  const back = () => setMode('back');
  const tool = toolOf(step);
  const text = mode === 'edit' ? stringify(value) : '';
  const { lacksRole, hasApproved } = standing(by);
  const hasForm = mode === 'edit' || mode === 'reject';
  const isOffered = may('sessions.approve') && !lacksRole && !card.isGone;
  // Several people cannot agree on a value that one of them edits.
  const isEditable = isRead && !source && (by?.count ?? 1) === 1;
  return (
    <Card
      {...card}
      label={`Step ${step} of ${session}`}
      title={tool ? `Call of ${tool}` : step}
      state="needs approval"
      since={approval.since}
      until={approval.until}
    >
      {prompt && <Prose text={prompt} />}
      {by && <Approvers by={by} />}
      {source ? <Large url={source} onWhole={onWhole} /> : <Json value={value} onWhole={onWhole} />}
      <div ref={controls} hidden={!hasForm && !isOffered && !error}>
        {mode === 'edit' && (
          <Form submit="Approve the edited value" subject={`Edit of ${name}`} onClose={back} onSubmit={edit}>
            <Field
              label="Edited value"
              name="value"
              value={text}
              hint="JSON"
              rows={Math.min(20, text.split('\n').length + 1)}
              code
            />
          </Form>
        )}
        {mode === 'reject' && (
          <Form danger submit="Reject" subject={`Rejection of ${name}`} onClose={back} onSubmit={reject}>
            <Field label="Reason" name="reason" hint={tool && 'The model is told, and goes on.'} />
          </Form>
        )}
        {!hasForm && (
          <div class="row">
            {isOffered && isRead && !hasApproved && (
              <button
                type="button"
                class="primary"
                // With `false`, it would overrule a slot that has just moved.
                aria-disabled={isBusy || undefined}
                // The second click of a double click is no decision.
                onClick={({ detail }) => detail > 1 || run(approve)}
              >
                Approve
              </button>
            )}
            {isOffered && isEditable && (
              <button type="button" disabled={isBusy} onClick={() => setMode('edit')}>
                Edit
              </button>
            )}
            {isOffered && (
              <button type="button" disabled={isBusy} onClick={() => setMode('reject')}>
                Reject
              </button>
            )}
            <Refusal text={error} />
          </div>
        )}
      </div>
    </Card>
  );
}

type Raise = Record<string, number>;

// The sentence for a session that goes on with `raise` added to its limits.
export function resumed(raise: Raise, name = 'the session'): string {
  const added = LIMITS.filter(({ field }) => raise[field]).map(({ field, unit, scale, show }) =>
    scale === 1 ? `${show(raise[field])} ${unit}` : show(raise[field]),
  );
  return `Resumed ${name}${added.length > 0 ? ` with another ${added.join(' and ')}` : ''}.`;
}

type RaiseProps = {
  // That of the session.
  name: string;
  // The limits that may have been reached. If there is only one, it has to be raised.
  reasons: string[];
  // Returns what was done.
  onRaise: (raise: Raise) => Promise<string>;
  beside?: ComponentChildren;
};

export function RaiseForm({ name, reasons, onRaise, beside }: RaiseProps): JSX.Element {
  const reached = LIMITS.filter(({ reason }) => reasons.includes(reason));
  const field = (of: (typeof LIMITS)[number]) => (
    <Field
      key={of.field}
      label={`Add ${of.unit}`}
      name={of.field}
      type="number"
      step={of.scale === 1 ? 1 : 'any'}
      required={reached.length === 1 && reached.includes(of)}
    />
  );
  const resume = (entries: Entries) => {
    const amounts = LIMITS.map(({ field, scale }) => [field, Math.round(Number(entries[field]) * scale)] as const);
    return onRaise(Object.fromEntries(amounts.filter(([, amount]) => amount > 0)));
  };
  return (
    <Form submit="Resume" subject={`Resume ${name}`} onSubmit={resume} beside={beside}>
      <div class="fields">{reached.map(field)}</div>
      {/* Several limits can be reached at once, and a decision has to raise them all. */}
      <details class="fold">
        <summary>Other limits</summary>
        <div class="fields">{LIMITS.filter((other) => !reached.includes(other)).map(field)}</div>
      </details>
    </Form>
  );
}

function BudgetKeys({ session }: { session: string }): JSX.Element {
  const { data } = useLoad(['budget keys', session], (signal) => findSession(session, signal), { once: true });
  const keys = data?.budget_keys?.join(', ');
  return (
    <p>It is the budget of {keys ? <strong>{keys}</strong> : 'a key'}. A raise is for all sessions with that key.</p>
  );
}

function PauseCard({ paused, name, follow, ...card }: CardProps & { paused: Paused }): JSX.Element {
  const { session, pause, reason, spent, limit, usage } = paused;
  // The limit of a budget key is raised like the session's own.
  const reached = LIMITS.find((known) => [known.reason, `key_${known.reason}`].includes(reason));
  const show = reached?.show ?? (reason.includes('cost') ? usd : count);
  const resume = (raise: Raise) => follow(decide(session, 'resume', { pause, raise }, resumed(raise, name)));
  const end = () =>
    follow(decide(session, 'cancel', { reason: 'budget refused on the dashboard' }, `Canceled ${name}.`));
  const cancel = may('sessions.cancel') && !card.isGone && (
    <Ask danger label="Cancel the session" title={`Cancel ${name}`} onSubmit={end}>
      <p>It ends for good, and so do its children.</p>
    </Ask>
  );
  return (
    <Card
      {...card}
      label={`Budget of ${session}`}
      title={`Limit of ${words(reason)}: ${show(spent)} of ${show(limit)} spent`}
      state="paused"
      since={paused.since}
      until={paused.until}
    >
      <p class="quiet">
        Used in all: {plural(usage.steps, 'step')}, {plural(usage.tokens_in + usage.tokens_out, 'token')},{' '}
        {costOfSession(usage)}.
        {reason.startsWith('tenant_') &&
          ' It goes on next month, or when an administrator raises the budget of the tenant.'}
      </p>
      {reason.startsWith('key_') && <BudgetKeys session={session} />}
      {reached && may('sessions.resume') ? (
        <RaiseForm name={name} reasons={[reached.reason]} onRaise={resume} beside={cancel} />
      ) : (
        cancel && <div class="row">{cancel}</div>
      )}
    </Card>
  );
}

type Props = Children & {
  approvals: Approval[];
  paused: Paused[];
  about?: (entry: { session: string; workflow?: string }) => ComponentChildren;
};

// It has to stay mounted when its lists become empty, because a card can outlast its item. `children` follow the cards.
export function Decisions({ approvals, paused, about, children }: Props): JSX.Element {
  const sessionName = ({ workflow, session }: Approval | Paused) => `${workflow ?? 'session'} ${session}`;
  const ofApproval = (approval: Approval): Item => {
    const { session, step, digest, since } = approval;
    const tool = toolOf(step);
    const name = `${tool ? `the call of ${tool}` : `the step ${step}`} in ${sessionName(approval)}`;
    const card = (place: Place) => (
      <ApprovalCard {...place} name={name} about={about?.(approval)} approval={approval} />
    );
    return { key: `${session} ${step} ${digest} ${since}`, name, since, card };
  };
  const ofPause = (entry: Paused): Item => {
    const name = sessionName(entry);
    const card = (place: Place) => <PauseCard {...place} name={name} about={about?.(entry)} paused={entry} />;
    return { key: `${entry.session} ${entry.pause}`, name, since: entry.since, card };
  };
  return <Slots items={[...approvals.map(ofApproval), ...paused.map(ofPause)]}>{children}</Slots>;
}
