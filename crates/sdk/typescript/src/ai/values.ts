/**
 * Results of models and tools as JSON, from which they come back as they were. Plain values stay as they are, so that
 * people can read them. Any other becomes `{"$type": …, "value": …}`.
 */

import { Blob, File as WebFile } from "node:buffer";
import { types } from "node:util";
import { DefaultGeneratedFile } from "ai";
import { File } from "../files.js";
import type { Value } from "../json.js";

const base64 = (bytes: Uint8Array) => Buffer.from(bytes.buffer, bytes.byteOffset, bytes.byteLength).toString("base64");
const bytes = (text: string) => new Uint8Array(Buffer.from(text, "base64"));

/** Recognizes a kind of value, takes it apart, and puts it together. The pieces may be of other kinds. */
type Kind = [is: (value: Value) => boolean, split: (value: Value) => unknown, join: (pieces: Value) => unknown];

const KINDS: Record<string, Kind> = {
  undefined: [(value) => value === undefined, () => null, () => undefined],
  number: [(value) => typeof value === "number", String, Number],
  bigint: [(value) => typeof value === "bigint", String, BigInt],
  // A chunk of a stream may end within a character.
  string: [(value) => typeof value === "string", JSON.stringify, JSON.parse],
  Date: [types.isDate, (date) => date.toJSON(), (text) => new Date(text ?? Number.NaN)],
  URL: [(value) => value instanceof URL, String, (text) => new URL(text)],
  Buffer: [Buffer.isBuffer, base64, (text) => Buffer.from(text, "base64")],
  Uint8Array: [types.isUint8Array, base64, bytes],
  ArrayBuffer: [types.isArrayBuffer, (buffer) => base64(new Uint8Array(buffer)), (text) => bytes(text).buffer],
  TypedArray: [
    types.isTypedArray,
    (array) => [array[Symbol.toStringTag], base64(array)],
    ([name, text]) =>
      new (Reflect.get(globalThis, /^(Big)?(Int|Uint|Float)\w+Array$/.exec(name)?.[0] ?? ""))(bytes(text).buffer),
  ],
  Map: [types.isMap, (map) => [...map], (entries) => new Map(entries)],
  Set: [types.isSet, (set) => [...set], (items) => new Set(items)],
  RegExp: [types.isRegExp, ({ source, flags }) => [source, flags], ([source, flags]) => new RegExp(source, flags)],
  Error: [
    (value) => value instanceof Error,
    (error) => ({ ...error, name: error.name, message: error.message }),
    (properties) => Object.assign(new Error(), properties),
  ],
  File: [(value) => value instanceof File, (file) => file.toJSON(), File.fromJSON],
  GeneratedFile: [
    (value) => value instanceof DefaultGeneratedFile,
    ({ base64: data, mediaType, providerMetadata }) => ({ data, mediaType, providerMetadata }),
    (settings) => new DefaultGeneratedFile(settings),
  ],
  Blob: [
    (value) => value instanceof Blob,
    async (blob) => {
      const { type, name, lastModified } = blob;
      return { type, name, lastModified, data: base64(new Uint8Array(await blob.arrayBuffer())) };
    },
    ({ data, name, ...rest }) =>
      name === undefined ? new Blob([bytes(data)], rest) : new WebFile([bytes(data)], name, rest),
  ],
  // One that would pass for any of these.
  object: [(value) => Object.hasOwn(value, "$type"), Object.entries, Object.fromEntries],
};
const NAMED_KINDS = Object.entries(KINDS);

/** Of other objects it keeps what `JSON.stringify` would, which is what a model is told. */
export async function pack(whole: unknown): Promise<unknown> {
  const reading: Promise<unknown>[] = [];
  const ancestors = new Set<unknown>();
  const visit = (value: Value): unknown => {
    if (isPlain(value)) return value;
    if (typeof value === "function" || typeof value === "symbol") return undefined;
    if (ancestors.has(value)) throw new TypeError("the result contains itself, so it cannot be saved");
    ancestors.add(value);
    const packed = convert(value);
    ancestors.delete(value);
    return packed;
  };
  const convert = (value: Value): unknown => {
    if (Array.isArray(value)) return Array.from(value, (item) => visit(item) ?? null);
    const [$type, kind] = NAMED_KINDS.find(([, [is]]) => is(value)) ?? [];
    if (kind) {
      const tagged = { $type, value: kind[1](value) };
      if (tagged.value instanceof Promise) reading.push(tagged.value.then((read) => (tagged.value = read)));
      else tagged.value = visit(tagged.value);
      return tagged;
    }
    const chosen = typeof value.toJSON === "function" ? value.toJSON() : value;
    if (chosen !== value) return visit(chosen);
    return Object.fromEntries(
      Object.entries(value).map(([key, item]) => [key, item === undefined ? item : visit(item)]),
    );
  };
  const packed = visit(whole);
  await Promise.all(reading);
  return packed;
}

export function unpack(value: Value): Value {
  if (typeof value !== "object" || value === null) return value;
  if (Array.isArray(value)) return value.map(unpack);
  if (Object.hasOwn(value, "$type")) return (KINDS[value.$type] as Kind)[2](unpack(value.value));
  return Object.fromEntries(Object.entries(value).map(([key, item]) => [key, unpack(item)]));
}

function isPlain(value: unknown): boolean {
  if (typeof value === "string") return value.isWellFormed();
  return value === null || typeof value === "boolean" || Number.isFinite(value);
}
