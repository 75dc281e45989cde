/** One session, as an object. */

import type { Client } from "./client.js";
import type { Value } from "./json.js";
import type { Session } from "./sessions.js";

/** A session whose output was asked for has failed, or was canceled. */
export class SessionFailed extends Error {
  override readonly name = "SessionFailed";
  /** The id of the session. */
  readonly session: string;
  readonly status: "failed" | "canceled";
  /** The code of its failure, such as `timeout`. */
  readonly code: string;

  constructor(session: string, status: "failed" | "canceled", error?: { code: string; message: string } | null) {
    super(`session ${session} ${status === "failed" ? "failed" : "was canceled"}${error ? `: ${error.message}` : ""}`);
    this.session = session;
    this.status = status;
    this.code = error?.code ?? status;
  }
}

/** The parameters of a method of the client that follow the id. */
type Rest<Name extends keyof Client> = Client[Name] extends (id: string, ...rest: infer R) => unknown ? R : never;

/** The methods of {@link Client} for one session. */
export class SessionHandle<Output = unknown> {
  readonly #client: Client;
  readonly id: string;

  constructor(client: Client, id: string) {
    this.#client = client;
    this.id = id;
  }

  get client(): Client {
    return this.#client;
  }

  /** Waits until the session has ended, and returns its output. Throws {@link SessionFailed}. */
  result(...rest: Rest<"result">): Promise<Output> {
    return this.#client.result(this.id, ...rest);
  }

  get(...rest: Rest<"get">): Promise<Session<Output | null>> {
    return this.#client.get(this.id, ...rest) as Promise<Session<Output | null>>;
  }

  /** Waits until the session has ended, in whichever way. */
  wait(...rest: Rest<"wait">): Promise<Session<Output | null>> {
    return this.#client.wait(this.id, ...rest) as Promise<Session<Output | null>>;
  }

  events(...rest: Rest<"events">): ReturnType<Client["events"]> {
    return this.#client.events(this.id, ...rest);
  }

  stream(...rest: Rest<"stream">): ReturnType<Client["stream"]> {
    return this.#client.stream(this.id, ...rest);
  }

  signal(...rest: Rest<"signal">): Promise<void> {
    return this.#client.signal(this.id, ...rest);
  }

  update<Reply = Value>(...rest: Rest<"update">): Promise<Reply> {
    return this.#client.update<Reply>(this.id, ...rest);
  }

  published(...rest: Rest<"published">): ReturnType<Client["published"]> {
    return this.#client.published(this.id, ...rest);
  }

  score(...rest: Rest<"score">): Promise<void> {
    return this.#client.score(this.id, ...rest);
  }

  approve(...rest: Rest<"approve">): Promise<void> {
    return this.#client.approve(this.id, ...rest);
  }

  reject(...rest: Rest<"reject">): Promise<void> {
    return this.#client.reject(this.id, ...rest);
  }

  cancel(...rest: Rest<"cancel">): Promise<void> {
    return this.#client.cancel(this.id, ...rest);
  }
}
