/** The stream that the starts and waits of a busy client share. It costs both sides less than a call for each. */

import { type ClientDuplexStream, type Client as Connection, type Metadata, status } from "@grpc/grpc-js";
import { asCallError, type Connector, header, method, type Request } from "./connection.js";
import type { StartSessionResponse, StartSessionsResponse } from "./generated/messages.js";
import { type Layout, Outbox } from "./outbox.js";

const STARTS = method("StartSessions");
/** `StartSessionsRequest.batch`. */
const BATCH: Layout = { repeated: 6 };
/** A node takes no more unanswered requests on a stream. */
const PENDING_MAX = 1_024;
/** A larger input would hold up the starts of other callers. */
const INPUT_LENGTH_MAX = 256 << 10;
/** The first request in each such period is a call of its own, so a client that is not busy opens no stream. */
const PERIOD_MS = 1_000;
/** An open stream keeps the process running, and counts among the waiting requests of its tenant. */
const IDLE_MS = 100;

/** No response means that the request was not taken, and needs a call of its own. */
type Pending = { resolve(response?: StartSessionResponse): void; reject(error: unknown): void };

interface Open {
  readonly stream: ClientDuplexStream<Buffer, StartSessionsResponse>;
  readonly outbox: Outbox;
  readonly idle: NodeJS.Timeout;
}

export class Starts {
  readonly #connection: Connection;
  readonly #connector: Connector;
  readonly #pending = new Map<number, Pending>();
  #open?: Open;
  #tag = 0;
  #periodEnd = 0;

  constructor(connection: Connection, connector: Connector) {
    this.#connection = connection;
    this.#connector = connector;
  }

  /** Sends a start or a wait at most once. Returns nothing if it needs a call of its own. */
  async send(request: Request<"StartSessions">, signal?: AbortSignal): Promise<StartSessionResponse | undefined> {
    signal?.throwIfAborted();
    if (Date.now() >= this.#periodEnd) {
      this.#periodEnd = Date.now() + PERIOD_MS;
      return undefined;
    }
    // A node that takes batches also takes waits.
    const fits = request.wait
      ? this.#open?.outbox.layout
      : (request.start?.input_json?.length ?? 0) <= INPUT_LENGTH_MAX;
    if (!fits || this.#pending.size >= PENDING_MAX) return undefined;
    const tag = ++this.#tag;
    const encoded = STARTS.requestSerialize({ ...request, tag });
    this.#open ??= this.#connect();
    const { outbox } = this.#open;
    outbox.send(encoded);
    let abandon = () => {};
    try {
      return await new Promise((resolve, reject) => {
        this.#pending.set(tag, { resolve, reject });
        // It stays pending until the node has answered.
        abandon = () => {
          outbox.send(STARTS.requestSerialize({ tag, abandon: true }));
          reject(signal?.reason);
        };
        signal?.addEventListener("abort", abandon);
      });
    } finally {
      signal?.removeEventListener("abort", abandon);
    }
  }

  /** Ends the stream. What is unanswered fails with the error. */
  close(error: unknown): void {
    clearTimeout(this.#open?.idle);
    this.#open?.stream.cancel();
    this.#open = undefined;
    for (const { reject } of this.#pending.values()) reject(error);
    this.#pending.clear();
  }

  #connect(): Open {
    const encoded = (bytes: Buffer) => bytes;
    const stream = this.#connection.makeBidiStreamRequest(
      STARTS.path,
      encoded,
      STARTS.responseDeserialize,
      this.#connector.metadata,
    );
    const outbox = new Outbox(stream);
    const idle = setTimeout(() => {
      if (this.#pending.size > 0) return;
      this.#open = undefined;
      stream.end();
    }, IDLE_MS);
    const lose = (error: Error) => this.#open?.stream === stream && this.close(error);
    stream.on("metadata", (metadata: Metadata) => {
      if (header(metadata, "orchestra-batches")) outbox.layout = BATCH;
    });
    stream.on("data", (received: StartSessionsResponse) => {
      for (const response of received.batch.length > 0 ? received.batch : [received]) this.#answer(response);
      if (this.#pending.size === 0 && this.#open?.stream === stream) idle.refresh();
    });
    stream.on("error", lose);
    stream.on("status", ({ code }) => {
      // Its last responses may not have been read yet.
      if (code === status.OK)
        stream.on("end", () => lose(asCallError(status.UNAVAILABLE, "", "the node has stopped", 0)));
    });
    return { stream, outbox, idle };
  }

  #answer({ tag, started, error }: StartSessionsResponse): void {
    const pending = this.#pending.get(tag);
    this.#pending.delete(tag);
    // A router has done nothing then, and only a call learns where to go instead.
    if (!error || error.code === "wrong_region") pending?.resolve(started);
    else pending?.reject(asCallError(error.status, error.code, error.message, error.retry_after_ms));
  }
}
