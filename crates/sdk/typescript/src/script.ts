/** What the world does while a test runs a handler: signals, decisions, children and the passing of time. */

import { randomUUID } from "node:crypto";
import { inspect } from "node:util";
import type { Draft } from "./connection.js";
import { type Duration, milliseconds } from "./duration.js";
import { describe, encode, TaskFailed } from "./failure.js";
import type * as messages from "./generated/messages.js";
import { parse, type Value } from "./json.js";
import { SIGNAL_PREFIX } from "./updates.js";

/** A handler for which nothing but so many timers have happened in a row would probably go on for ever. */
const TIMERS_MAX = 1_000;

/** A signal or an update that is sent `at` a time since the start. */
export interface Signal {
  name: string;
  payload?: unknown;
  at?: Duration;
}

/**
 * What a person answers to the oldest open question, or to the oldest with `about` in its prompt or value. They do so
 * as soon as it is asked, but not before `at`, a time since the start.
 */
export type Decide = { reason?: string; by?: string; about?: string; at?: Duration } & (
  | { decision: "approve" | "reject"; value?: undefined }
  | { decision: "edit"; value: unknown }
);

export interface ScriptOptions {
  /** Used in their order. Then follow the signals, and the decisions. */
  updates?: ScriptOptions["signals"];
  signals?: readonly (Signal | readonly [name: string, payload?: unknown])[];
  decisions?: readonly (Decide | "approve" | "reject")[];
  /** For each workflow or queue: the output, an error, or a function of the input. */
  children?: Record<string, ((input: Value) => unknown) | object | string | number | boolean | null>;
  /** Time does not jump beyond this. */
  until?: Duration;
}

export type Wait = Draft<messages.Awaited>;
type Fields = Partial<messages.SavedResult>;
/** When something happens, the wait that it ends, and what makes the fields of that result. */
type Event = [atMs: number, wait: Wait, happen: () => Fields | Promise<Fields>];

export class Script {
  readonly #signals: Set<Signal>;
  readonly #decisions: Set<Decide>;
  readonly #children: Map<string, unknown>;
  readonly #untilMs: number;
  /** When each wait of the task began, by its name. */
  readonly #opened = new Map<string | undefined, number>();
  #timers = 0;
  nowMs = 0;
  readonly questions: { prompt: string; value: Value }[] = [];
  readonly started: { name: string; input: Value }[] = [];

  constructor({ updates = [], signals = [], decisions = [], children = {}, until, ...rest }: ScriptOptions) {
    const [unknown] = Object.keys(rest);
    if (unknown) throw new TypeError(`${unknown}: expected an option such as signals, decisions, children or until`);
    this.#signals = new Set([...updates.map(toSignal).map(carrying), ...signals.map(toSignal)]);
    this.#decisions = new Set(decisions.map(toDecide));
    this.#children = new Map(Object.entries(children));
    this.#untilMs = until === undefined ? Number.POSITIVE_INFINITY : milliseconds(until, "until");
  }

  /** Forgets the waits of a task that starts over, and returns whether it had any. */
  renew(): boolean {
    const hadWaits = this.#opened.size > 0;
    this.#opened.clear();
    return hadWaits;
  }

  /** As opposed to the end of a wait, or a note of the SDK. */
  isPart({ name }: messages.SavedResult): boolean {
    return !/^(#format|#usage|#set|conversation:)/.test(name) && !this.#opened.has(name);
  }

  /** The result of the wait that ends next, if any does. */
  async answer(waits: readonly Wait[]): Promise<messages.SavedResult | undefined> {
    for (const wait of waits) if (!this.#opened.has(wait.name)) this.#open(wait);
    const time = ([atMs]: Event) => Math.max(atMs, this.nowMs);
    const [event] = [...this.#events(waits)].sort((one, other) => time(one) - time(other));
    if (!event || time(event) > this.#untilMs) return undefined;
    this.nowMs = time(event);
    const [, wait, happen] = event;
    const result = { name: wait.name as string, failure_json: "", ...(await happen()) };
    this.#timers = result.elapsed ? this.#timers + 1 : 0;
    if (this.#timers > TIMERS_MAX && this.#untilMs === Number.POSITIVE_INFINITY) {
      throw new Error(`the handler has slept ${TIMERS_MAX} times in a row: pass \`until\` to stop the clock`);
    }
    return result;
  }

  get unused(): string[] {
    const children = [...this.#children.keys()].filter((name) => !this.started.some((child) => child.name === name));
    return [
      ...[...this.#signals, ...this.#decisions].map((one) => inspect(one, { breakLength: Number.POSITIVE_INFINITY })),
      ...children.map((name) => `the child ${JSON.stringify(name)}`),
    ];
  }

  #open(wait: Wait): void {
    const { question, child } = wait;
    this.#opened.set(wait.name, this.nowMs);
    if (question) this.questions.push({ prompt: question.prompt ?? "", value: parse(question.value_json ?? "null") });
    if (child) this.started.push({ name: target(wait), input: parse(child.input_json ?? "null") });
  }

  /** In the order that holds among those which happen at the same time. */
  *#events(waits: readonly Wait[]): Generator<Event> {
    for (const wait of waits) {
      if (wait.child && this.#children.has(target(wait))) yield [0, wait, () => this.#endChild(wait)];
    }
    for (const wait of waits) {
      if (wait.for_ms) yield [(this.#opened.get(wait.name) ?? 0) + wait.for_ms, wait, () => ({ elapsed: true })];
    }
    for (const signal of this.#signals) {
      const wait = waits.find((wait) => wait.signal === signal.name);
      if (wait) yield [milliseconds(signal.at ?? 0, "at"), wait, () => this.#send(signal)];
    }
    for (const decide of this.#decisions) {
      const { about = "", at = 0 } = decide;
      const wait = waits.find(({ question: asked }) => asked && `${asked.prompt}\n${asked.value_json}`.includes(about));
      if (wait) yield [milliseconds(at, "at"), wait, () => this.#decide(decide, wait)];
    }
  }

  async #send(signal: Signal): Promise<Fields> {
    this.#signals.delete(signal);
    const output_json = await encode(signal.payload, `the payload of the signal ${JSON.stringify(signal.name)}`);
    return { output_json, part: { kind: "signal" } as messages.Part };
  }

  async #decide(decide: Decide, { question }: Wait): Promise<Fields> {
    this.#decisions.delete(decide);
    const { decision, reason = "", by = "tester" } = decide;
    const shown = question?.value_json;
    const value = decision === "approve" ? shown : `${await encode(decide.value, "the edit")},"shown":${shown}`;
    const rest = JSON.stringify({ decision, reason, by, prompt: question?.prompt });
    return { output_json: `{"value":${value},${rest.slice(1)}` };
  }

  async #endChild(wait: Wait): Promise<Fields> {
    const name = target(wait);
    let output = this.#children.get(name);
    try {
      if (typeof output === "function") output = await output(parse(wait.child?.input_json ?? "null"));
    } catch (error) {
      if (!(error instanceof TaskFailed)) throw error;
      output = error;
    }
    if (!(output instanceof Error)) {
      return { output_json: await encode(output, `the output of the child ${JSON.stringify(name)}`) };
    }
    const code = output instanceof TaskFailed ? output.code : "exception";
    const data = { session: randomUUID(), status: "failed", code, message: describe(output) };
    const message = `child ${data.session} of workflow ${name} ended with ${code}: ${data.message}`;
    return { failure: { code: "child_failed", message, permanent: true }, failure_json: JSON.stringify(data) };
  }
}

export function describeWait(wait: Wait): string {
  if (wait.child) return `the child ${JSON.stringify(target(wait))}`;
  if (wait.question) return `a decision on ${JSON.stringify(wait.question.prompt)}`;
  if (wait.signal?.startsWith(SIGNAL_PREFIX))
    return `the update ${JSON.stringify(wait.signal.slice(SIGNAL_PREFIX.length))}`;
  return wait.signal ? `the signal ${JSON.stringify(wait.signal)}` : "a sleep";
}

function target({ child }: Wait): string {
  return child?.workflow || child?.queue || "";
}

/** The signal that carries an update, whose id is its number. */
function carrying({ name, payload = null, at }: Signal, index: number): Signal {
  return { name: SIGNAL_PREFIX + name, payload: { id: String(index + 1), payload }, at };
}

function toSignal(given: unknown): Signal {
  const signal: Signal = Array.isArray(given) ? { name: given[0], payload: given[1] } : { ...Object(given) };
  if (typeof signal.name === "string") return signal;
  throw new TypeError(`signals: expected [name, payload] or { name, payload, at }, got ${inspect(given)}`);
}

function toDecide(given: Decide | "approve" | "reject"): Decide {
  const decide: Decide = typeof given === "string" ? { decision: given } : { ...given };
  const hasValue = decide.value !== undefined;
  if (decide.decision === "edit" ? hasValue : ["approve", "reject"].includes(decide.decision) && !hasValue) {
    return decide;
  }
  throw new TypeError(`decisions: expected "approve", "reject" or { decision: "edit", value }, got ${inspect(given)}`);
}
