/** Takes the chunks of a streamed answer from the model to the handler. */

import { randomUUID } from "node:crypto";
import type { Chunk } from "./chunks.js";

/** Chunks that are no output yet, so that the call can still be repeated. */
const PREAMBLE = ["stream-start", "response-metadata", "ping", "raw"];

/**
 * Opens its stream when the answer is saved, so that the first run gets what a replay gets, also of a failure. A live
 * one passes chunks on as they arrive, but a call of a tool and what follows it only when the answer is saved.
 */
export class Relay {
  chunks: Chunk[] = [];
  isOpen = false;
  readonly #isLive: boolean;
  readonly #open: () => void;
  #controller?: ReadableStreamDefaultController<Chunk>;
  #sent = 0;
  #errorChunk?: Chunk;

  constructor(isLive: boolean, opened: (stream: ReadableStream<Chunk>) => void) {
    this.#isLive = isLive;
    const stream = new ReadableStream<Chunk>({
      start: (controller) => {
        this.#controller = controller;
      },
      cancel: () => {
        this.#controller = undefined;
      },
    });
    this.#open = () => {
      this.isOpen = true;
      opened(stream);
    };
  }

  /** Reads one attempt. Throws if it fails before any output, and otherwise returns its failure, if any. */
  async read(stream: AsyncIterable<Chunk>, output: (text: string) => void): Promise<{ error: unknown } | undefined> {
    if (this.#isLive) this.#open();
    // The AI SDK would make up another id and time in each replay.
    this.chunks = [{ type: "response-metadata", id: randomUUID(), timestamp: new Date() }];
    this.#errorChunk = undefined;
    let [isHeld, hasOutput] = [false, false];
    try {
      for await (const chunk of stream) {
        if (chunk.type === "error") {
          this.#errorChunk = chunk;
          throw chunk.error;
        }
        if (chunk.type === "stream-start" && !hasOutput) this.chunks.unshift(chunk);
        else this.chunks.push(chunk);
        if (chunk.type === "text-delta") output(chunk.delta);
        isHeld ||= chunk.type === "finish" || (chunk.type === "tool-call" && !chunk.providerExecuted);
        if (isHeld || PREAMBLE.includes(chunk.type)) continue;
        hasOutput = true;
        if (this.#isLive) this.#send();
      }
    } catch (error) {
      // The session's stream may have text even if the handler has none, and another attempt would add to it.
      if (!hasOutput) throw error;
      return { error };
    }
    return undefined;
  }

  /** Whether the vendor has reported the last failure in its stream. */
  get hasErrorChunk(): boolean {
    return this.#errorChunk !== undefined;
  }

  finish(saved: Chunk[]): void {
    if (!this.isOpen) this.chunks = saved;
    this.#open();
    this.#send();
    this.#controller?.close();
  }

  fail(error: unknown): void {
    if (!this.#errorChunk) {
      this.#controller?.error(error);
      return;
    }
    this.#controller?.enqueue({ type: "error", error });
    this.#controller?.close();
  }

  #send(): void {
    while (this.#sent < this.chunks.length) {
      const chunk = this.chunks[this.#sent++] as Chunk;
      this.#controller?.enqueue(chunk);
    }
  }
}
