/** The nodes that a client asks. While one does not take a request, the next is asked. */

import { setMaxListeners } from "node:events";
import { setTimeout as sleep } from "node:timers/promises";
import { type Client as Connection, type Metadata, type ServiceError, status } from "@grpc/grpc-js";
import { type Connector, header, type MethodName, method, type Request, type Response, reach } from "./connection.js";
import { OrchestraError } from "./error.js";
import * as errors from "./generated/errors.js";
import type { StartSessionResponse } from "./generated/messages.js";
import { NearestKey } from "./nearest.js";
import { Starts } from "./starts.js";
import { Bearer } from "./tokens.js";

/** How long a request is repeated while no node takes it: longer than any election or takeover. */
const RETRY_TIMEOUT_MS = 20_000;
const PAUSE_MIN_MS = 50;
const PAUSE_MAX_MS = 1_000;
/** An open stream has lasted longer than any attempt to connect. */
const CONNECTED_AFTER_MS = 5_000;
const RETRYABLE = [status.UNAVAILABLE, status.RESOURCE_EXHAUSTED, status.DEADLINE_EXCEEDED];
/** A large value gets more time, as for a line of this many characters per millisecond. */
const UPLOAD_RATE_MIN = 256;

/** The fields of requests that decide how they are sent. */
type Fields = Request<"StartSession"> & { payload_json?: string; value_json?: string };

type List = "ListSessions" | "ListSchedules" | "ListNamespaces" | "ListRecords" | "ListWorkflows";

export interface CallOptions<Name extends MethodName> {
  signal?: AbortSignal;
  /** For a request that must not take effect twice. It is then repeated only if no node can have taken it. */
  isOnce?: boolean;
  /** Throws for a response that stands for an error. */
  check?: (response: Response<Name>) => void;
}

/** What the attempts to read a stream have in common. */
export interface Following<Name extends MethodName> {
  /** The request and the headers of the next attempt. */
  request(): [Request<Name>, Record<string, string>?];
  /** Whether nothing is left, after a node has closed the stream without an error. */
  isOver(): boolean | Promise<boolean>;
}

export class Nodes {
  readonly #urls: string[];
  readonly #connector: Connector;
  readonly #connections = new Map<string, Connection>();
  readonly #starts = new Map<Connection, Starts>();
  readonly #closed = new AbortController();
  #current = 0;
  /** The region that a router has last named as the nearest. */
  #nearest = "";
  /** What the response to the last start has suggested for the end of keys. */
  #keySuffix = "";

  constructor(urls: string[], connector: Connector) {
    this.#urls = urls;
    this.#connector = connector;
    // Every call listens to it while it lasts, and there may be any number of them.
    setMaxListeners(Number.POSITIVE_INFINITY, this.#closed.signal);
  }

  close(): void {
    this.#closed.abort(refusal("closed", "the client is closed"));
    for (const starts of this.#starts.values()) starts.close(this.#closed.signal.reason);
    for (const connection of this.#connections.values()) connection.close();
  }

  /** Repeats a start as `call` would, and follows routers to the nearest region. */
  async start(request: Request<"StartSession">, given?: string, abort?: AbortSignal): Promise<StartSessionResponse> {
    const key = given || new NearestKey(this.#nearest, this.#keySuffix);
    const signal = this.#signal(abort);
    const retry = new Retry(signal, request.wait_ms);
    const bearer = new Bearer(this.#connector.tokens);
    for (let isFirst = true; ; isFirst = false) {
      await bearer.prepare();
      signal.throwIfAborted();
      const [url, connection] = this.#connection();
      let isSent = false;
      let nearest = "";
      const learn = (metadata: Metadata) => {
        nearest ||= header(metadata, "orchestra-nearest");
        if (nearest) this.#nearest = nearest;
      };
      try {
        await reach(connection, url);
        isSent = true;
        request.idempotency_key = String(key);
        // Only the response to a call of its own says which region is the nearest.
        const shared = isFirst && (await this.#shared(connection).send({ start: request }, abort));
        const started = shared || (await this.#send(connection, "StartSession", request, signal, learn));
        this.#keySuffix = started.key_suffix;
        return started;
      } catch (error) {
        const code = header((error as Partial<ServiceError>).metadata, "orchestra-code");
        if (isSent && key instanceof NearestKey && key.redirect(code, nearest)) continue;
        if (bearer.renews(error)) continue;
        await retry.pause(error);
        this.#leave(url);
      }
    }
  }

  /** Waits for the end of a session, for at most `wait_ms`. */
  async wait(wait: Request<"WaitSession">, signal?: AbortSignal): Promise<StartSessionResponse> {
    this.#signal(signal);
    // Whatever has gone wrong on the stream, the call repeats or reports it.
    const shared = await this.#shared(this.#connection()[1])
      .send({ wait }, signal)
      .catch(() => undefined);
    return shared ?? this.call("WaitSession", wait, { signal });
  }

  #shared(connection: Connection): Starts {
    const starts = this.#starts.get(connection) ?? new Starts(connection, this.#connector);
    this.#starts.set(connection, starts);
    return starts;
  }

  /** The messages of a stream, from one node after the other. */
  async *follow<Name extends MethodName>(
    name: Name,
    following: Following<Name>,
    given?: AbortSignal,
  ): AsyncGenerator<Response<Name>> {
    const signal = this.#signal(given);
    const { path, requestSerialize, responseDeserialize } = method(name);
    let retry = new Retry(signal);
    const bearer = new Bearer(this.#connector.tokens, { isStream: true });
    for (;;) {
      await bearer.prepare();
      signal.throwIfAborted();
      const began = Date.now();
      const [url, connection] = this.#connection();
      let cancel = () => {};
      try {
        await reach(connection, url);
        signal.throwIfAborted();
        const [request, headers = {}] = following.request();
        const { metadata } = this.#connector;
        for (const [name, value] of Object.entries(headers)) metadata.set(name, value);
        const stream = connection.makeServerStreamRequest(
          ...([path, requestSerialize, responseDeserialize, request, metadata] as const),
        );
        cancel = () => stream.cancel();
        signal.addEventListener("abort", cancel);
        for await (const message of stream as AsyncIterable<Response<Name>>) {
          retry = new Retry(signal);
          bearer.noteAccepted();
          yield message;
        }
        if (await following.isOver()) return;
        // The node is stopping.
        this.#leave(url);
        await pause(PAUSE_MIN_MS, signal);
      } catch (error) {
        // It was open, however long ago the last message was.
        if (Date.now() - began > CONNECTED_AFTER_MS) retry = new Retry(signal);
        if (bearer.renews(error)) continue;
        await retry.pause(error);
        this.#leave(url);
      } finally {
        signal.removeEventListener("abort", cancel);
        cancel();
      }
    }
  }

  /** Aborted with the given signal, or when the client is closed. */
  #signal(given?: AbortSignal): AbortSignal {
    const signal = given ? AbortSignal.any([given, this.#closed.signal]) : this.#closed.signal;
    signal.throwIfAborted();
    return signal;
  }

  /** The node to ask, and a connection to it. */
  #connection(): [string, Connection] {
    const url = this.#urls[this.#current % this.#urls.length] as string;
    const connection = this.#connections.get(url) ?? this.#connector.open(url);
    this.#connections.set(url, connection);
    return [url, connection];
  }

  /** Asks another node from now on, unless another call has seen to that. */
  #leave(url: string): void {
    if (this.#urls[this.#current % this.#urls.length] === url) this.#current++;
  }

  /**
   * Calls a method, again and at other nodes if need be. Unless it `isOnce`, a repetition must have no further effect,
   * as with an idempotency key.
   */
  async call<Name extends MethodName>(
    name: Name,
    request: Request<Name>,
    options: CallOptions<Name> = {},
  ): Promise<Response<Name>> {
    const signal = this.#signal(options.signal);
    const retry = new Retry(signal, (request as Fields).wait_ms);
    const bearer = new Bearer(this.#connector.tokens);
    for (;;) {
      await bearer.prepare();
      signal.throwIfAborted();
      const [url, connection] = this.#connection();
      let isSent = false;
      try {
        await reach(connection, url);
        isSent = true;
        const response = await this.#send(connection, name, request, signal);
        options.check?.(response);
        return response;
      } catch (error) {
        // A call whose token is refused has had no effect.
        if (bearer.renews(error)) continue;
        await retry.pause(error, options.isOnce && isSent);
        this.#leave(url);
      }
    }
  }

  /** All pages of a list. */
  async *pages<Name extends List>(
    name: Name,
    request: Request<Name>,
    signal?: AbortSignal,
  ): AsyncGenerator<Response<Name>> {
    let cursor = "";
    do {
      const page = await this.call(name, { ...request, cursor }, { signal });
      yield page;
      cursor = page.next_cursor;
    } while (cursor);
  }

  /** Calls a method once. `received` gets the initial and the trailing metadata of the response. */
  async #send<Name extends MethodName>(
    connection: Connection,
    name: Name,
    request: Request<Name>,
    signal: AbortSignal,
    received?: (metadata: Metadata) => void,
  ): Promise<Response<Name>> {
    signal.throwIfAborted();
    const { path, requestSerialize, responseDeserialize } = method(name);
    let cancel = () => {};
    try {
      return await new Promise((resolve, reject) => {
        const { input_json, payload_json, value_json, wait_ms = 0 } = request as Fields;
        const upload = Math.floor((input_json ?? payload_json ?? value_json ?? "").length / UPLOAD_RATE_MIN);
        const options = { deadline: Date.now() + RETRY_TIMEOUT_MS + wait_ms + upload };
        const answered = (error: ServiceError | null, response?: Response<Name>) =>
          error ? reject(error) : resolve(response as Response<Name>);
        const { metadata } = this.#connector;
        const call = connection.makeUnaryRequest(
          ...([path, requestSerialize, responseDeserialize, request, metadata, options, answered] as const),
        );
        if (received) call.on("metadata", received).on("status", (ended) => received(ended.metadata));
        cancel = () => call.cancel();
        signal.addEventListener("abort", cancel);
      });
    } finally {
      signal.removeEventListener("abort", cancel);
    }
  }
}

/** An error of the class that has this code. */
export function refusal(code: string, message: string): OrchestraError {
  return new (Object.values(errors).find((known) => known.code === code) ?? OrchestraError)(code, message);
}

export async function pause(ms: number, signal?: AbortSignal): Promise<void> {
  await sleep(ms, undefined, { signal }).catch(() => {});
  signal?.throwIfAborted();
}

/** When a request is repeated. */
class Retry {
  readonly #until: number;
  readonly #signal: AbortSignal;
  #pause = PAUSE_MIN_MS;

  constructor(signal: AbortSignal, waitMs = 0) {
    this.#until = Date.now() + RETRY_TIMEOUT_MS + waitMs;
    this.#signal = signal;
  }

  /** Waits before the next attempt. Throws what a repetition would not change. */
  async pause(error: unknown, mayHaveEffect = false): Promise<void> {
    this.#signal.throwIfAborted();
    const { code, details, message, metadata } = error as Partial<ServiceError>;
    // Not from the cluster.
    if (code === undefined || !(code in status)) throw error;
    if (header(metadata, "orchestra-grpc-port")) throw refusal("wrong_port", String(details));
    const asked = Number(metadata?.get("retry-after")[0] ?? 0) * 1_000;
    const ms = Math.max(this.#pause, asked);
    const isRetryable = mayHaveEffect ? code === status.RESOURCE_EXHAUSTED : RETRYABLE.includes(code);
    if (!isRetryable || Date.now() + ms > this.#until) {
      const name = String(metadata?.get("orchestra-code")[0] ?? status[code].toLowerCase());
      throw refusal(name, details || message || name);
    }
    // Never sooner than asked, and not together with all others that were refused.
    await pause(ms * ((asked ? 1 : 0.5) + Math.random() / 2), this.#signal);
    this.#pause = Math.min(ms * 2, PAUSE_MAX_MS);
  }
}
