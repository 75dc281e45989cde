/**
 * One run of a handler: its parts, their saved results, and the waits between them.
 *
 * A single loop hands results to the handler, one in each turn and in the order in which they are saved. So a run that
 * replays takes the same way as the first. `docs/decisions/named-parts-*.md` has the rules, which all SDKs share.
 */

import { setImmediate } from "node:timers";
import type { Message } from "./connection.js";
import { cut, encode, type Failure, failure, restore, TaskFailed, withoutStack } from "./failure.js";
import { ambiguous, Journal, type Kind } from "./journal.js";
import { parse } from "./json.js";
import { innerPrefix, NAME_BYTES_MAX } from "./names.js";
import { Order, type Position, type Scope, scopes } from "./order.js";
import { breathe, isOverdue } from "./pace.js";
import { Alarm, type Answer, answerable, never, signaled, thrower } from "./promises.js";
import { isLong, parseInSlices } from "./slices.js";

/** A handler that waits is given up once nothing else has happened for this long. */
const SETTLE_MS = 10;
/** How long a saved result that no call has asked for holds back what follows it. */
const PATIENCE_MS = 5_000;
/** A batch ends with the result that makes it this large, so that a value at its limit still fits into a message. */
const SAVE_BYTES_MAX = 256 << 10;
/** After so many refused calls, a handler that catches every error and tries again gets no more answers. */
const REFUSALS_MAX = 100;

export interface Host {
  /** Saves results behind the first `after`, and returns why that is impossible, if so. */
  save(after: number, results: Message[]): Promise<Failure | undefined>;
  /** Tells people why the task does not go on. */
  report(text: string): void;
  readonly canceled: AbortSignal;
  /** Time limit of the attempt in milliseconds. */
  readonly timeout?: number;
  /** How long running parts may delay the outcome, in milliseconds. */
  readonly grace: number;
}

/** How a run has ended: with the `result` of a message `Outcome`, or with an error. */
export type Ending = { outcome: Message } | { error: unknown };

/** A call that has no saved result. */
interface Call {
  readonly scope: Scope;
  readonly stored: string;
  readonly answer: Answer;
  /** For a part. */
  readonly begin?: () => void;
  /** For a wait or a renewal. */
  readonly outcome?: Message;
}

/** A part whose function has ended. */
interface Finished {
  readonly call: Call;
  readonly result: Message;
  readonly error?: TaskFailed;
  isSaved?: boolean;
}

export class Parts {
  readonly #host: Host;
  readonly #journal: Journal;
  readonly #order = new Order();
  readonly #root: Scope = { order: this.#order, prefix: "", latest: new Map() };
  /** For the scope of a part, the scope that has called it. */
  readonly #parents = new WeakMap<Scope, Scope>();
  /** Parts that got a refusal in place of a result. What they make of it must not be saved. */
  readonly #spoiled = new WeakSet<Scope>();
  /** The scopes of parts that have failed. */
  readonly #failed = new WeakSet<Scope>();
  /** The saved results that are too long to be parsed within a turn. */
  readonly #long: Message[];
  /** The values of long results, until they are delivered. */
  readonly #parsed = new Map<Message, unknown>();
  #count: number;
  #requested: Call[] = [];
  readonly #running = new Set<Call>();
  readonly #finished: Finished[] = [];
  /** Delivered failures, which count only if the handler goes on after them. */
  #failures: Finished[] = [];
  #wait?: Call;
  /** A promise while a large output is written. */
  #ending?: Ending | Promise<Ending>;
  #endedAt = 0;
  /** Why no further call is taken. */
  #refusal?: TaskFailed;
  #refusals = 0;
  /** What is left of the time for which calls may be held back; none once it has run out. */
  #patience: number;
  #isClosed = false;
  /** Rings whenever the loop may have something to do. */
  readonly #alarm = new Alarm();

  constructor(saved: readonly Message[], host: Host) {
    this.#host = host;
    this.#journal = new Journal(saved);
    this.#count = saved.length;
    this.#long = saved.filter((result) => isLong(result.output_json));
    this.#patience = this.#fullPatience;
  }

  /** Whether parts were still running when the run ended. */
  get hasAbandoned(): boolean {
    return this.#running.size > 0;
  }

  /** Runs a handler until it has ended or waits. One that waits is never continued: its task is handed out again. */
  async execute(handler: () => unknown): Promise<Ending> {
    const wake = () => this.#alarm.ring();
    const run = async () => {
      try {
        const text = encode(await handler());
        const completed = (output_json: string): Ending => ({ outcome: { output_json } });
        this.#end(typeof text === "string" ? completed(text) : text.then(completed, (error: unknown) => ({ error })));
      } catch (error) {
        this.#end({ error });
      }
    };
    this.#host.canceled.addEventListener("abort", wake);
    try {
      for (const result of this.#long) this.#parsed.set(result, await parseInSlices(result.output_json));
      await this.#turn(() => scopes.run(this.#root, run));
      for (;;) {
        this.#alarm.reset();
        this.#host.canceled.throwIfAborted();
        if (await this.#advance()) continue;
        const ending = await this.#idle();
        if (ending) return ending;
      }
    } catch (error) {
      // The task is canceled, or the cluster has refused to save.
      this.#refusal ??= error as TaskFailed;
      const unanswered = [...this.#requested, ...this.#finished.map(({ call }) => call), this.#wait];
      for (const call of unanswered) call?.answer(thrower(error));
      for (let deliver = this.#journal.take(false); deliver; deliver = this.#journal.take(false)) deliver();
      return { error: this.#refusal };
    } finally {
      this.#isClosed = true;
      this.#host.canceled.removeEventListener("abort", wake);
      this.#order.close();
    }
  }

  async run(name: string, work: () => unknown): Promise<unknown> {
    const [gate, begin] = signaled();
    const { promise, call } = this.#call(name, "run", { begin });
    // This function goes on in the context of its caller, which the loop does not have.
    if (call) void gate.then(() => this.#work(call, work));
    return promise;
  }

  async sleep(ms: number): Promise<void> {
    const for_ms = milliseconds(ms);
    await this.#call("sleep", "sleep", for_ms > 0 ? { outcome: { wait: { for_ms } } } : undefined).promise;
  }

  /** Waits for a signal, and returns its payload; `undefined` if the time is over first. */
  async signal(signal: string, ms?: number): Promise<unknown> {
    // With the shortest time that there is, a signal that has arrived is still received.
    const for_ms = ms === undefined ? 0 : Math.max(1, milliseconds(ms));
    return this.#call(signal, "signal", { outcome: { wait: { signal, for_ms } } }).promise;
  }

  async renew(input: string | Promise<string>): Promise<unknown> {
    const renew_json = typeof input === "string" ? input : await input;
    const scope = this.#scope();
    const refused = this.#refuse(scope);
    if (refused) return refused;
    this.#checkWait(scope, "renew");
    const [promise, answer] = answerable();
    this.#requested.push({ scope, stored: "renew", answer, outcome: { renew_json } });
    this.#alarm.ring();
    return promise;
  }

  /** Takes a call. Without a saved result and without an `action`, it is over at once. */
  #call(
    name: string,
    kind: Kind,
    action?: Pick<Call, "begin" | "outcome">,
  ): { promise?: Promise<unknown>; call?: Call } {
    const scope = this.#scope();
    const refused = this.#refuse(scope);
    if (refused) return { promise: refused };
    if (kind !== "run") this.#checkWait(scope, kind);
    checkName(name, kind);
    const position = this.#position(scope, name, kind);
    const { stored, entry } = this.#fatally(scope, () => this.#journal.find(scope.prefix, name, kind));
    const [promise, settle] = answerable();
    const answer = (result: () => unknown) => {
      this.#order.delivered(position);
      settle(result);
    };
    this.#alarm.ring();
    if (entry) {
      this.#journal.claim(entry, kind, () => answer(() => replay(entry.result, kind, () => this.#value(entry.result))));
      return { promise };
    }
    if (!action) return {};
    const outcome = action.outcome && { wait: { ...action.outcome.wait, name: stored } };
    const call = { scope, stored, answer, begin: action.begin, outcome };
    this.#requested.push(call);
    return { promise, call };
  }

  #value(result: Message): unknown {
    const value = this.#parsed.get(result);
    return this.#parsed.delete(result) ? value : parse(result.output_json);
  }

  #scope(): Scope {
    const scope = scopes.getStore();
    return scope?.order === this.#order ? scope : this.#root;
  }

  /** The answer to a call that comes too late, if it does. */
  #refuse(scope: Scope): Promise<never> | undefined {
    // An error that nobody waits for would end the process.
    if (this.#isClosed && !this.#refusal) return never();
    const { canceled } = this.#host;
    const reason: unknown = this.#refusal ?? (canceled.aborted ? canceled.reason : undefined);
    if (reason !== undefined) {
      this.#spoil(scope);
      return this.#refusals++ < REFUSALS_MAX ? Promise.reject(reason) : never();
    }
    // A part that is running may finish its work.
    return this.#ending && scope === this.#root ? never() : undefined;
  }

  #checkWait(scope: Scope, what: string): void {
    if (scope === this.#root) return;
    const message = `\`task.${what}\` was called inside the part ${JSON.stringify(scope.prefix.slice(0, -2))}; a part cannot wait, so call it between parts`;
    throw new TaskFailed(message, { code: "wait_in_part", permanent: true });
  }

  /** Notes a call. Ends the task if it could swap its number with the previous call of its name in another run. */
  #position(scope: Scope, name: string, kind: Kind): Position {
    const previous = scope.latest.get(name);
    if (kind !== "sleep" && previous && !this.#order.follows(previous)) {
      const reason = "they are made in different branches, whose order depends on a timer or on I/O outside of parts";
      this.#fatally(scope, thrower(ambiguous(name, reason)));
    }
    const position = this.#order.call();
    if (kind !== "sleep") scope.latest.set(name, position);
    return position;
  }

  /** Calls a function. What that throws is the outcome of the task, whatever the handler does with it. */
  #fatally<T>(scope: Scope, act: () => T): T {
    try {
      return act();
    } catch (error) {
      this.#spoil(scope);
      this.#refusal ??= error as TaskFailed;
      this.#end({ error });
      this.#ending = { error: this.#refusal };
      throw error;
    }
  }

  #spoil(scope?: Scope): void {
    for (let outer = scope; outer; outer = this.#parents.get(outer)) this.#spoiled.add(outer);
  }

  #end(ending: Ending | Promise<Ending>): void {
    if (!this.#ending) this.#endedAt = performance.now();
    this.#ending ??= ending;
    this.#alarm.ring();
  }

  async #work(call: Call, work: () => unknown): Promise<void> {
    const { stored: name } = call;
    const scope: Scope = { order: this.#order, prefix: innerPrefix(name), latest: new Map() };
    this.#parents.set(scope, call.scope);
    let finished: Finished;
    try {
      const output = await scopes.run(scope, work);
      const text = this.#fatally(scope, () => encode(output, `the result of ${JSON.stringify(name)}`));
      const output_json =
        typeof text === "string" ? text : await text.catch((error) => this.#fatally(scope, thrower(error)));
      finished = { call, result: { name, output_json } };
      if (isLong(output_json)) this.#parsed.set(finished.result, await parseInSlices(output_json));
    } catch (error) {
      const failed = failure(error, "failed");
      finished = { call, result: { name, failure: withoutStack(failed) }, error: restore(failed, error) };
      this.#failed.add(scope);
    }
    this.#running.delete(call);
    if (this.#isClosed && !this.#refusal) return;
    if (this.#spoiled.has(scope) || this.#isClosed) {
      const reason: unknown = this.#refusal ?? this.#host.canceled.reason;
      this.#spoil(call.scope);
      call.answer(thrower(reason));
    } else {
      this.#finished.push(finished);
    }
    this.#alarm.ring();
  }

  /** Calls a function, and waits until all that it sets off can go no further without a timer or I/O. */
  #turn(act: () => unknown): Promise<void> {
    return new Promise((resolve) => {
      let isPostponed = false;
      // Between two immediates, Node.js runs all microtasks and nothing else.
      setImmediate(() => {
        // The turns of all tasks would add up, and hold back the heartbeats.
        isPostponed = isOverdue();
        if (isPostponed) return;
        this.#order.beginTurn();
        act();
      });
      setImmediate(() => {
        if (isPostponed) return resolve(breathe().then(() => this.#turn(act)));
        this.#order.endTurn();
        resolve();
      });
    });
  }

  /** Does the next thing that needs no waiting, and returns whether there was any. */
  async #advance(): Promise<boolean> {
    const isPatient = this.#patience > 0 && !this.#ending;
    const deliver = this.#journal.take(isPatient);
    if (deliver) {
      await this.#deliver(deliver);
      return true;
    }
    const isDue = (call: Call) => this.#journal.isReplayed(call.scope.prefix, isPatient);
    const due = this.#requested.filter(isDue);
    if (due.length > 0) {
      // The next worker must not take another way than this one.
      await this.#save([]);
      await this.#turn(() => this.#begin(due));
      return true;
    }
    const next = this.#finished[0];
    if (!next) return false;
    if (next.error) this.#failures.push(next);
    else if (!next.isSaved) await this.#saveOutputs();
    this.#finished.shift();
    await this.#deliver(() => next.call.answer(next.error ? thrower(next.error) : () => this.#value(next.result)));
    return true;
  }

  #deliver(deliver: () => void): Promise<void> {
    if (this.#patience > 0) this.#patience = this.#fullPatience;
    return this.#turn(deliver);
  }

  /** A step with a short time limit must not spend all of it on a result that is no longer asked for. */
  get #fullPatience(): number {
    return Math.min(PATIENCE_MS, (this.#host.timeout ?? Number.POSITIVE_INFINITY) / 2);
  }

  #begin(calls: Call[]): void {
    // The loop answers the calls of a canceled task.
    if (this.#host.canceled.aborted) return;
    const begun = new Set(calls);
    this.#requested = this.#requested.filter((call) => !begun.has(call));
    for (const call of calls) {
      if (this.#refusal) {
        this.#spoil(call.scope);
        call.answer(thrower(this.#refusal));
      } else if (call.begin) {
        this.#running.add(call);
        call.begin();
      } else if (this.#wait) {
        const message = `the handler waits for ${this.#wait.stored} already; it can wait for one thing at a time`;
        call.answer(thrower(new TaskFailed(message, { code: "concurrent_waits", permanent: true })));
      } else {
        this.#wait = call;
      }
    }
  }

  /** Waits until something happens. Returns the end of the run instead, if that is what comes next. */
  async #idle(): Promise<Ending | undefined> {
    const { grace } = this.#host;
    const running = () => [...this.#running].map(({ stored }) => JSON.stringify(stored)).join(", ");
    if (this.#ending) {
      if (this.#running.size === 0) return this.#alarm.isRinging ? undefined : this.#ending;
      if (await this.#alarm.wait(this.#endedAt + grace - performance.now())) return undefined;
      this.#host.report(`the handler ended ${grace} ms ago; giving up the parts that are still running: ${running()}`);
      return this.#ending;
    }
    if (this.#journal.hasClaims || this.#requested.length > 0) {
      const began = performance.now();
      const isWoken = await this.#alarm.wait(this.#patience);
      this.#patience = isWoken ? this.#patience - (performance.now() - began) : 0;
    } else if (!this.#wait) {
      await this.#alarm.wait(Number.POSITIVE_INFINITY);
    } else if (this.#running.size > 0) {
      if (await this.#alarm.wait(grace)) return undefined;
      this.#host.report(
        `the wait ${JSON.stringify(this.#wait.stored)} begins when these parts have ended: ${running()}`,
      );
      await this.#alarm.wait(Number.POSITIVE_INFINITY);
    } else {
      await this.#save([], true);
      if (!(await this.#alarm.wait(SETTLE_MS))) return { outcome: this.#wait.outcome as Message };
    }
    return undefined;
  }

  /** Saves the outputs at the head of the queue. */
  async #saveOutputs(): Promise<void> {
    const end = this.#finished.findIndex(({ error }) => error);
    const outputs = this.#finished.slice(0, end < 0 ? undefined : end);
    await this.#save(outputs.map(({ result }) => result));
    for (const output of outputs) output.isSaved = true;
  }

  /** Saves results, after the failures that the handler has gone on from. Throws if the cluster refuses. */
  async #save(next: Message[], isBeforeWait = false): Promise<void> {
    // A handler that has ended has not gone on, nor has a part that has failed: the next attempt tries these again.
    const goesOn = (scope: Scope) => (scope === this.#root ? !this.#ending : !this.#failed.has(scope));
    const failures = this.#failures.splice(0).filter(({ call }) => goesOn(call.scope));
    if (failures.length + next.length === 0 && !isBeforeWait) return;
    const results = [...this.#journal.takeFormat(), ...failures.map(({ result }) => result), ...next];
    for (const batch of batches(results)) {
      const refused = await this.#host.save(this.#count, batch);
      if (refused) {
        const names = batch.map(({ name }) => JSON.stringify(name)).join(", ");
        throw new TaskFailed(`${refused.message}; not saved: ${names}`, { code: refused.code, permanent: true });
      }
      this.#count += batch.length;
    }
  }
}

function* batches(results: Message[]): Generator<Message[]> {
  let batch: Message[] = [];
  let bytes = 0;
  for (const result of results) {
    batch.push(result);
    bytes += NAME_BYTES_MAX + Buffer.byteLength(result.output_json ?? result.failure.message);
    if (bytes < SAVE_BYTES_MAX) continue;
    yield batch;
    [batch, bytes] = [[], 0];
  }
  if (batch.length > 0) yield batch;
}

/** What a saved result is to a call. */
function replay(saved: Message, kind: Kind, value: () => unknown): unknown {
  if (saved.result === "elapsed" && kind !== "run") return undefined;
  if (saved.result === "output_json" && kind !== "sleep") return value();
  if (saved.result === "failure" && kind === "run") throw restore(saved.failure);
  const message = `the saved result of ${JSON.stringify(saved.name)} does not come from \`task.${kind}\`; give the call another name`;
  throw new TaskFailed(message, { code: "unexpected_result", permanent: true });
}

function checkName(name: string, kind: Kind): void {
  // The name of a part is shortened, but that of a signal is what its sender gives.
  if (cut(name, kind === "signal" ? NAME_BYTES_MAX : Number.POSITIVE_INFINITY) === name) return;
  const limit = kind === "signal" ? ` of at most ${NAME_BYTES_MAX} bytes` : "";
  const message = `${JSON.stringify(String(name))}: expected a name that is a string of valid Unicode${limit}`;
  throw new TaskFailed(message, { code: "invalid_name", permanent: true });
}

function milliseconds(ms: number): number {
  // Strings, such as those of the environment, count as their numbers.
  const whole = ms === null ? Number.NaN : Math.ceil(ms);
  if (whole <= Number.MAX_SAFE_INTEGER) return whole;
  throw new RangeError(`expected a finite number of milliseconds, got ${ms}`);
}
