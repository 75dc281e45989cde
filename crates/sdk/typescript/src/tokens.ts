/** Bearer tokens that expire, and where the next one comes from. */

import { readFile } from "node:fs/promises";
import { type ServiceError, status } from "@grpc/grpc-js";
import { scopes } from "./order.js";

/** How long before its end a JWT is replaced. */
const MARGIN_MS = 60_000;
/** Pause after a source has failed, or has given a token that has expired by this machine's clock. */
const PAUSE_MS = 5_000;
const ASK_TIMEOUT_MS = 20_000;
/** How often a node checks the token of a stream, and a worker its own. */
const CHECK_INTERVAL_MS = 1_000;

export interface Credentials {
  /**
   * By default `$ORCHESTRA_TOKEN`. A function is called for the first request, shortly before a JWT expires, and once
   * after the cluster has refused its token.
   */
  token?: string | (() => string | Promise<string>);
  /** A file that is read like such a function, unless there is a token; by default `$ORCHESTRA_TOKEN_FILE`. */
  tokenFile?: string;
}

/** Keeps a token until shortly before its end, or until the cluster refuses it. */
export class TokenSource {
  readonly #ask?: () => string | Promise<string>;
  #asking?: Promise<void>;
  #renewAt = 0;
  #isUsable = false;
  current = "";

  constructor(options: Credentials) {
    const token = options.token ?? (options.tokenFile ? "" : (process.env.ORCHESTRA_TOKEN ?? ""));
    const file = options.tokenFile ?? (options.token === undefined ? process.env.ORCHESTRA_TOKEN_FILE : undefined);
    if (typeof token === "function") this.#ask = token;
    else if (!token && file) this.#ask = () => readFile(file, "utf8");
    else this.current = token.trim();
  }

  /** Renews the token if that is due. Fails as the source does, unless an earlier token may still be valid. */
  refresh(): Promise<void> | undefined {
    const ask = this.#ask;
    if (!ask || Date.now() < this.#renewAt) return undefined;
    // Its timers must not count as those of a handler that makes a request.
    this.#asking ??= scopes
      .exit(() => this.#renew(ask))
      .finally(() => {
        this.#asking = undefined;
      });
    return this.#asking;
  }

  /** Takes note that the cluster has refused a token. Returns whether there may be another one. */
  forget(refused: string): boolean {
    if (refused === this.current) [this.#renewAt, this.#isUsable] = [0, false];
    return this.#ask !== undefined;
  }

  /** Has the next token ready before it is needed: a worker has only seconds to connect again. */
  keepFresh(): NodeJS.Timeout | undefined {
    // The next connection reports a failure.
    return this.#ask && setInterval(() => this.refresh()?.catch(() => {}), CHECK_INTERVAL_MS);
  }

  async #renew(ask: () => string | Promise<string>): Promise<void> {
    let timer: NodeJS.Timeout | undefined;
    const late = new Promise<never>((_, reject) => {
      timer = setTimeout(reject, ASK_TIMEOUT_MS, new Error(`no answer within ${ASK_TIMEOUT_MS / 1_000} seconds`));
    });
    try {
      const answer = await Promise.race([ask(), late]);
      const token = typeof answer === "string" ? answer.trim() : "";
      if (!/^[ -~]+$/.test(token)) throw new TypeError("expected one line of ASCII");
      [this.current, this.#isUsable, this.#renewAt] = [token, true, Date.now() + timeToRenewal(token)];
    } catch (cause) {
      // A new error, so that one of the issuer's gRPC client cannot pass for one of the cluster.
      const reason = cause instanceof Error ? cause.message : String(cause);
      if (!this.#isUsable) throw new Error(`cannot get a token: ${reason}`, { cause });
      this.#renewAt = Date.now() + PAUSE_MS;
    } finally {
      clearTimeout(timer);
    }
  }
}

/** The token of a request over all its attempts, which is renewed once if the cluster refuses it. */
export class Bearer {
  readonly #source: TokenSource;
  readonly #isStream: boolean;
  #token = "";
  #sentAt = 0;
  #refused?: string;

  constructor(source: TokenSource, options: { isStream?: boolean } = {}) {
    this.#source = source;
    this.#isStream = options.isStream ?? false;
  }

  /** Sees to it that the source has a token for the next attempt. */
  async prepare(): Promise<void> {
    await this.#source.refresh();
    [this.#token, this.#sentAt] = [this.#source.current, Date.now()];
  }

  noteAccepted(): void {
    this.#refused = undefined;
  }

  /** Whether an attempt has failed for its token, and the next one may have a better one. */
  renews(error: unknown): boolean {
    const isRefusal = (error as Partial<ServiceError> | undefined)?.code === status.UNAUTHENTICATED;
    if (!isRefusal || !this.#source.forget(this.#token)) return false;
    const refused = this.#refused;
    this.#refused = this.#token;
    // A stream outlives any number of tokens, even if it is silent.
    const wasOpen = this.#isStream && Date.now() - this.#sentAt >= CHECK_INTERVAL_MS;
    return refused === undefined || (wasOpen && refused !== this.#token);
  }
}

/** Infinite unless the token is a JWT with an end. */
function timeToRenewal(token: string): number {
  let end: unknown;
  try {
    end = JSON.parse(Buffer.from(token.split(".")[1] ?? "", "base64url").toString()).exp;
  } catch {
    // It is opaque.
  }
  if (typeof end !== "number") return Number.POSITIVE_INFINITY;
  const left = end * 1_000 - Date.now();
  // A source with a cache of its own may give the same token again, and is then asked ever sooner.
  return left > 0 ? Math.max(left - MARGIN_MS, left / 2, CHECK_INTERVAL_MS) : PAUSE_MS;
}
