/**
 * The sending side of a stream. Messages of one turn of the event loop travel as one, since gRPC's library takes a
 * system call and a turn for each.
 */

import type { Writable } from "node:stream";

/** With what surrounds each message, a batch stays below 1 MiB. */
const BATCH_BYTES_MAX = 512 << 10;

/** Makes one encoded message of several, in pieces. */
export type Batcher = (messages: Buffer[]) => Uint8Array[];

export class Outbox {
  readonly #stream: Writable;
  #queue: Buffer[] = [];
  #bytes = 0;
  /** Set once the node has said that it takes batches. */
  batcher?: Batcher;

  constructor(stream: Writable) {
    this.#stream = stream;
  }

  /** A message that `isAlone` must not be in a batch. */
  send(message: Buffer, isAlone = false): void {
    if (this.#bytes + message.length > BATCH_BYTES_MAX || isAlone) this.#flush();
    if (!this.batcher || isAlone || message.length > BATCH_BYTES_MAX) {
      this.#stream.write(message);
      return;
    }
    this.#bytes += message.length + 4;
    if (this.#queue.push(message) === 1) setImmediate(() => this.#flush());
  }

  #flush(): void {
    if (!this.batcher || this.#queue.length === 0) return;
    if (this.#stream.writable) this.#stream.write(Buffer.concat(this.batcher(this.#queue)));
    [this.#queue, this.#bytes] = [[], 0];
  }
}

/** Encodes a field with a number below 16, whose value is a message that is already encoded, in pieces. */
export function asField(number: number, pieces: Uint8Array[]): Uint8Array[] {
  const head = [(number << 3) | 2];
  let rest = pieces.reduce((sum, { length }) => sum + length, 0);
  for (; rest > 0x7f; rest >>>= 7) head.push((rest & 0x7f) | 0x80);
  return [Uint8Array.of(...head, rest), ...pieces];
}
