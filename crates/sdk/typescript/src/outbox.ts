/**
 * The sending side of a stream. Messages of one turn of the event loop travel as one, since gRPC's library takes a
 * system call and a turn for each.
 */

import type { Writable } from "node:stream";

/** With what surrounds each message, a batch stays below 1 MiB. */
const BATCH_BYTES_MAX = 512 << 10;

/** The numbers of the fields, below 16, in which a batch has its messages: a repeated one, and any around that. */
export interface Layout {
  readonly repeated: number;
  readonly outer?: number;
}

export class Outbox {
  readonly #stream: Writable;
  #queue: Buffer[] = [];
  #bytes = 0;
  /** Set once the node has said that it takes batches. */
  layout?: Layout;

  constructor(stream: Writable) {
    this.#stream = stream;
  }

  /** A message that `isAlone` must not be in a batch. */
  send(message: Buffer, isAlone = false): void {
    if (this.#bytes + message.length > BATCH_BYTES_MAX || isAlone) this.#flush();
    if (!this.layout || isAlone || message.length > BATCH_BYTES_MAX) {
      this.#stream.write(message);
      return;
    }
    this.#bytes += headLength(message.length) + message.length;
    if (this.#queue.push(message) === 1) setImmediate(() => this.#flush());
  }

  #flush(): void {
    if (!this.layout || this.#queue.length === 0) return;
    if (this.#stream.writable) this.#stream.write(this.#batch(this.layout));
    [this.#queue, this.#bytes] = [[], 0];
  }

  #batch({ repeated, outer }: Layout): Buffer {
    const batch = Buffer.allocUnsafe((outer ? headLength(this.#bytes) : 0) + this.#bytes);
    let at = outer ? writeHead(batch, 0, outer, this.#bytes) : 0;
    for (const message of this.#queue) {
      at = writeHead(batch, at, repeated, message.length);
      batch.set(message, at);
      at += message.length;
    }
    return batch;
  }
}

/** Writes the number and the length of a field whose value is a message, and returns where that begins. */
function writeHead(batch: Buffer, start: number, number: number, length: number): number {
  let at = batch.writeUInt8((number << 3) | 2, start);
  let rest = length;
  for (; rest > 0x7f; rest >>>= 7) at = batch.writeUInt8((rest & 0x7f) | 0x80, at);
  return batch.writeUInt8(rest, at);
}

/** A byte for the number, and one for each seven bits of the length. */
function headLength(length: number): number {
  return 1 + Math.ceil((32 - Math.clz32(length | 1)) / 7);
}
