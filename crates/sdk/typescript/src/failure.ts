/** Outputs and failures of tasks, as the cluster takes them. */

import { inspect, types } from "node:util";
import type { TaskFailure as Failure } from "./generated/messages.js";
import { stringify, VALUE_BYTES_MAX, type Value } from "./json.js";

/** The cluster keeps no more of a failure. */
const CODE_BYTES_MAX = 128;
const MESSAGE_BYTES_MAX = 4096;
/** A long message leaves this much room for its causes and its stack. */
const DETAILS_BYTES_MIN = 2048;
const CAUSES_MAX = 8;
const FRAMES_MAX = 10;
/** Ends the search through errors whose getters make up a new cause each time. */
const ERRORS_MAX = 100_000;
/** In the message of a failure, what follows the message of the error itself. */
const DETAILS = /\n(?:Caused by: |Stack:\n)/;

/**
 * Throw this in a handler to fail the attempt with a code of your own.
 *
 * The step's `retry` decides about the next attempt, unless the failure is `permanent`. By default it is permanent if
 * its `cause` is.
 */
export class TaskFailed extends Error {
  override readonly name = "TaskFailed";
  readonly code: string;
  readonly permanent: boolean;
  /** JSON of up to 64 KiB that is saved with the failure of a part. For a child: its `session`, `status` and `code`. */
  declare readonly data?: Value;

  constructor(message: string, options: { code?: string; permanent?: boolean; cause?: unknown; data?: unknown } = {}) {
    super(message, { cause: options.cause });
    if (options.data !== undefined) this.data = options.data;
    this.code = options.code ?? "failed";
    this.permanent = options.permanent ?? decisive(options.cause)?.permanent ?? false;
  }
}

/** The causes and the stack of errors that stand for the failure of a part. */
const recordedDetails = new WeakMap<object, string>();

/** The JSON text of an output; for a large one, a promise. Nothing becomes `null`. */
export function encode(output: unknown, what = "the output"): string | Promise<string> {
  const malformed = (error: unknown): never => {
    const isRefusal = error instanceof TypeError && error.message.startsWith(what);
    const message = isRefusal ? error.message : `${what} is not JSON: ${describe(error)}`;
    throw new TaskFailed(message, { code: "malformed_output", permanent: true });
  };
  const checked = (text: string): string => {
    if (Buffer.byteLength(text) <= VALUE_BYTES_MAX) return text;
    const message = `${what} exceeds the limit of ${VALUE_BYTES_MAX} bytes as JSON`;
    throw new TaskFailed(message, { code: "output_too_large", permanent: true });
  };
  let text: string | Promise<string>;
  try {
    text = stringify(output, what);
  } catch (error) {
    return malformed(error);
  }
  return typeof text === "string" ? checked(text) : text.then(checked, malformed);
}

/** What the cluster is told about something thrown, with its causes and its stack. Never throws. */
export function failure(error: unknown, defaultCode = "exception"): Failure {
  const failed = decisive(error);
  const details = attempt(() => detail(error), "");
  const room = MESSAGE_BYTES_MAX - Math.min(Buffer.byteLength(details), DETAILS_BYTES_MIN);
  return {
    code: attempt(() => cut(failed?.code ?? defaultCode, CODE_BYTES_MAX), defaultCode) || "worker_failed",
    message: cut(cut(describe(error), room) + details, MESSAGE_BYTES_MAX),
    permanent: Boolean(failed?.permanent),
  };
}

/** The error that a handler gets for the failure of a part: the same whether that has just happened or was saved. */
export function restore({ code, message, permanent }: Failure, cause?: unknown, data?: unknown): TaskFailed {
  const end = DETAILS.exec(message)?.index ?? message.length;
  const own = message.slice(0, end);
  const isSame = () =>
    cause instanceof TaskFailed && cause.message === own && cause.code === code && (cause.data ?? data) === undefined;
  if (attempt(isSame, false)) return cause as TaskFailed;
  const error = new TaskFailed(own, { code, permanent, cause, data });
  recordedDetails.set(error, message.slice(end));
  return error;
}

/** A failure to be saved: the results of a task share one limit, and the handler has dealt with it. */
export function withoutStack(failed: Failure): Failure {
  return { ...failed, message: failed.message.split("\nStack:\n")[0] as string };
}

/** The `TaskFailed` that gives an error its code: the first permanent one in its causes and groups, or else the first. */
export function decisive(error: unknown): TaskFailed | undefined {
  const found = related(error, (one) => !isTaskFailed(one)).filter(isTaskFailed);
  return found.find((one) => one.permanent) ?? found[0];
}

function isTaskFailed(error: unknown): error is TaskFailed {
  return attempt(() => error instanceof TaskFailed, false);
}

/** An error and those within it, each once, the nearest first. `opens` says which to look into. */
function related(error: unknown, opens: (error: unknown) => boolean): unknown[] {
  const found = new Set([error]);
  for (const one of found) {
    if (found.size > ERRORS_MAX) break;
    if (!opens(one)) continue;
    for (const inner of attempt(() => within(one), [])) if (inner !== undefined && inner !== null) found.add(inner);
  }
  return [...found];
}

/** The cause of an error, the members of an `AggregateError`, and both errors of a `SuppressedError`. */
function within(error: unknown): unknown[] {
  const { cause, errors, name, error: last, suppressed } = Object(error) as Record<string, unknown>;
  return [cause, ...(Array.isArray(errors) ? errors : []), ...(name === "SuppressedError" ? [last, suppressed] : [])];
}

/** The causes of an error, and their stacks. Empty for a failure that is intended. */
function detail(error: unknown): string {
  const recorded = (one: unknown) => recordedDetails.get(one as object);
  const known = recorded(error);
  if (known !== undefined) return known;
  const all = related(error, (one) => recorded(one) === undefined);
  const causes = all.slice(1, 1 + CAUSES_MAX);
  const share = Math.floor((DETAILS_BYTES_MIN * 0.75) / Math.max(1, causes.length));
  const lines = causes.map((one) => `\nCaused by: ${cut(withCode(one) + (recorded(one) ?? ""), share)}`);
  if (all.length > 1 + CAUSES_MAX) lines.push(`\nCaused by: ${all.length - 1 - CAUSES_MAX} more errors`);
  const status = all.map((one) => attempt(() => statusLine(Object(one)), undefined)).find(Boolean);
  if (status) lines.push(`\nCaused by: ${status}`);
  const stacks = [error, ...causes]
    .filter((one) => !isTaskFailed(one))
    .flatMap((one) => attempt(() => frames(one), []));
  const stack = [...new Set(stacks)];
  return lines.join("") + (stack.length ? `\nStack:\n${stack.join("\n")}` : "");
}

/** The calls that led to an error, but for those within Node.js. */
function frames(error: unknown): string[] {
  const lines = String((error as Error).stack).split("\n");
  return lines.filter((line) => /^\s+at /.test(line) && !/[ (]node:/.test(line)).slice(0, FRAMES_MAX);
}

/** Errors of the system and of libraries often tell what happened by their code alone. */
function withCode(error: unknown): string {
  const text = describe(error);
  const code = attempt(() => (error as { code?: unknown }).code, undefined);
  return typeof code === "string" && !text.includes(code) ? `${text} (${code})` : text;
}

/** What was thrown, for a log. Nothing for a `TaskFailed` that says all by itself. */
export function explain(error: unknown): string | undefined {
  if (isTaskFailed(error) && attempt(() => detail(error), "") === "") return undefined;
  return failure(error).message;
}

/** What was thrown, as text. Never throws. */
export function describe(error: unknown): string {
  return attempt(() => {
    if (error instanceof TaskFailed) return String(error.message);
    if (error instanceof Error || types.isNativeError(error)) return `${error.name}: ${error.message}`;
    return typeof error === "string" ? error : inspect(error);
  }, "an error that cannot be printed");
}

/** Anything can be thrown, also an object whose every property throws in turn. */
export function attempt<T>(read: () => T, otherwise: T): T {
  try {
    return read();
  } catch {
    return otherwise;
  }
}

/** The beginning of a text, of at most `length` bytes, without half of a surrogate pair: no node takes that. */
export function cut(text: string, length: number): string {
  const bytes = Buffer.from(String(text));
  let end = Math.min(length, bytes.length);
  // Not in the middle of a character.
  while (((bytes[end] ?? 0) & 0xc0) === 0x80) end--;
  return bytes.toString("utf8", 0, end);
}

/** The clients of models have their class or their status in no message. Both tell a node that a history is refused. */
function statusLine(error: { status?: unknown; statusCode?: unknown }): string | undefined {
  const status = error.statusCode ?? error.status;
  return Number.isInteger(status) ? `${cut(String(error.constructor.name), 100)} with status ${status}` : undefined;
}
