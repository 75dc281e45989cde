/** What a handler gets. */

import type { Saved } from "./json.js";

/** What it returns is the step's output, as JSON. */
export type Handler = (task: Task) => unknown;

/** The `resources` of a step. What it does not declare is missing. */
export interface Resources {
  readonly memoryBytes?: number;
  /** Processors, such as 0.5. */
  readonly cpus?: number;
}

/** A task to run. */
export interface Task {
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
  /** Input from the workflow. Integers beyond `Number.MAX_SAFE_INTEGER` are `bigint`s. */
  // biome-ignore lint/suspicious/noExplicitAny: its type depends on the workflow
  readonly input: any;
  /** Pass this to the systems that you change. It stays the same however often this attempt is assigned. */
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

  /** Reports progress as text for people, of at most 1 KiB. It may start with a percentage: `40% indexing`. */
  progress(text: string): void;

  /**
   * Appends text to the task's output, which those who follow the session's stream see at once.
   *
   * It is not stored, and is no part of the result. This never waits: beyond 255 KiB that could not be sent yet, the
   * line `[output dropped]` replaces further text. Outside of parts, it is written again whenever the handler starts
   * over.
   */
  output(text: string): void;

  /**
   * Runs a part of the task whose result is needed only once, and returns what `work` returns, as JSON.
   *
   * The result is saved in the cluster. If the task is handed out again, because its worker was lost, an attempt has
   * failed, or after a wait, the handler starts from the beginning, and `run` returns the saved results without calling
   * the functions. So what happens between two parts must depend on nothing but the input and their results.
   *
   * Results arrive in the same order in every run. Calls may share a name, unless their order depends on a timer or on
   * I/O outside of parts. A result may have 64 MiB, and counts towards the size of the session. An error counts as the
   * result if the handler goes on after it; every error arrives as a `TaskFailed`. A part can run other parts, but
   * cannot wait with `sleep` or `signal`.
   *
   * A function may be called again if the worker is lost before its result is saved: give what it changes elsewhere a
   * key that stays the same, such as `${task.session}/${task.step}/charge`.
   */
  run<T>(name: string, work: () => T | Promise<T>): Promise<Saved<T>>;

  /**
   * Waits without occupying this worker: the handler ends here, without its `finally` blocks, and the task is handed
   * out again when the time is over, to any worker. Handlers can wait for one thing at a time, and do nothing else
   * meanwhile. A time of zero or less is over at once.
   */
  sleep(ms: number): Promise<void>;

  /**
   * Waits for a signal to the session, and returns its payload. Like `sleep`, this does not occupy the worker. Returns
   * `undefined` if there is none within `timeout` milliseconds.
   */
  // biome-ignore lint/suspicious/noExplicitAny: its type depends on the sender
  signal(name: string, timeout?: number): Promise<any>;

  /**
   * Ends the handler, and lets the task start over with another input, without its saved results and with a new
   * idempotency key. The session keeps its signals, and the number of the attempt stays the same.
   */
  renew(input: unknown): Promise<never>;
}
