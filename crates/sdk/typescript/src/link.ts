/**
 * The stream between a worker and a node. Long messages travel in pieces, which count as heartbeats: one message of
 * many megabytes would look like silence until it has arrived.
 */

import type { ClientDuplexStream, Client as Connection, Metadata } from "@grpc/grpc-js";
import { type Draft, method } from "./connection.js";
import type { FromWorker, Piece, ToWorker } from "./generated/messages.js";
import { VALUE_BYTES_MAX } from "./json.js";
import { type Layout, Outbox } from "./outbox.js";

const PIECE_BYTES_MAX = 1 << 20;
/** A value at its limit, and the smaller ones that are saved with it. */
const JOINED_BYTES_MAX = VALUE_BYTES_MAX + (2 << 20);
const WORK = method("Work");
/** `WorkerBatch.messages` in `FromWorker.batch`. */
const BATCH: Layout = { repeated: 1, outer: 11 };

export class Link {
  readonly #stream: ClientDuplexStream<Buffer, ToWorker>;
  readonly #messages: AsyncIterator<ToWorker>;
  readonly #outbox: Outbox;
  /** The long message that is arriving. */
  #joined?: Buffer;
  #received = 0;

  /** `drained` is called when the link is no longer congested. */
  constructor(connection: Connection, metadata: Metadata, drained: () => void) {
    const encoded = (bytes: Buffer) => bytes;
    this.#stream = connection.makeBidiStreamRequest(WORK.path, encoded, WORK.responseDeserialize, metadata);
    this.#stream.on("drain", drained);
    this.#messages = this.#stream[Symbol.asyncIterator]();
    this.#outbox = new Outbox(this.#stream);
  }

  useBatches(): void {
    this.#outbox.layout = BATCH;
  }

  /** Whether messages are waiting to be sent. */
  get isCongested(): boolean {
    return this.#stream.writableNeedDrain;
  }

  send(message: Draft<FromWorker>): void {
    const encoded = WORK.requestSerialize(message);
    const total = encoded.length;
    if (total <= PIECE_BYTES_MAX) {
      this.#outbox.send(encoded);
      return;
    }
    for (let at = 0; at < total; at += PIECE_BYTES_MAX) {
      const piece = { data: encoded.subarray(at, at + PIECE_BYTES_MAX), total };
      this.#outbox.send(WORK.requestSerialize({ piece }), true);
    }
  }

  /** The next whole message. Throws at the end of the stream. */
  async receive(): Promise<ToWorker> {
    for (;;) {
      const { done, value } = await this.#messages.next();
      if (done) throw new Error("the node closed the connection");
      const message = value.piece ? this.#join(value.piece) : value;
      if (message) return message;
    }
  }

  /** Hands on all further messages, until the node asks the worker to leave. */
  async listen(handle: (message: ToWorker) => void): Promise<void> {
    for (;;) {
      const received = await this.receive();
      for (const message of received.batch?.messages ?? [received]) {
        if (message.leave) return;
        handle(message);
      }
    }
  }

  cancel(): void {
    this.#stream.cancel();
  }

  #join({ data, total }: Piece): ToWorker | undefined {
    if (total > JOINED_BYTES_MAX || total !== (this.#joined?.length ?? total) || this.#received + data.length > total) {
      throw new Error(`the node sent a piece that does not fit into its message of ${total} bytes`);
    }
    const joined = this.#joined ?? Buffer.allocUnsafe(total);
    joined.set(data, this.#received);
    this.#received += data.length;
    this.#joined = joined;
    if (this.#received < total) return undefined;
    [this.#joined, this.#received] = [undefined, 0];
    return WORK.responseDeserialize(joined);
  }
}
