/**
 * Messages as plain objects. Names are in camel case, `input_json` is the value `input`, `ttl_ms` is the duration
 * `ttl`, `cost_microusd` is `costUsd`, and a map is an object.
 */

import { type Draft, FIELDS } from "./connection.js";
import { type Duration, milliseconds } from "./duration.js";
import { parse, SMALL_BYTES_MAX, stringify, type Value } from "./json.js";

type Camel<Text> = Text extends `${infer Head}_${infer Tail}` ? `${Head}${Capitalize<Camel<Tail>>}` : Text & string;

type Name<Field> = Field extends `${infer Base}_${"json" | "ms"}`
  ? Camel<Base>
  : Camel<Field extends `${infer Base}_microusd` ? `${Base}_usd` : Field>;

/** What the SDK takes for a message. Every field may be missing. */
export type Given<T> = T extends { key: string; value: infer Item }[]
  ? Record<string, Item>
  : T extends (infer Item)[]
    ? readonly Given<Item>[]
    : T extends object
      ? {
          [F in keyof T as Name<F>]?: F extends `${string}_json`
            ? unknown
            : F extends `${string}_ms`
              ? Duration
              : Given<T[F]>;
        }
      : Exclude<T, null>;

/** What the SDK returns for a message. Its durations are in milliseconds. */
export type Received<T> = T extends { key: string; value: infer Item }[]
  ? Record<string, Item>
  : T extends (infer Item)[]
    ? Received<Item>[]
    : T extends object
      ? { [F in keyof T as Name<F>]: F extends `${string}_json` ? Value : Received<T[F]> }
      : Exclude<T, null>;

type Fields = Record<string, Value>;

function plainName(field: string): string {
  const base = field.replace(/_(json|ms)$/, "").replace(/_microusd$/, "_usd");
  return base.replaceAll(/_(.)/g, (_, letter: string) => letter.toUpperCase());
}

function fieldsOf(message: string) {
  return (FIELDS.get(message.split(".").at(-1) as string) ?? []).map((field) => ({
    ...field,
    plain: plainName(field.name),
    isMap: field.typeName.endsWith("Entry"),
    isList: field.label === "LABEL_REPEATED",
  }));
}

/** Throws for a field that the message does not have: a misspelled limit must not pass for none. */
export function toMessage<T>(message: string, given: Given<T>): Draft<T> {
  if (typeof given !== "object") throw new TypeError(`${message}: expected an object, got ${JSON.stringify(given)}`);
  const fields = fieldsOf(message);
  const converted: Fields = {};
  for (const [key, value] of Object.entries(given as Fields)) {
    const field = fields.find(({ plain }) => plain === key);
    if (!field) throw new TypeError(`${key}: expected one of ${fields.map(({ plain }) => plain).join(", ")}`);
    const { name, type, typeName, isMap, isList } = field;
    const one = (item: Value): unknown => {
      if (typeName) return toMessage(typeName, item);
      if (name.endsWith("_json")) return shortJson(item, key);
      if (name.endsWith("_ms")) return amount(key, milliseconds(item, key), 1, type);
      return type.includes("UINT") ? amount(key, item, name.endsWith("_microusd") ? 1e6 : 1, type) : item;
    };
    if (value === undefined || (value === null && !name.endsWith("_json"))) continue;
    converted[name] = isMap ? toEntries(value) : isList ? [...value].map(one) : one(value);
  }
  return converted as Draft<T>;
}

export function fromMessage<T extends object>(message: string, received: T): Received<T> {
  const converted: Fields = {};
  for (const { name, plain, typeName, isMap, isList } of fieldsOf(message)) {
    const value = (received as Fields)[name];
    const one = (item: Value): unknown => {
      if (typeName) return fromMessage(typeName, item);
      if (name.endsWith("_json")) return parse(item || "null");
      return name.endsWith("_microusd") ? item / 1e6 : item;
    };
    if (value === undefined || value === null) continue;
    if (isMap) converted[plain] = Object.fromEntries(value.map(({ key, value }: Fields) => [key, value]));
    else converted[plain] = isList ? value.map(one) : one(value);
  }
  return converted as Received<T>;
}

/** Loaded from a descriptor set, protobufjs treats a map as a list of entries and rejects an object. */
export function toEntries(map: Record<string, string>): { key: string; value: string }[] {
  return Object.entries(map).flatMap(([key, value]) => (value === undefined || value === null ? [] : { key, value }));
}

/** No node takes a long value in these messages. */
function shortJson(value: unknown, name: string): string {
  const text = stringify(value, name);
  if (typeof text === "string") return text;
  text.catch(() => {});
  throw new RangeError(`${name}: expected far less than ${SMALL_BYTES_MAX} bytes of JSON`);
}

/** A whole number of units. A tiny amount does not become 0, which would mean no limit. */
function amount(name: string, value: number, units: number, type: string): number {
  const max = type.endsWith("32") ? 2 ** 32 - 1 : Number.MAX_SAFE_INTEGER;
  if (value >= 0 && value * units <= max) return value > 0 ? Math.max(1, Math.round(value * units)) : 0;
  throw new RangeError(`${name}: expected a number from 0 to ${max / units}, got ${value}`);
}
