/** What a handler gets. */

import type { ChatMessage, Conversation, State } from "./conversation.js";
import type { Duration } from "./duration.js";
import type * as messages from "./generated/messages.js";
import type { Saved, Value } from "./json.js";
import type { Given } from "./plain.js";
import type { OpenQuestion } from "./strands.js";
import type { Update } from "./updates.js";

/** What it returns is the step's output, as JSON. */
export type Handler<Input = Value> = (task: Task<Input>) => unknown;

/** What a session runs: the workflow of this name, or a single task for the workers of a queue. */
export type Target = string | { queue: string };

/** What a call of a model has used. Its cost is the node's configured price, else `costUsd`, else the list price. */
export type Usage = Given<messages.ModelUsage>;

export type ErrorClass = abstract new (...parameters: never[]) => Error;

/** How a part is tried again in its worker, with random jitter. A permanent `TaskFailed` is never tried again. */
export interface Retry {
  /** Counts the first; by default 3. */
  maxAttempts?: number;
  /** The first pause; by default a second. */
  delay?: Duration;
  /** How much longer each pause is than the one before; by default 2. */
  factor?: number;
  /** By default a minute. */
  maxDelay?: Duration;
  /** Which errors are worth another attempt; by default all. */
  on?: (error: unknown) => boolean;
}

export interface PartOptions {
  retry?: Retry;
  /**
   * Errors of these classes do not become a `TaskFailed`. A saved one comes back as the nearest of them, without a call
   * of its constructor, and with those of its properties that are JSON.
   */
  raises?: readonly ErrorClass[];
  /** Errors of these classes pass as they are. Nothing is saved, so the part runs again in the next run. */
  unsaved?: readonly ErrorClass[];
  /** Lets the part wait. It then runs again from its beginning like a handler, so its effects belong in inner parts. */
  canWait?: boolean;
  /** What the dashboard and the session's stream show the part as. */
  kind?: "model" | "tool";
  /** What the dashboard shows as given to the part. It is left out unless it is JSON of at most 64 KiB. */
  input?: unknown;
}

/** What a person has decided. `by` names them, if the cluster knows who it was. */
export type Decision<T = Value> = { reason: string; by?: string | null } & (
  | { approved: true; decision: "approve" | "edit"; value: T }
  | { approved: false; decision: "reject"; value: null }
);

/** Which of several waits has ended first, and its result. */
export type Arrival<Waits> = { [Name in keyof Waits]: { name: Name; value: Awaited<Waits[Name]> } }[keyof Waits];

/** Calls whose names begin with a label of their own. */
export interface Group extends Pick<Task, "run" | "ask"> {
  /** Whether an earlier run of the handler has saved a result for the first call of this name. */
  has(name: string): boolean;
}

/** The `resources` of a step. What it does not declare is missing. */
export interface Resources {
  readonly memoryBytes?: number;
  /** Processors, such as 0.5. */
  readonly cpus?: number;
}

/** A task to run. */
export interface Task<Input = Value> {
  /** Id of this assignment of the task. */
  readonly id: string;
  /** Id of the session. */
  readonly session: string;
  /** Id of the step, as shown in events. */
  readonly step: string;
  /** The queue it came from. */
  readonly queue: string;
  /** Attempt number, starting at 1. */
  readonly attempt: number;
  /**
   * Whether `orchestra eval` runs it over a past session. Only parts of the kind `model` run then: the others get their
   * recorded results, or fail with `not_recorded`. Code outside of parts runs as always.
   */
  readonly isTrial: boolean;
  /** Input from the workflow. Integers beyond `Number.MAX_SAFE_INTEGER` are `bigint`s. */
  readonly input: Input;
  /** Pass this to the systems that you change. It is the same in all attempts, retries, forks and imports. */
  readonly idempotencyKey: string;
  /** Parent of the task's spans in the trace of the session, as W3C Trace Context. */
  readonly traceparent: string;
  /** Time limit of the attempt in milliseconds. */
  readonly timeout?: number;
  /** What the step declares that it needs. The SDK does not enforce it. */
  readonly resources: Resources;
  /**
   * Aborted once the result is no longer needed, such as after the session was canceled. Pass it to what takes long.
   */
  readonly canceled: AbortSignal;
  /** The conversation in which it takes a turn, if its start has named one. */
  readonly conversation?: Conversation;
  /**
   * What was said in the conversation before this turn, with the calls of tools. The input and the output of the task
   * are added when it completes. Empty without a conversation.
   */
  readonly history: ChatMessage[];
  /**
   * JSON that is kept with the conversation, at most 256 KiB. Change it in the handler, or in the tools of an adapter.
   * Changes are saved when the task completes, and before it asks a person or calls a child. Other turns may run during
   * that wait, and their changes are here afterwards.
   */
  readonly state: State;
  /** The questions that the handler is waiting for, oldest first: those of `ask`, and of the adapter. */
  readonly waiting: OpenQuestion[];

  /** Reports progress as text for people, of at most 1 KiB. It may start with a percentage: `40% indexing`. */
  progress(text: string): void;

  /**
   * Appends text to the task's output, which those who follow the session's stream see at once.
   *
   * It is not stored, and is no part of the result. This never waits: beyond 255 KiB that could not be sent yet, the
   * line `[output dropped]` replaces further text. Outside of parts, it is written again whenever the handler starts
   * over.
   *
   * In a part of the kind `model`, the text is the answer of an agent with the part's name, and is saved with the part.
   */
  output(text: string): void;

  /**
   * Publishes JSON of at most 64 KiB, which clients read with `published` without waking the handler. A session may
   * have 64 names. This never waits. The value is saved before the task goes on to its next part, wait or end, and a
   * replay does not bring back an older one.
   */
  set(name: string, value: unknown): void;

  /** Gives the session a score, which replaces the one of that name. `true` is 1. It may have 16 names. */
  score(name: string, value: number | boolean): Promise<void>;

  /** Calls a function, and keeps the calls of models and tools that it makes out of the session's stream. */
  private<T>(act: () => T): T;

  /**
   * Runs a part of the task whose result is needed only once, and returns what `work` returns, as JSON.
   *
   * The result is saved in the cluster. If the task is handed out again, because its worker was lost, an attempt has
   * failed, or after a wait, the handler starts from the beginning, and `run` returns the saved results without calling
   * the functions. So what happens between two parts must depend on nothing but the input and their results.
   *
   * Results arrive in the same order in every run. Calls may share a name, unless their order depends on a timer or on
   * I/O outside of parts. A result may have 64 MiB, and counts towards the size of the session. An error counts as the
   * result if the handler goes on after it; it arrives as a `TaskFailed`. A part can run other parts, but cannot wait.
   * `options` change these rules.
   *
   * A function may be called again if the worker is lost before its result is saved: give what it changes elsewhere a
   * key that stays the same, such as `${task.idempotencyKey}/charge`.
   */
  run<T>(name: string, work: () => T | Promise<T>, options?: PartOptions): Promise<Saved<T>>;

  /** Inside a part: reports what its call of a model has used. It is saved with the part, and so counts once. */
  reportUsage(usage: Usage): void;

  /**
   * For adapters of frameworks: numbers something that makes many calls, such as one run of an agent. Groups may run
   * side by side and use the same names. Their calls belong to the part or handler that made the group, whoever makes
   * them.
   */
  group(name: string): Group;

  /**
   * Waits without occupying this worker: the handler may end here, without its `finally` blocks, and the task is
   * handed out again when the time is over, to any worker. A time of zero or less is over at once.
   */
  sleep(duration: Duration): Promise<void>;

  /**
   * Waits for a signal to the session, and returns its payload. Like `sleep`, this does not occupy the worker. Returns
   * `undefined` if there is none within `timeout`.
   */
  signal<Payload = Value>(name: string): Promise<Payload>;
  signal<Payload = Value>(name: string, timeout: Duration | undefined): Promise<Payload | undefined>;

  /**
   * From now on, answers each update of this name with what `answer` returns for its payload. A permanent `TaskFailed`
   * refuses the update; any other error fails the attempt.
   *
   * Updates arrive while the handler waits, also for a person. The function is part of the handler: it is replayed, so
   * its effects belong in parts, and it may wait too, while further updates arrive. The task ends or starts over only
   * when all are answered. To wait for something that they change, use `waitUntil`, not a promise of your own.
   */
  onUpdate<Payload = Value>(name: string, answer: (payload: Payload) => unknown): void;

  /** Waits for one update like `signal`. It is refused if the handler ends or starts over without a reply. */
  update<Payload = Value>(name: string): Promise<Update<Payload>>;
  update<Payload = Value>(name: string, timeout: Duration | undefined): Promise<Update<Payload> | undefined>;

  /** Waits like `sleep` until updates have made a condition true. Returns `false` if `timeout` is over first. */
  waitUntil(condition: () => unknown, timeout?: Duration): Promise<boolean>;

  /**
   * Takes one of `waiting` out of the inbox, or all of them, and returns whether there was any. To whoever has asked,
   * it is rejected with this reason, even if a person has approved it meanwhile.
   */
  withdraw(question?: OpenQuestion, reason?: string): Promise<boolean>;

  /**
   * Starts a child session, waits for it like `sleep`, and returns its output. If it fails or is canceled, this throws
   * a `TaskFailed` with the code `child_failed`.
   */
  call<Output = Value>(target: Target, input?: unknown, options?: { name?: string }): Promise<Output>;

  /**
   * Puts a question about a value into the inbox, and waits like `sleep` until a person approves, edits or rejects it.
   * Returns `undefined` if nobody does within `timeout`. `by` is the access role that the person must have.
   *
   * A saved decision holds only for this very prompt and value. If either has changed, the person is asked again.
   */
  ask<T = null>(prompt: string, value?: T, options?: { name?: string; by?: string }): Promise<Decision<Saved<T>>>;
  ask<T>(
    prompt: string,
    value: T,
    options: { name?: string; by?: string; timeout?: Duration },
  ): Promise<Decision<Saved<T>> | undefined>;

  /**
   * Waits for the first of several promises of `sleep`, `signal`, `call` and `ask`. The others are withdrawn: they take
   * no signal, their children are canceled, and their questions leave the inbox.
   *
   * ```ts
   * const { name, value } = await task.waitAny({ paid: task.signal("paid"), late: task.sleep("2d") });
   * ```
   */
  waitAny<Waits extends Record<string, Promise<unknown>>>(waits: Waits): Promise<Arrival<Waits>>;

  /**
   * Ends the handler, and lets the task start over with another input, without its saved results and with a new
   * idempotency key. The session keeps its signals, and the number of the attempt stays the same.
   */
  renew(input: unknown): Promise<never>;
}
