// All that is known about one session, kept up to date: its steps, its events, the calls of its models, and what is
// being written.

import { useEffect, useId, useMemo, useState } from 'preact/hooks';
import { get, getAll, getExact, getLinked, hasStatus, path, withQuery } from '../api';
import type * as Api from '../api.generated';
import { type Loaded, useLoad } from '../load';
import { LiveText } from './live';

// The fields of events that the dashboard reads. Each type of event has some of them.
export type EventData = {
  name?: string;
  kind?: string;
  input?: unknown;
  output?: unknown;
  payload?: unknown;
  value?: unknown;
  value_url?: string;
  error?: Api.Failure | null;
  report?: { provider: string; model: string; calls: Api.TriedModel[]; from_cache: unknown } | null;
  started_at?: string;
  duration_ms?: number;
  decision?: string;
  reason?: string;
  by?: string;
  subject?: string;
  child?: string;
  again?: boolean;
  attempt?: number;
  turn?: number;
  prompt?: string;
  origin?: string;
  until?: string | null;
  signal?: string | null;
  signal_seq?: number | null;
  closed?: string[];
};
export type SessionEvent = Omit<Api.Event, 'data'> & { data: EventData };
export type Step = Api.Step & Partial<Api.TimedStep>;

const FIRST_STEPS = 500;
const CALLS_AT_ONCE = 20;
const EVENTS_AT_ONCE = 50_000;
const DRAW_MS = 50;
// The steps of a large session that is running are read for at most a fifth of the time.
const STEPS_REST = 4;

export const hasEnded = ({ status }: { status: string }): boolean =>
  ['completed', 'failed', 'canceled'].includes(status);

// Null if it has been removed.
export const findSession = (id: string, signal: AbortSignal): Promise<Api.Session | null> =>
  getLinked<Api.Session>(path`/v1/sessions/${id}`, {}, signal).catch((error) => {
    if (hasStatus(error, 404)) return null;
    throw error;
  });

// It differs between two failures of a session, even if nobody has seen it run in between.
const stageOf = ({ status, ended_at: ended }: Api.Description) => `${status} ${ended}`;

export class SessionStore {
  description?: Api.Description;
  // Read anew only when the status changes, for the input and the output.
  session?: Api.Session;
  // Why the calls of models could not be read. The next refresh tries again.
  callsError?: Error;
  steps: Step[] = [];
  graph?: Api.GraphNode[];
  now = Date.now();
  events: SessionEvent[] = [];
  readonly live: LiveText;
  readonly url: string;
  onChange = (): void => {};

  private readonly closed = new AbortController();
  private stepsByParent = new Map<string | null, Step[]>();
  private readonly eventsByStep = new Map<string | null, SessionEvent[]>();
  // Each with the number of events that the session had when it was read; null if the event has no call.
  private readonly calls = new Map<number, { call: Api.ModelCall | null; events: number }>();
  private readonly wantedCalls = new Set<number>();
  private eventsMax = EVENTS_AT_ONCE;
  private stepsDue = 0;
  // The stage of the session before its input, its output and its steps were last read.
  private stage?: string;
  private isReadingCalls = false;
  private drawTimer?: number;

  constructor(readonly id: string) {
    this.url = path`/v1/sessions/${id}`;
    this.live = new LiveText(this.url, this.closed.signal, () => this.draw());
  }

  close(): void {
    this.closed.abort();
  }

  inside(step: Step | null): Step[] {
    return this.stepsByParent.get(step?.id ?? null) ?? [];
  }

  eventsOf(step: Step): SessionEvent[] {
    return this.eventsByStep.get(step.id) ?? [];
  }

  hasStepsOf(description: Api.Description): boolean {
    return this.stage === stageOf(description);
  }

  // Whether the steps and the events are all there, and are those of this description.
  hasRead(description: Api.Description): boolean {
    return this.hasStepsOf(description) && this.events.length === description.events;
  }

  get hasMoreEvents(): boolean {
    return this.events.length >= this.eventsMax;
  }

  allowMoreEvents(): void {
    this.eventsMax += EVENTS_AT_ONCE;
  }

  // The call that an event records, once it has been read. It is read again while results of its tools are missing.
  call(seq: number): Api.ModelCall | null | undefined {
    const known = this.calls.get(seq);
    const isOpen = known?.call?.tool_calls.some(({ result }) => result === null);
    if (!known || (isOpen && known.events < this.events.length)) {
      this.wantedCalls.add(seq);
      queueMicrotask(() => this.readCalls());
    }
    return known?.call;
  }

  private draw(): void {
    this.drawTimer ??= setTimeout(() => {
      this.drawTimer = undefined;
      this.onChange();
    }, DRAW_MS);
  }

  // Brings all up to date. Calls must not overlap.
  async read(): Promise<Api.Description> {
    this.callsError = undefined;
    const { signal } = this.closed;
    const description = await getExact<Api.Description>(`${this.url}/describe`, signal);
    if (description.next_cursor) {
      const stepsOf = (page: Api.Description) => page.coming;
      const rest = await getAll(`${this.url}/describe`, stepsOf, signal, description.next_cursor);
      description.coming = description.coming.concat(rest);
    }
    const hasChanged = !this.hasStepsOf(description);
    const readSession = async () => {
      this.session = await getLinked<Api.Session>(this.url, {}, signal);
      // It has the first steps without their spans, which for a large session is sooner than with them.
      if (this.steps.length === 0) this.setSteps(this.session.steps);
      this.draw();
    };
    this.description = description;
    if (!hasEnded(description)) this.live.follow();
    const areStepsDue = hasChanged || (!hasEnded(description) && Date.now() >= this.stepsDue);
    this.draw();
    const readState = async () => {
      await Promise.all([hasChanged && readSession(), areStepsDue && this.readSteps()]);
      this.stage = stageOf(description);
      this.draw();
    };
    const areEventsDue = !hasEnded(description) || description.events !== this.events.length;
    // Both have to end before the next round begins, even if one fails.
    for (const read of await Promise.allSettled([readState(), areEventsDue && this.readEvents()]))
      if (read.status === 'rejected') throw read.reason;
    return description;
  }

  private async readSteps(): Promise<void> {
    const { signal } = this.closed;
    const [began, isFirst] = [Date.now(), this.steps.length === 0];
    let steps: Step[] = [];
    for (let cursor: string | null | undefined; cursor !== null; ) {
      const limit = isFirst && !cursor ? FIRST_STEPS : null;
      const page: Api.StepPage = await get(withQuery(`${this.url}/steps`, { cursor, limit }), signal);
      steps = steps.concat(page.steps);
      cursor = page.next_cursor;
      [this.graph, this.now] = [page.graph, Date.parse(page.now)];
      if (isFirst || !cursor) this.setSteps(steps);
    }
    this.stepsDue = Date.now() + STEPS_REST * Math.max(0, Date.now() - began - 250);
  }

  private setSteps(steps: Step[]): void {
    this.steps = steps;
    this.stepsByParent = Map.groupBy(steps, (step) => step.inside);
    this.draw();
  }

  private async readEvents(): Promise<void> {
    while (!this.hasMoreEvents) {
      const last = this.events.at(-1);
      const from = last?.seq ?? 0;
      const { events, ended } = await getLinked<Api.EventPage>(`${this.url}/events`, { from }, this.closed.signal);
      // The last event is read again, because a takeover may have lost it.
      if (last && events[0]?.hash !== last.hash) {
        this.events = [];
        this.eventsByStep.clear();
        this.calls.clear();
        continue;
      }
      // A page may end after one large event. The next one then has to begin behind it.
      const isStuck = last && events.length === 1 && (this.description?.events ?? 0) > this.events.length;
      const page =
        isStuck && (await getLinked<Api.EventPage>(`${this.url}/events`, { from: from + 1 }, this.closed.signal));
      const added = (page ? page.events : events.slice(last ? 1 : 0)) as SessionEvent[];
      for (const event of added) {
        this.events.push(event);
        this.eventsByStep.get(event.step)?.push(event) ?? this.eventsByStep.set(event.step, [event]);
      }
      this.draw();
      if (ended || added.length === 0 || this.events.length === this.description?.events) return;
    }
  }

  private async readCalls(): Promise<void> {
    if (this.isReadingCalls || this.callsError) return;
    this.isReadingCalls = true;
    const readPage = async (from: number) => {
      const events = this.events.length;
      const url = withQuery(`${this.url}/calls`, { from, limit: CALLS_AT_ONCE });
      const { calls } = await getExact<Api.CallPage>(url, this.closed.signal);
      this.calls.set(from, { call: null, events });
      for (const call of calls) this.calls.set(call.seq, { call, events });
      for (const seq of [from, ...calls.map(({ seq }) => seq)]) this.wantedCalls.delete(seq);
    };
    while (this.wantedCalls.size > 0 && !this.callsError) {
      await readPage(Math.min(...this.wantedCalls)).catch((error) => {
        this.callsError = error;
      });
      this.draw();
    }
    this.isReadingCalls = false;
  }
}

export function useSession(id: string): [SessionStore, Loaded<Api.Description>] {
  const store = useMemo(() => new SessionStore(id), [id]);
  const [, setDraws] = useState(0);
  useEffect(() => {
    store.onChange = () => setDraws((draws) => draws + 1);
    return () => store.close();
  }, [store]);
  const loaded = useLoad(['session', id, useId()], () => store.read());
  // The description is shown as soon as it has come, long before the last event of a large session.
  return [store, { ...loaded, data: store.description, error: loaded.error ?? store.callsError }];
}

// A tool is called by its name, and not by that of the step that stands for it.
export function stepName({ id, tool, kind }: Step): string {
  const name = id.slice(id.lastIndexOf('/') + 1);
  if (tool) return name === kind || (name === 'request' && ['http', 'mcp'].includes(kind)) ? tool : `${tool} › ${name}`;
  const place = /(\[\d+\]|#\d+)\/[^/]+$/.exec(id)?.[1];
  return place ? `${name} ${place}` : name;
}

// The person behind a decision. Without a subject, `by` is the tenant; only that of a withdrawal has a space.
export const deciderOf = ({ subject, by }: EventData): string => subject || (by?.includes(' ') ? by : '');

// The part of a tool's call has the id of the call after its name, and any part may have a number there.
export function partName(name: string, kind?: string): string {
  return (kind === 'tool' && /^(?:.*#\/)?([^:#]+)/.exec(name)?.[1]) || name;
}

// `started_at` may be that of the last attempt, or of the run after a wait.
export function beganAt({ spans, started_at: started, ready_at: ready }: Step): string {
  return spans?.[0]?.from ?? started ?? ready;
}
