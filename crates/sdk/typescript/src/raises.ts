/** What is saved with the failure of a part, so that a later run gets the same error. */

import { attempt, decisive, restore, TaskFailed } from "./failure.js";
import type { TaskFailure } from "./generated/messages.js";
import { parse, stringifyWithin } from "./json.js";
import type { ErrorClass } from "./task.js";

/** The cluster takes 64 KiB. The rest is for the name of the class and what surrounds the values. */
const BYTES_MAX = 63 << 10;
const MESSAGE_LENGTH_MAX = 8 << 10;

/** The content of `failure_json`. */
interface Data {
  /** Of a `TaskFailed`. */
  data?: unknown;
  class?: string;
  /** Keys and values. Libraries mark their errors with registered symbols, for which the third item is true. */
  properties?: [string, unknown, boolean][];
}

export function isAnyOf(error: unknown, classes: readonly ErrorClass[] = []): boolean {
  return attempt(() => classes.some((known) => error instanceof known), false);
}

/** The `failure_json` of an error; empty if there is nothing to save. Never throws. */
export function failureData(error: unknown, classes: readonly ErrorClass[] = []): string {
  const data = attempt((): Data | undefined => {
    if (!(error instanceof TaskFailed) && isAnyOf(error, classes)) return describe(error as Error, classes);
    const { data } = decisive(error) ?? {};
    return data === undefined ? undefined : { data };
  }, undefined);
  return (data && stringifyWithin(data, 64 << 10)) ?? "";
}

function describe(error: Error, classes: readonly ErrorClass[]): Data {
  const nearest = classes
    .filter((known) => error instanceof known)
    .reduce((found, known) => (known.prototype instanceof found ? known : found));
  const message = Buffer.from(String(error.message).slice(0, MESSAGE_LENGTH_MAX)).toString();
  const properties: Data["properties"] = [];
  let room = BYTES_MAX;
  for (const own of new Set(["name", "message", ...Reflect.ownKeys(error)])) {
    const key = typeof own === "string" ? own : Symbol.keyFor(own);
    const value: unknown = own === "message" ? message : Reflect.get(error, own);
    if (key === undefined || own === "stack" || value === undefined) continue;
    const property: [string, unknown, boolean] = [key, value, key !== own];
    const text = stringifyWithin(property, room);
    if (text === undefined) continue;
    room -= Buffer.byteLength(text) + 1;
    properties.push(property);
  }
  return { class: nearest.name, properties };
}

/** The error that a handler gets for the failure of a part. `thrown` is given if that has just happened. */
export function raised(
  failure: TaskFailure,
  json: string,
  classes: readonly ErrorClass[] = [],
  thrown?: unknown,
): unknown {
  const { data, class: name, properties = [] }: Data = parse(json || "{}");
  const known = classes.find((known) => known.name === name);
  if (!known) return restore(failure, thrown, data);
  if (thrown !== undefined) return thrown;
  const error: Error = Object.setPrototypeOf(new Error(), known.prototype);
  for (const [key, value, isSymbol] of properties) {
    const enumerable = !["name", "message", "cause"].includes(key);
    Object.defineProperty(error, isSymbol ? Symbol.for(key) : key, {
      value,
      enumerable,
      writable: true,
      configurable: true,
    });
  }
  return error;
}
