// A session as a conversation: its steps in order, each with what was said and done in it, and children inside.

import type { JSX } from 'preact';
import { useMemo, useState } from 'preact/hooks';
import { getExact, may, path, withQuery } from '../api';
import type * as Api from '../api.generated';
import { Empty, Notice, State, Time, toneOf } from '../components/layout';
import { Await } from '../components/loaded';
import { Json, Prose, Value } from '../components/values';
import { count, ms, plain, plural, took, usd } from '../format';
import { isObject, reordered } from '../json';
import { useLoad } from '../load';
import { sessionLink } from '../location';
import { isNote } from './fork';
import type { Written } from './live';
import {
  beganAt,
  deciderOf,
  partName,
  type SessionEvent,
  type SessionStore,
  type Step,
  stepName,
  useSession,
} from './store';
import { Failed, Fold, Labelled, Message, ToolCall, ToolUsed, Turn } from './turns';

// How many entries of a list are drawn at first, and how many children are read without being asked for.
const SHOWN = 20;
const OPEN_CHILDREN = 3;

// `depth` counts the sessions above this one on the page.
type Scope = { store: SessionStore; depth: number };
type StepProps = Scope & { step: Step };
type EventProps = StepProps & { event: SessionEvent };

// The beginning and the end of a list, which is where a reader looks first.
function Some<T>({ items, noun, draw }: { items: T[]; noun: string; draw: (item: T) => JSX.Element }): JSX.Element {
  const [shown, setShown] = useState(SHOWN);
  const end = Math.max(shown, items.length - 3);
  return (
    <>
      {items.slice(0, shown).map(draw)}
      {end > shown && (
        <button type="button" class="more" onClick={() => setShown(shown + 5 * SHOWN)}>
          Show more of {plural(end - shown, `further ${noun}`)}
        </button>
      )}
      {items.slice(end).map(draw)}
    </>
  );
}

function Child({ id, store, depth }: Scope & { id: string }): JSX.Element {
  const isOpen = depth === 0 && (store.description?.children ?? 0) <= OPEN_CHILDREN;
  return (
    <div class="child">
      <Fold title="Child session" hint={id} open={isOpen}>
        <Nested id={id} depth={depth + 1} />
      </Fold>
    </div>
  );
}

function Nested({ id, depth }: { id: string; depth: number }): JSX.Element {
  const [store, loaded] = useSession(id);
  return (
    <>
      <p class="line">
        <strong>{store.description?.workflow}</strong>
        <a class="id" href={sessionLink(id)}>
          {id}
        </a>
      </p>
      <Await loaded={{ ...loaded, data: store.session }}>
        {() => <Steps store={store} depth={depth} steps={store.inside(null)} />}
      </Await>
    </>
  );
}

// The steps that one call of a tool has run. Their paths name the agent, its turn and the place of the call.
function stepsOfCall({ store, step }: StepProps, turn: number, place: number): Step[] {
  return store.inside(step).filter(({ id }) => id.startsWith(`${step.id}#${turn}[${place}].`));
}

function Called({ store, depth, step, event }: EventProps): JSX.Element | null {
  const call = store.call(event.seq);
  // The tools of a handler are shown as its parts.
  const saved = event.type === 'result_saved' ? event.data.output : undefined;
  if (!call) return call === null ? null : <p class="quiet loading">Loading …</p>;
  // A lone task has nothing to add to the result, unless it has had trouble or is still going on.
  const isPlainWork = (of: Step) =>
    of.kind !== 'agent' &&
    store
      .eventsOf(of)
      .map(({ type }) => type)
      .join() === 'step_completed';
  const wholeUrl = withQuery(`${store.url}/calls`, { from: event.seq, limit: 1, full: true });
  return (
    <Turn call={call} wholeUrl={wholeUrl} saved={saved}>
      {(saved === undefined ? call.tool_calls : []).map((use, place) => {
        const steps = stepsOfCall({ store, depth, step }, event.data.turn ?? 0, place);
        const [first, last] = [steps[0], steps.at(-1)];
        const isPlain = steps.length === 1 && steps.every(isPlainWork);
        const about = first && last && <span>{ms(took(first.ready_at, last.ended_at))}</span>;
        return (
          <ToolUsed key={place} use={use} about={about}>
            {!isPlain && <Steps store={store} depth={depth} steps={steps} isTerse />}
          </ToolUsed>
        );
      })}
    </Turn>
  );
}

function Part({ data }: SessionEvent): JSX.Element {
  const { name = '', kind, input, output, value_url: url, error, duration_ms: duration } = data;
  const result = error ? <Failed error={error} /> : <Value value={output} url={url} />;
  const about = duration != null && <span>{ms(Number(duration))}</span>;
  if (kind !== 'tool')
    return (
      <Fold title={`Part ${name}`} open={Boolean(error)}>
        {input != null && <Json value={input} />}
        {result}
      </Fold>
    );
  return (
    <ToolCall name={partName(name, kind)} about={about}>
      <div class="pair">
        <Labelled label="Arguments">
          <Value value={input} />
        </Labelled>
        <Labelled label={error ? 'Failure' : 'Result'}>{result}</Labelled>
      </div>
    </ToolCall>
  );
}

function Decision({ at, data }: SessionEvent): JSX.Element {
  const { decision = 'approve', reason, value, value_url: url } = data;
  const verb = { edit: 'Edited and approved', reject: 'Rejected' }[decision] ?? 'Approved';
  const who = deciderOf(data);
  return (
    <div class="decided">
      <p class="prose">
        <strong>{verb}</strong> {who && `by ${who} `}at <Time at={at} />
        {reason && `: ${reason}`}
      </p>
      {decision === 'edit' && <Value value={value} url={url} />}
    </div>
  );
}

// The report of a memory step has only what an embedding cost.
const hasCall = ({ data }: SessionEvent) =>
  Boolean(data.report?.calls.length || data.report?.from_cache) || data.kind === 'model';

function Happened({ isTerse, ...props }: EventProps & { isTerse?: boolean }): JSX.Element | null {
  const { event, store, depth } = props;
  const { type, data } = event;
  if (hasCall(event) && store.call(event.seq) !== null) return <Called {...props} />;
  if (type === 'result_saved') return isNote(event) ? null : <Part {...event} />;
  if (type === 'approval_requested') {
    return (
      <Message from="question">
        <Prose text={data.prompt ?? ''} />
        {(data.value != null || data.value_url) && <Value value={data.value} url={data.value_url} />}
      </Message>
    );
  }
  if (type === 'approval_decided' || type === 'approval_given') return <Decision {...event} />;
  if (type === 'child_started' && data.child)
    return data.again ? null : <Child id={data.child} store={store} depth={depth} />;
  if (data.error && type !== 'session_failed')
    return <Failed error={data.error}>{data.attempt ? `Attempt ${data.attempt}: ` : ''}</Failed>;
  const hasOutput = type === 'step_completed' && (data.output != null || data.value_url);
  if (!hasOutput || isTerse || props.step.child || store.inside(props.step).length > 0) return null;
  return (
    <Labelled label="Output">
      <Value value={data.output} url={data.value_url} name="output" />
    </Labelled>
  );
}

// Each call that a handler makes has a path of its own in the stream.
function Live(props: StepProps): JSX.Element {
  const { id } = props.step;
  const own = [...props.store.live.steps].filter(([path, { call }]) => path === id || path === `${id}/${call}`);
  return (
    <>
      {own.map(([path, written]) => (
        <Writing key={path} {...props} written={written} />
      ))}
    </>
  );
}

function Writing({ store, step, written }: StepProps & { written: Written }): JSX.Element | null {
  const { reasoning, text, output, committed } = written;
  const event = store.eventsOf(step).find(({ seq }) => seq === committed);
  // A text that is final stays until its call has been read.
  const isReplaced = event && (!hasCall(event) || store.call(event.seq) !== undefined);
  return (
    <>
      {(reasoning || text) && !isReplaced && (
        <Message from="assistant" about={<State name="writing" tone="busy" />}>
          {reasoning && (
            <p class="prose live reasoning" dir="auto">
              {reasoning}
            </p>
          )}
          {text && (
            <p class="prose live" dir="auto">
              {text}
            </p>
          )}
        </Message>
      )}
      {output && (
        <Labelled label="Output of the worker">
          <pre class="live">{output}</pre>
        </Labelled>
      )}
    </>
  );
}

// In a call of a tool, entries are terse: their outputs are what its result is made of.
export function Entry({ isTerse, ...props }: StepProps & { isTerse?: boolean }): JSX.Element {
  const { store, depth, step } = props;
  const { usage, cost_microusd: cost, ended_at: ended } = step;
  const waitsFor = store.description?.coming.filter((coming) => coming.step === step.id && coming.status !== 'running');
  // The steps of an agent are shown with the calls of tools that have run them.
  const inside = store.inside(step).filter(({ id }) => step.kind !== 'agent' || !id.startsWith(`${step.id}#`));
  return (
    <article class={`entry ${toneOf(step.status)}`} aria-label={`Step ${step.id}`}>
      <div class="line">
        <a class="name" href={sessionLink(store.id, { view: 'waterfall', step: step.id })}>
          {stepName(step)}
        </a>
        <span class="kind">{step.kind}</span>
        {step.status !== 'completed' && <State name={step.status} />}
        <span class="figures">
          {usage && <span>{count(usage.tokens_in + usage.tokens_out)} tokens</span>}
          {cost ? <span>{usd(cost)}</span> : null}
          {step.status !== 'skipped' && <span>{ms(took(beganAt(step), ended))}</span>}
        </span>
      </div>
      <Some
        items={store.eventsOf(step)}
        noun="event"
        draw={(event) => <Happened key={event.seq} {...props} event={event} isTerse={isTerse} />}
      />
      <Steps store={store} depth={depth} steps={inside} />
      <Live {...props} />
      {waitsFor?.map(({ waits_for: what }) => (
        <p key={what} class="quiet">
          Waits for{' '}
          {what.split('`').map((piece, place) => (place % 2 ? <code key={place}>{piece}</code> : plain(piece)))}.
        </p>
      ))}
    </article>
  );
}

function Steps({ steps, isTerse, ...scope }: Scope & { steps: Step[]; isTerse?: boolean }): JSX.Element | null {
  const begun = steps.filter(({ status }) => status !== 'blocked');
  if (begun.length === 0) return null;
  return (
    <div class="entries">
      <Some
        items={begun}
        noun="step"
        draw={(step) => <Entry key={step.ref} {...scope} step={step} isTerse={isTerse} />}
      />
    </div>
  );
}

// The node stores the defaults of an input behind its other fields, whatever the order of the workflow.
function Input({ session: { workflow, version, input, input_url: url } }: { session: Api.Session }): JSX.Element {
  const hasOrder = version !== undefined && isObject(input) && Object.keys(input).length > 1 && may('workflows.read');
  const read = (signal: AbortSignal) => getExact<Api.Workflow>(path`/v1/workflows/${workflow}`, signal);
  // Without the workflow, which may have been deleted, the fields stay as they are stored.
  const { data } = useLoad(['input-order', workflow, hasOrder], async (signal) => (hasOrder ? read(signal) : null), {
    once: true,
  });
  const value = useMemo(() => reordered(input, data?.inputs?.map(({ name }) => name) ?? []), [input, data]);
  if (input === null && !url) return <p class="quiet">None.</p>;
  return <Value value={value} url={url} name="input" />;
}

// What handlers have published with `task.set`.
function Published({ url }: { url: string }): JSX.Element | null {
  const loaded = useLoad(['published', url], (signal) => getExact<Api.Published>(`${url}/published`, signal));
  if (!loaded.error && Object.keys(loaded.data?.values ?? {}).length === 0) return null;
  return (
    <section class="panel" aria-label="Published">
      <h2>Published</h2>
      <Await loaded={loaded}>{({ values }) => <Json value={values} />}</Await>
    </section>
  );
}

export function Conversation({ store }: { store: SessionStore }): JSX.Element {
  const { session } = store;
  return (
    <div class="columns">
      <section class="panel" aria-label="Conversation">
        <Notice>{store.live.error && `Lost the stream: ${store.live.error}`}</Notice>
        <Steps store={store} depth={0} steps={store.inside(null)} />
        {store.steps.length === 0 &&
          (session ? <Empty>No step has begun.</Empty> : <p class="empty loading">Loading …</p>)}
      </section>
      <div class="stack">
        <section class="panel" aria-label="Input">
          <h2>Input</h2>
          {session && <Input session={session} />}
        </section>
        {store.steps.some(({ kind }) => kind === 'task') && <Published url={store.url} />}
        {session?.status === 'completed' && (
          <section class="panel" aria-label="Output">
            <h2>Output</h2>
            <Value value={session.output} url={session.output_url} name="output" />
            {filesOf(session.output).map(({ path, content }) => (
              <Fold key={path} title={path}>
                <pre>{content}</pre>
              </Fold>
            ))}
          </section>
        )}
      </div>
    </div>
  );
}

// The files in the output of a coding task.
function filesOf(output: unknown): { path: string; content: string }[] {
  const list = isObject(output) ? output.files : output;
  if (!Array.isArray(list)) return [];
  return list.filter((file) => typeof file?.path === 'string' && typeof file.content === 'string');
}
