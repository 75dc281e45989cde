// The cards on which people decide: approvals, and sessions that have paused at a limit. A decision names the digest of
// the value, or the pause, that is shown beside its button.

import type { ComponentChildren, JSX } from 'preact';
import { useCallback, useEffect, useRef, useState } from 'preact/hooks';
import { useAction } from '../action';
import { ApiError, may, path, post } from '../api';
import type * as Api from '../api.generated';
import { count, ms, plural, usd, words } from '../format';
import { stringify } from '../json';
import { Form } from './actions';
import { type Entries, Field, parseField } from './forms';
import { type Children, Notice, State, Time } from './layout';
import { Exact, Json, Large, Prose } from './values';

// A click that comes sooner after another card has moved under the pointer was meant for the previous one.
const MOVED_MS = 1000;
const CHANGED = 'Nothing was decided: the value is no longer the one that was shown. Read it again.';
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
// `decide` never fails: the list says what went wrong, even if the card is gone by then.
type CardProps = {
  decide: (action: string, body: object) => Promise<void>;
  failure?: string;
  about: ComponentChildren;
};

// The name of the tool, if the step is part of its call.
export const toolOf = (step: string): string | undefined => /#\d+\[\d+\]\.([^/]+)\/[^/]+$/.exec(step)?.[1];

function Card({
  label,
  title,
  state,
  since,
  until,
  about,
  failure,
  children,
}: Children &
  Omit<CardProps, 'decide'> & {
    label: string;
    title: string;
    state: string;
    since?: string;
    until?: string | null;
  }): JSX.Element {
  return (
    <article class="panel decision" aria-label={label}>
      <div class="line">
        <h2>
          <Exact text={title} />
        </h2>
        <State name={state} tone="wait" />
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
      <Notice>{failure}</Notice>
    </article>
  );
}

function Approvers({ role, not_starter: notStarter, count: needed, approved }: Api.Approvers): JSX.Element {
  return (
    <p class="quiet">
      Needs {plural(needed, 'person', 'people')}
      {role && ` with the role ${role}`}
      {notStarter && ', not the starter'}.{approved.length > 0 && ` Approved by ${approved.join(', ')}.`}
    </p>
  );
}

function ApprovalCard({ approval, decide, ...card }: CardProps & { approval: Approval }): JSX.Element {
  const { session, step, digest, value_url: url, by, prompt } = approval;
  // The digest is part of the card's key, so this stays the value that it stands for.
  const [value] = useState(() => approval.value);
  const [mode, setMode] = useState<'edit' | 'reject'>();
  // Only what was shown or downloaded in full can be approved.
  const [isRead, setRead] = useState(false);
  const onWhole = useCallback(() => setRead(true), []);
  const [source] = useState(url);
  const send = (body: object) => decide('approve', { ...body, step, digest });
  const back = () => setMode(undefined);
  const tool = toolOf(step);
  const text = mode === 'edit' ? stringify(value) : '';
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
      {by && <Approvers {...by} />}
      {source ? <Large url={source} onWhole={onWhole} /> : <Json value={value} onWhole={onWhole} />}
      {mode === 'edit' && (
        <Form
          submit="Approve the edited value"
          onCancel={back}
          onSubmit={async (entries) => send({ decision: 'edit', value: parseField('The value', entries.value) })}
        >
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
        <Form
          danger
          submit="Reject"
          onCancel={back}
          onSubmit={({ reason }) => send({ decision: 'reject', reason: reason || 'rejected on the dashboard' })}
        >
          <Field label="Reason" name="reason" hint={tool && 'The model is told, and goes on.'} />
        </Form>
      )}
      {!mode && may('sessions.approve') && (
        <div class="row">
          {/* The second click of a double click is no decision. */}
          {isRead && (
            <button type="button" class="primary" onClick={({ detail }) => detail > 1 || send({ decision: 'approve' })}>
              Approve
            </button>
          )}
          {isRead && !source && (
            <button type="button" onClick={() => setMode('edit')}>
              Edit
            </button>
          )}
          <button type="button" onClick={() => setMode('reject')}>
            Reject
          </button>
        </div>
      )}
    </Card>
  );
}

type RaiseProps = {
  // The limits that may have been reached. If there is only one, it has to be raised.
  reasons: string[];
  onRaise: (raise: Record<string, number>) => Promise<unknown>;
  beside?: ComponentChildren;
};

export function RaiseForm({ reasons, onRaise, beside }: RaiseProps): JSX.Element {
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
    <Form submit="Resume" onSubmit={resume} beside={beside}>
      <div class="fields">{reached.map(field)}</div>
      {/* Several limits can be reached at once, and a decision has to raise them all. */}
      <details class="fold">
        <summary>Other limits</summary>
        <div class="fields">{LIMITS.filter((other) => !reached.includes(other)).map(field)}</div>
      </details>
    </Form>
  );
}

function PauseCard({ paused, decide, ...card }: CardProps & { paused: Paused }): JSX.Element {
  const { session, pause, reason, spent, limit, usage } = paused;
  // The limit of a budget key is raised like the session's own.
  const reached = LIMITS.find((known) => [known.reason, `key_${known.reason}`].includes(reason));
  const show = reached?.show ?? (reason.includes('cost') ? usd : count);
  const cancel = may('sessions.cancel') && (
    <button
      type="button"
      onClick={({ detail }) => detail > 1 || decide('cancel', { reason: 'budget refused on the dashboard' })}
    >
      Cancel the session
    </button>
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
        {usd(usage.cost_microusd)}.
        {!reached && ' It goes on next month, or when an administrator raises the budget of the tenant.'}
      </p>
      {reached && may('sessions.resume') ? (
        <RaiseForm reasons={[reached.reason]} onRaise={(raise) => decide('resume', { pause, raise })} beside={cancel} />
      ) : (
        <div class="row">{cancel}</div>
      )}
    </Card>
  );
}

// Disables what it holds for a moment whenever that has come to the place of something else.
function Steady({ place, isReplacement, children }: Children & { place: number; isReplacement: boolean }): JSX.Element {
  const [steadyAt, setSteadyAt] = useState(isReplacement ? -1 : place);
  useEffect(() => {
    const timer = setTimeout(() => setSteadyAt(place), MOVED_MS);
    return () => clearTimeout(timer);
  }, [place]);
  const block = (event: MouseEvent) => {
    // Keys act on what has the focus, which moves with its card.
    if (steadyAt === place || event.detail === 0) return;
    event.stopPropagation();
    event.preventDefault();
  };
  return (
    <div class={steadyAt === place ? undefined : 'moved'} aria-disabled={steadyAt !== place} onClickCapture={block}>
      {children}
    </div>
  );
}

type Props = {
  approvals: Approval[];
  paused: Paused[];
  about?: (entry: { session: string; workflow?: string }) => ComponentChildren;
};

export function Decisions({ approvals, paused, about }: Props): JSX.Element {
  const [failure, setFailure] = useState<{ subject: string; title: string; text: string }>();
  const { run } = useAction();
  const cardProps = (entry: Approval | Paused, title: string): CardProps => {
    const subject = `${entry.session} ${title}`;
    const decide = (action: string, body: object) =>
      run(async () => {
        setFailure(undefined);
        await post(path`/v1/sessions/${entry.session}/${action}`, body).catch((error) => {
          const hasChanged = error instanceof ApiError && error.code === 'approval_changed';
          setFailure({ subject, title, text: hasChanged ? CHANGED : error.message });
        });
      });
    return { decide, about: about?.(entry), failure: failure?.subject === subject ? failure.text : undefined };
  };
  const cards = [
    ...approvals.map((approval) => {
      const props = cardProps(approval, approval.step);
      const key = `${approval.session} ${approval.step} ${approval.digest} ${approval.since}`;
      return { key, props, card: <ApprovalCard {...props} approval={approval} /> };
    }),
    ...paused.map((entry) => {
      const props = cardProps(entry, 'Budget');
      return { key: `${entry.session} ${entry.pause}`, props, card: <PauseCard {...props} paused={entry} /> };
    }),
  ];
  const drawn = useRef(0);
  const before = drawn.current;
  drawn.current = cards.length;
  return (
    <>
      <Notice>{failure && !cards.some(({ props }) => props.failure) && `${failure.title}: ${failure.text}`}</Notice>
      {cards.map(({ key, card }, place) => (
        <Steady key={key} place={place} isReplacement={place < before}>
          {card}
        </Steady>
      ))}
    </>
  );
}
