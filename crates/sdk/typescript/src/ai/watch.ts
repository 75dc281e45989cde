/** The AI SDK's options that watch a stream. It sees only what is saved, so they act here, on the vendor's stream. */

import { setTimeout as sleep } from "node:timers/promises";
import type { Chunk } from "./chunks.js";

export interface StreamOptions {
  liveEvents?: boolean;
  firstChunkMs?: number;
  chunkMs?: number;
  streamRetries?: number;
  onError?: (event: { error: unknown }) => unknown;
}

/** Fails if output is late, and aborts `request` then. As in the AI SDK, only content counts as output. */
export async function* timed(stream: ReadableStream<Chunk>, options: StreamOptions, request: AbortController) {
  let timer: NodeJS.Timeout | undefined;
  const expect = (label: string, ms?: number) => {
    clearTimeout(timer);
    if (ms == null) return;
    timer = setTimeout(
      () => request.abort(new DOMException(`${label} timeout of ${ms}ms exceeded`, "TimeoutError")),
      ms,
    );
  };
  expect("First chunk", options.firstChunkMs);
  try {
    // A model may ignore its signal.
    for await (const chunk of stream.pipeThrough(new TransformStream<Chunk, Chunk>(), { signal: request.signal })) {
      const isOutput = "delta" in chunk ? chunk.delta : ["file", "reasoning-file", "tool-call"].includes(chunk.type);
      if (isOutput) expect("Chunk", options.chunkMs);
      if (chunk.type === "finish") clearTimeout(timer);
      yield chunk;
    }
  } finally {
    clearTimeout(timer);
  }
}

/** Whether another attempt follows an error in the stream, after the AI SDK's pause. `onError` may ask for one more. */
export async function mayRetry(error: unknown, retries: number, options: StreamOptions, signal: AbortSignal) {
  const { liveEvents, streamRetries, onError } = options;
  // The AI SDK gets the errors of a live stream, and retries itself.
  if (liveEvents || streamRetries === undefined || retries > streamRetries) return false;
  const wish = await Promise.try(() => onError?.({ error })).catch(() => {});
  if (retries === streamRetries && Object(wish).retry !== true) return false;
  await sleep(2000 * 2 ** retries, undefined, { signal });
  return true;
}
