/** Client for sessions. */

import { randomUUID } from "node:crypto";
import { type ConnectionOptions, Connector, checkUrls, type Request } from "./connection.js";
import { milliseconds } from "./duration.js";
import { OrchestraError } from "./error.js";
import type * as documents from "./generated/documents.js";
import type * as messages from "./generated/messages.js";
import { SessionFailed, SessionHandle } from "./handle.js";
import { Budgets, callHttp, type HttpOptions } from "./http.js";
import { parse, stringify, VALUE_BYTES_MAX, type Value } from "./json.js";
import { Memory } from "./memory.js";
import { required } from "./names.js";
import { Nodes, pause, refusal } from "./nodes.js";
import { fromMessage, type Received, toEntries, toMessage } from "./plain.js";
import { Schedules } from "./schedules.js";
import { type ConversationTokenOptions, makeToken, startOfMessages, type TokenOptions } from "./session-tokens.js";
import type {
  Call,
  DecisionOptions,
  Event,
  Inbox,
  Limits,
  ReadOptions,
  RetryOptions,
  Session,
  SessionFilter,
  Start,
  StartOptions,
  WaitOptions,
} from "./sessions.js";
import { isLong, parseInSlices } from "./slices.js";
import { type PrintOptions, printStream, type StreamItem, toItem } from "./stream.js";
import type { Target } from "./task.js";
import { scoreValue } from "./trials.js";

/** How long a node holds a request for a reply. If it is lost meanwhile, most of the time for retries is left. */
const UPDATE_POLL_MS = 5_000;
/** The data of an event has at most one of these values. */
const EVENT_VALUES = ["input", "output", "payload", "value"];
/** How long one request waits for the end of a session. */
const WAIT_MS = 10_000;
const WAIT_MIN_MS = 100;
const STARTS_AT_ONCE = 256;

export interface ClientOptions extends ConnectionOptions {
  /**
   * With URLs of routers, the region where new sessions live; by default `$ORCHESTRA_REGION`. If neither is given, a
   * session's `lock` or `key` decides, and one that has neither starts in the nearest region that takes requests.
   */
  region?: string;
}

/**
 * Starts sessions, reads them, and sends them signals and decisions.
 *
 * `urls` are gRPC URLs of nodes, also of a standby cluster. While one does not respond, the next is asked, for up to 20
 * seconds. Failures are {@link OrchestraError}s. A value that JSON would change is refused with a `TypeError`, before
 * anything is sent. Integers beyond `Number.MAX_SAFE_INTEGER` are `bigint`s in both directions. A value may have 64
 * MiB.
 */
export class Client {
  readonly #nodes: Nodes;
  readonly memory: Memory;
  readonly schedules: Schedules;
  /** The budgets of tenants and of keys. That of a session is an option of its start. */
  readonly budgets: Budgets;

  constructor(urls: string | readonly string[], options: ClientOptions = {}) {
    this.#nodes = new Nodes(checkUrls(urls), new Connector(options, options.region ?? process.env.ORCHESTRA_REGION));
    this.memory = new Memory(this.#nodes);
    this.schedules = new Schedules(this.#nodes);
    this.budgets = new Budgets(this.#nodes);
  }

  /** Ends all calls and closes all connections. Idle connections do not keep the process running. */
  close(): void {
    this.#nodes.close();
  }

  /** Starts a session of a workflow, and returns its id. */
  async start(workflow: string, input: unknown = null, options: StartOptions = {}): Promise<string> {
    return (await this.#start(workflow, input, options)).id;
  }

  /**
   * Starts a session that is a single task for the workers of a queue, without a workflow. Their result is its output.
   * Returns its id.
   */
  async startTask(queue: string, input: unknown = null, options: StartOptions = {}): Promise<string> {
    return (await this.#start({ queue }, input, options)).id;
  }

  /** Starts a session, and returns a handle of it. */
  async submit<Output = Value>(
    target: Target,
    input: unknown = null,
    options: StartOptions = {},
  ): Promise<SessionHandle<Output>> {
    return this.session((await this.#start(target, input, options)).id);
  }

  /** The handle of a session. This asks no node. */
  session<Output = Value>(id: string): SessionHandle<Output> {
    return new SessionHandle(this, id);
  }

  /** Starts a session and returns its output, for a short one in a single call. Throws {@link SessionFailed}. */
  async run<Output = Value>(
    target: Target,
    input: unknown = null,
    options: StartOptions & WaitOptions = {},
  ): Promise<Output> {
    return limited(options, async (signal) =>
      this.#result(await this.#start(target, input, options, WAIT_MS, signal), signal),
    );
  }

  /** Waits until a session has ended, and returns its output. Throws {@link SessionFailed}. */
  async result<Output = Value>(session: string, options: WaitOptions = {}): Promise<Output> {
    return limited(options, (signal) => this.#result({ id: session }, signal));
  }

  async #result(first: Partial<messages.StartSessionResponse> & { id: string }, signal?: AbortSignal): Promise<Value> {
    const { id } = first;
    let found = first;
    while (!hasEnded(found)) {
      const soonest = Date.now() + WAIT_MIN_MS;
      found = await this.#nodes.wait({ id, wait_ms: WAIT_MS }, signal);
      // A node that is stopping responds early.
      if (!hasEnded(found) && Date.now() < soonest) await pause(WAIT_MIN_MS, signal);
    }
    const text = found.output_json;
    if (text) return isLong(text) ? parseInSlices(text) : parse(text);
    if (found.error) throw new SessionFailed(id, found.status === "canceled" ? "canceled" : "failed", found.error);
    // The response has left out a large output.
    const { status, output, error } = await this.wait(id, { signal });
    if (status !== "completed") throw new SessionFailed(id, status === "canceled" ? status : "failed", error);
    return output;
  }

  /** Starts many sessions. Returns for each its id, or why it has not started. */
  async startMany(starts: Iterable<Start>): Promise<(string | Error)[]> {
    const all = [...starts];
    const results: (string | Error)[] = [];
    const entries = all.entries();
    const lane = async () => {
      for (const [index, { target, input, ...options }] of entries) {
        results[index] = await this.#start(target, input, options).then(
          ({ id }) => id,
          (error: Error) => error,
        );
      }
    };
    await Promise.all(Array.from({ length: Math.min(all.length, STARTS_AT_ONCE) }, lane));
    return results;
  }

  async #start(
    target: Target,
    input: unknown,
    options: StartOptions,
    wait_ms = 0,
    signal?: AbortSignal,
  ): Promise<messages.StartSessionResponse> {
    const request = { ...startRequest(target, options), wait_ms, input_json: await encode(input, "the input") };
    return this.#nodes.start(request, options.key, signal);
  }

  /** Reads a session. With `stale`, from any node that has it, even if that lags behind. */
  async get(session: string, options: ReadOptions & { stale?: boolean } = {}): Promise<Session> {
    const found = await this.#nodes.call("GetSession", { id: session, stale: options.stale }, options);
    return this.#complete(parse(found.json), options);
  }

  async #complete(details: documents.Session, options: ReadOptions): Promise<Session> {
    for (const name of ["input", "output"]) await this.#download(details.id, details, name, `${name}_url`, options);
    const { id, status, output, error, parent, children, paused } = details;
    return {
      id,
      status,
      output,
      // It is null until the session fails.
      error: error as Session["error"],
      details,
      ...(parent && { parent }),
      ...(children && { children }),
      ...(paused && { paused }),
    };
  }

  /** Puts a value that a response has left out in the place of its URL. */
  async #download(
    session: string,
    holder: Record<string, Value>,
    name: string,
    link: string,
    options: ReadOptions,
  ): Promise<void> {
    if (!holder[link] || options.largeValues === false) return;
    let pieces: Buffer[] = [];
    const request = (): [Request<"ReadValue">] => {
      pieces = [];
      return [{ id: session, url: holder[link] }];
    };
    for await (const { data } of this.#nodes.follow("ReadValue", { request, isOver: () => true }, options.signal)) {
      pieces.push(data);
    }
    holder[name] = await parseInSlices(Buffer.concat(pieces.splice(0)).toString());
    delete holder[link];
  }

  /**
   * Waits until a session has ended. One that is paused has not.
   *
   * `signal` ends the wait: `client.wait(id, { signal: AbortSignal.timeout(60_000) })`.
   */
  async wait(session: string, options: ReadOptions = {}): Promise<Session> {
    const polling = { signal: options.signal, largeValues: false };
    for (;;) {
      const found = await this.get(session, polling);
      if (hasEnded(found)) return this.#complete(found.details, options);
      for await (const _ of this.events(session, { after: found.details.events - 1, ...polling }));
    }
  }

  /**
   * The events of a session behind the number `after`, as they happen, until the session ends.
   *
   * If another region takes over without events that were already yielded, an event of the type `reset` follows, and
   * then all events from the first: discard what you have derived from the earlier ones.
   */
  async *events(session: string, options: ReadOptions & { after?: number } = {}): AsyncGenerator<Event> {
    const { signal } = options;
    let after = options.after ?? -1;
    let headers = {};
    const request = (): [Request<"StreamEvents">, Record<string, string>] => [
      { id: session, from_seq: after + 1, follow: true },
      headers,
    ];
    const isOver = async () => {
      const found = await this.get(session, { signal, largeValues: false });
      return hasEnded(found) && found.details.events <= after + 1;
    };
    for await (const event of this.#nodes.follow("StreamEvents", { request, isOver }, signal)) {
      const { seq, type, step, data_json, at, hash } = event;
      const isReset = type === "reset";
      after = isReset ? -1 : seq;
      headers = hash && !isReset ? { "orchestra-after-hash": hash } : {};
      const data = isReset ? {} : parse(data_json);
      const name = EVENT_VALUES.find((name) => data?.[name] === null);
      if (name) await this.#download(session, data, name, "value_url", options);
      yield { seq: after, type, step: step || undefined, data, at };
    }
  }

  /**
   * What the agents and workers of a session write, from its first step or behind the item with the id `after`, until
   * the session ends. If a node is lost, the stream goes on at another.
   *
   * A `reset` takes text back. `StreamText` keeps track of that, and {@link Client.printStream} shows a stream to
   * people.
   */
  async *stream(session: string, options: { after?: string; signal?: AbortSignal } = {}): AsyncGenerator<StreamItem> {
    const { signal } = options;
    let { after } = options;
    const request = (): [Request<"StreamSession">] => [{ id: session, after }];
    let hasSessionEnded = false;
    // Only the stream behind `ended` closes without that item. One that began before the end may have been cut short.
    const isOver = async () => {
      if (!after || after !== options.after) return false;
      if (hasSessionEnded) return true;
      hasSessionEnded = hasEnded(await this.get(session, { signal, largeValues: false }));
      return false;
    };
    for await (const message of this.#nodes.follow("StreamSession", { request, isOver }, signal)) {
      after = message.id;
      const item = toItem(message);
      if (item) yield item;
      if (item?.type === "ended") return;
    }
  }

  /**
   * Prints the stream of a session for people, until the session ends.
   *
   * Each line begins with its step. What is printed cannot be taken back, so a line says when it no longer counts.
   * Control characters are escaped.
   */
  async printStream(session: string, options: PrintOptions & { signal?: AbortSignal } = {}): Promise<void> {
    await printStream(this.stream(session, { signal: options.signal }), options);
  }

  /**
   * What the models of a session have been asked so far, and what they answered. Texts and files above 16 KiB are
   * shortened, unless `full` is set.
   */
  async *calls(session: string, options: { full?: boolean; signal?: AbortSignal } = {}): AsyncGenerator<Call> {
    for (let from: number | null = 0; from !== null; ) {
      const found: messages.ListSessionCallsResponse = await this.#nodes.call(
        "ListSessionCalls",
        { id: session, from, full: options.full },
        options,
      );
      const page: documents.CallPage = parse(found.json);
      yield* page.calls;
      from = page.next ?? null;
    }
  }

  /** The ids of the sessions that a session has started, newest first. */
  async children(session: string, options: { signal?: AbortSignal } = {}): Promise<string[]> {
    const polling = { signal: options.signal, largeValues: false };
    const ids = new Set<string>();
    // A list alone would not tell a session without children from one that does not exist.
    if (!(await this.get(session, polling)).children) return [];
    for await (const page of this.#nodes.pages("ListSessions", { parent: session, limit: 500 }, options.signal)) {
      for (const { id } of page.sessions) ids.add(id);
      for (const id of page.geo_pending) if ((await this.get(id, polling)).parent === session) ids.add(id);
    }
    return [...ids];
  }

  /** All sessions that match, newest first. A router leaves out regions that take no requests. */
  async *sessions(
    filter: SessionFilter = {},
    options: { signal?: AbortSignal } = {},
  ): AsyncGenerator<documents.SessionSummary> {
    const request = toMessage<messages.ListSessionsRequest>("ListSessionsRequest", filter);
    for await (const page of this.#nodes.pages("ListSessions", { ...request, limit: 500 }, options.signal)) {
      for (const { json } of page.sessions) yield parse(json);
    }
  }

  /** Says what a session is waiting for. */
  async describe(session: string): Promise<documents.Description> {
    const read = async (cursor: string): Promise<documents.Description> =>
      parse((await this.#nodes.call("DescribeSession", { id: session, cursor })).json);
    const { next_cursor, ...description } = await read("");
    for (let cursor = next_cursor; cursor; ) {
      const page: documents.Description = await read(cursor);
      description.coming = description.coming.concat(page.coming);
      cursor = page.next_cursor;
    }
    return description;
  }

  /** Verifies the hash chain over the events of a session. */
  async audit(session: string): Promise<Received<messages.AuditSessionResponse>> {
    return fromMessage("AuditSessionResponse", await this.#nodes.call("AuditSession", { id: session }));
  }

  /** Starts a session that goes on from an event of another, by default from its last. Returns the new id. */
  async fork(session: string, options: { at?: number; key?: string } = {}): Promise<string> {
    const { at, key = randomUUID() } = options;
    const path = `/v1/sessions/${encodeURIComponent(required(session, "session"))}/fork`;
    return (await this.request<{ id: string }>("POST", path, { body: { at }, key })).id;
  }

  /** Sends a session a named value. A repetition with the same `key` sends nothing. */
  async signal(session: string, name: string, payload: unknown = null, options: { key?: string } = {}): Promise<void> {
    const [payload_json, idempotency_key] = [await encode(payload, "the payload"), options.key || randomUUID()];
    await this.#nodes.call("SignalSession", { id: session, name, payload_json, idempotency_key });
  }

  /**
   * Sends the handler of a session a request of at most 1 MiB, and waits for its reply. A repetition with the same
   * `key` sends nothing, and gets the same reply, also after the session has ended.
   *
   * Throws `UpdateRefused` with the handler's reason, and `AlreadyEnded` if the session ends without a reply. After a
   * `timeout`, the handler may still get the update.
   */
  update<Reply = Value>(
    session: string,
    name: string,
    payload: unknown = null,
    options: WaitOptions & { key?: string } = {},
  ): Promise<Reply> {
    const [key, body] = [options.key || randomUUID(), { name, payload }];
    const path = `/v1/sessions/${encodeURIComponent(session)}/update?wait_ms=${UPDATE_POLL_MS}`;
    return limited(options, async (signal) => {
      for (;;) {
        const { status, reply } = await callHttp(this.#nodes, "POST", path, { body, key, signal });
        if (status === "replied") return reply;
      }
    });
  }

  /** The values that the handlers of a session have published with `task.set`, by name. This wakes none. */
  async published(session: string, options: { signal?: AbortSignal } = {}): Promise<Record<string, Value>> {
    const path = `/v1/sessions/${encodeURIComponent(session)}/published`;
    return (await callHttp(this.#nodes, "GET", path, { signal: options.signal })).values;
  }

  /** Gives a session a score, even after its end. That replaces the one of this name, and `null` removes it. */
  async score(
    session: string,
    name: string,
    value: number | boolean | null,
    options: { comment?: string; signal?: AbortSignal } = {},
  ): Promise<void> {
    const body = { name, value: value === null ? null : scoreValue(value), comment: options.comment };
    const path = `/v1/sessions/${encodeURIComponent(session)}/scores`;
    await callHttp(this.#nodes, "POST", path, { body, signal: options.signal });
  }

  /**
   * A token with which a page of any site may use this session through the HTTP API, and nothing else. You need its
   * rights yourself, and it ends when your own token does.
   */
  async sessionToken(session: string, options: TokenOptions = {}): Promise<string> {
    return makeToken(this.#nodes, `/v1/sessions/${encodeURIComponent(required(session, "session"))}`, options);
  }

  /**
   * Like {@link sessionToken}, for a conversation and all its sessions. `POST /v1/conversations/NAME/messages` starts
   * its `queue` or `workflow`, with its options of a start.
   */
  async conversationToken(name: string, options: ConversationTokenOptions = {}): Promise<string> {
    const start = startOfMessages(startRequest("", options), options);
    return makeToken(this.#nodes, `/v1/conversations/${encodeURIComponent(required(name, "name"))}`, options, start);
  }

  /** Lists what waits for approval, and paused sessions. `cursor` is the `next_cursor` of the previous page. */
  async inbox(options: ReadOptions & { limit?: number; cursor?: string } = {}): Promise<Inbox> {
    const { limit, cursor, signal } = options;
    const page: Inbox = parse((await this.#nodes.call("ListInbox", { limit, cursor }, { signal })).json);
    for (const approval of page.approvals.splice(0)) {
      try {
        await this.#download(approval.session, approval, "value", "value_url", options);
        page.approvals.push(approval);
      } catch (error) {
        // Its session has been removed since.
        if (!hasCode(error, "not_found")) throw error;
      }
    }
    return page;
  }

  /** Approves a step, with another value if one is given. */
  async approve(session: string, options: DecisionOptions & { value?: unknown } = {}): Promise<void> {
    const { value, ...rest } = options;
    const decision = value === undefined ? "approve" : "edit";
    const value_json = value === undefined ? "" : await encode(value, "the value");
    await this.#nodes.call("ApproveStep", {
      id: session,
      decision,
      value_json,
      ...rest,
      idempotency_key: randomUUID(),
    });
  }

  /** Rejects a step that waits for an approval. */
  async reject(session: string, options: DecisionOptions = {}): Promise<void> {
    await this.#nodes.call("ApproveStep", {
      id: session,
      decision: "reject",
      ...options,
      idempotency_key: randomUUID(),
    });
  }

  /** Cancels a session. */
  async cancel(session: string, reason = ""): Promise<void> {
    await this.#nodes.call("CancelSession", { id: session, reason, idempotency_key: randomUUID() });
  }

  /**
   * Adds to the limits of a paused session, and lets it go on. To refuse, cancel it.
   *
   * With the `pause` that was shown, the decision cannot apply to a later one: it fails with `already_decided`.
   * It is needed once the session has been resumed before. This also continues a session that has failed at a limit.
   */
  async resume(session: string, raise: Limits = {}, options: { pause?: number } = {}): Promise<void> {
    const request = {
      id: session,
      raise: toMessage<messages.Raise>("Raise", raise),
      pause: options.pause,
      idempotency_key: randomUUID(),
    };
    await this.#nodes.call("ResumeSession", request);
  }

  /** Runs the failed steps of a failed session again, with a corrected workflow if one is given. */
  async retry(session: string, options: RetryOptions = {}): Promise<void> {
    const { workflowSource: workflow_source, latest } = options;
    if (workflow_source === "") throw new TypeError("workflowSource: expected the source of a workflow; it is empty");
    await this.#nodes.call("RetrySession", { id: session, workflow_source, latest, idempotency_key: randomUUID() });
  }

  /** Deletes a session that has ended, with everything about it. Does nothing if there is no such session. */
  async delete(session: string): Promise<void> {
    try {
      await this.#nodes.call("DeleteSession", { id: session });
    } catch (error) {
      if (!hasCode(error, "not_found")) throw error;
    }
  }

  /** Stores a workflow under the name in its source, and returns its version. */
  async applyWorkflow(source: string): Promise<number> {
    return (await this.#nodes.call("ApplyWorkflow", { source })).version;
  }

  /** The workflows of the tenant and the built-in ones, without their sources. */
  async workflows(): Promise<Received<messages.Workflow>[]> {
    const pages = await Array.fromAsync(this.#nodes.pages("ListWorkflows", {}));
    return pages.flatMap((page) => fromMessage("ListWorkflowsResponse", page).workflows);
  }

  async workflow(name: string): Promise<Received<messages.Workflow>> {
    return fromMessage("Workflow", await this.#nodes.call("GetWorkflow", { name }));
  }

  /** The queues with their waiting and running tasks. */
  queues(): Promise<documents.QueueList> {
    return this.request("GET", "/v1/queues");
  }

  workers(): Promise<documents.WorkerList> {
    return this.request("GET", "/v1/workers");
  }

  /**
   * Makes any request of the HTTP API whose response is JSON, over the client's connection. `path` begins with `/v1/`.
   */
  request<Response = Value>(method: string, path: string, options: HttpOptions = {}): Promise<Response> {
    return callHttp(this.#nodes, method, path, options);
  }
}

function hasEnded({ status = "" }: { status?: string }): boolean {
  return ["completed", "failed", "canceled"].includes(status);
}

function hasCode(error: unknown, code: string): boolean {
  return error instanceof OrchestraError && error.code === code;
}

/** The JSON text of a value. One that no node would take is refused before it is sent. */
async function encode(value: unknown, what: string): Promise<string> {
  const text = await stringify(value, what);
  if (Buffer.byteLength(text) <= VALUE_BYTES_MAX) return text;
  throw refusal("too_large", `${what} exceeds the limit of ${VALUE_BYTES_MAX} bytes as JSON`);
}

async function limited<T>({ signal, timeout }: WaitOptions, wait: (signal?: AbortSignal) => Promise<T>): Promise<T> {
  if (timeout === undefined) return wait(signal);
  const ms = Math.max(0, milliseconds(timeout, "timeout"));
  if (ms >= 2 ** 31) throw new RangeError(`timeout: expected at most 24 days, got ${timeout}`);
  const late = new AbortController();
  const timer = setTimeout(() => late.abort(new DOMException(`no result within ${ms} ms`, "TimeoutError")), ms);
  try {
    return await wait(signal ? AbortSignal.any([signal, late.signal]) : late.signal);
  } finally {
    clearTimeout(timer);
  }
}

function startRequest(target: Target, options: StartOptions): Request<"StartSession"> {
  const { budget, budgetPeriod: period } = options;
  return {
    workflow: typeof target === "object" ? undefined : target,
    queue: typeof target === "object" ? target?.queue : undefined,
    labels: toEntries(options.labels ?? {}),
    conversation: options.conversation,
    lock_key: options.lock,
    lock_limit: options.lock ? (options.lockLimit ?? 1) : 0,
    lock_hold_ms: Math.round(milliseconds(options.lockHold ?? 0, "lockHold")),
    if_locked: options.ifLocked,
    priority: options.priority,
    fairness_key: options.fairnessKey,
    fairness_weight: options.fairnessWeight,
    delay_ms: Math.round(milliseconds(options.delay ?? 0, "delay")),
    start_at: options.startAt?.toISOString(),
    durability: options.durability,
    budget: budget && toMessage<messages.Budget>("Budget", budget),
    budget_key: options.budgetKey,
    budget_period_ms: period === undefined ? undefined : Math.round(milliseconds(period, "budgetPeriod")),
  };
}
