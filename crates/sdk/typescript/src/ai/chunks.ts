/**
 * The stored form of a streamed answer. A handler may act on each delta, as a guardrail does that checks every 300
 * characters, so a replay needs the same ones.
 */

import { isDeepStrictEqual } from "node:util";
import type { wrapLanguageModel } from "ai";

type Streamed = Awaited<ReturnType<ReturnType<typeof wrapLanguageModel>["doStream"]>>;
export type Chunk = Streamed["stream"] extends ReadableStream<infer Item> ? Item : never;

/** Consecutive chunks that differ only in their `delta`. */
type Deltas = Omit<Extract<Chunk, { delta: string }>, "delta"> & { deltas: string[] };
/** Release 0.4 has saved plain chunks, with each text in one. */
export type SavedChunk = Chunk | Deltas;

/** Lists consecutive deltas in one chunk, since chunks of their own take many times the space of their text. */
export function merged(chunks: Chunk[]): SavedChunk[] {
  const all: SavedChunk[] = [];
  let last: { rest: object; deltas: string[] } | undefined;
  for (const chunk of chunks) {
    if (chunk.type === "ping") continue;
    if (!("delta" in chunk)) {
      all.push(chunk);
      last = undefined;
      continue;
    }
    const { delta, ...rest } = chunk;
    if (!last || !isDeepStrictEqual(last.rest, rest)) {
      last = { rest, deltas: [] };
      all.push({ ...rest, deltas: last.deltas });
    }
    last.deltas.push(delta);
  }
  return all;
}

export function separated(saved: SavedChunk[]): Chunk[] {
  return saved.flatMap((chunk): Chunk | Chunk[] => {
    if (!("deltas" in chunk)) return chunk;
    const { deltas, ...rest } = chunk;
    return deltas.map((delta) => ({ ...rest, delta }));
  });
}
