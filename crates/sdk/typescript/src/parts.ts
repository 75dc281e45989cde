/**
 * One run of a handler: its parts, their saved results, and the waits between them.
 *
 * A single loop hands results to the handler, one in each turn and in the order in which they are saved. So a run that
 * replays takes the same way as the first. `crates/sdk/REPLAY.md` has the rules, which all SDKs share.
 */

import { setImmediate } from "node:timers";
import type { Draft } from "./connection.js";
import { type Duration, milliseconds, timeLimit } from "./duration.js";
import { encode, failure, TaskFailed, withoutStack } from "./failure.js";
import type { ModelUsage, Outcome, PartItem, SavedResult, TaskFailure } from "./generated/messages.js";
import { ambiguous, type Entry, increment, isPaid, Journal, type Kind, type Place } from "./journal.js";
import { parse } from "./json.js";
import { checkName, innerPrefix } from "./names.js";
import { Order, type Position, scopes } from "./order.js";
import { breathe, isOverdue } from "./pace.js";
import { Alarm, type Answer, answerable, never, signaled, thrower } from "./promises.js";
import { Publisher } from "./published.js";
import { ask } from "./questions.js";
import { failureData, isAnyOf, raised } from "./raises.js";
import { Report } from "./report.js";
import { batches, replay } from "./results.js";
import { retrying } from "./retry.js";
import { Scope } from "./scope.js";
import { changed, repeated, skipped } from "./skipped.js";
import { isLong, parseInSlices } from "./slices.js";
import { Strands, strands, type Traits } from "./strands.js";
import type { PartOptions, Usage } from "./task.js";
import { type AskRecorded, inTrial } from "./trials.js";
import { type Awaiting, type Wait, Waits } from "./waits.js";

/** A handler that waits is given up once nothing else has happened for this long. */
const SETTLE_MS = 10;
/** How long a saved result that no call has asked for holds back what follows it. */
const PATIENCE_MS = 5_000;
/** How long it holds back the call of a model or a tool, while a branch may be on its way to ask for it. */
const LONG_PATIENCE_MS = 60_000;
/** After so many refused calls, a handler that catches every error and tries again gets no more answers. */
const REFUSALS_MAX = 100;

export interface Host {
  /** Saves results behind the first `after`, and returns why that is impossible, if so. */
  save(after: number, results: SavedResult[]): Promise<TaskFailure | undefined>;
  /** Learns what a part has reported about a call of a model. */
  noteUsage?(usage: ModelUsage): void;
  /** Tells people why the task does not go on. */
  report(text: string): void;
  readonly canceled: AbortSignal;
  /** Time limit of the attempt in milliseconds. */
  readonly timeout?: number;
  /** How long running parts may delay the outcome, in milliseconds. */
  readonly grace: number;
  /** Whether sleeps and signals may be pending side by side. */
  readonly concurrentWaits?: boolean;
  /** Whether the run may be asked to go on after a wait. */
  readonly mayPark?: boolean;
  /** Learns of each call of the handler itself. */
  noteCall?(call: Made): void;
  /** Whether a part of the handler itself may begin. If not, it is held: the run takes it for a wait. */
  mayBegin?(stored: string): boolean;
  /** For a run in which no part begins, and which is to find all that would. */
  readonly allowsRepeats?: boolean;
  /** Set if the task belongs to a trial. */
  readonly askRecorded?: AskRecorded;
}

/** A part or a wait, as it was asked for. */
export interface Made extends Pick<Wait, "stored" | "awaited" | "options"> {
  readonly name: string;
  readonly kind: Kind;
}

/** How a run has ended: with the `result` of a message `Outcome`, or with an error. */
export type Ending = { outcome: Draft<Outcome> } | { error: unknown };

/** A call that has no saved result. */
export interface Call extends Wait {
  /** For a part. */
  readonly begin?: () => void;
  /**
   * Whether it may have ended unsaved in an earlier run. Saved results may then follow from it, and not hold it back.
   */
  readonly isUnsaved?: boolean;
  readonly traits?: Traits;
  readonly place?: Place;
}

/** A part whose function has ended. */
interface Finished {
  readonly call: Call;
  readonly result: SavedResult;
  /** What is saved just before that. */
  readonly notes: SavedResult[];
  /** Throws its error, if it has failed. */
  readonly fail?: () => never;
  /** Also for an error that is not to be saved. */
  isSaved?: boolean;
  /** Whether a branch has gone on from its error to another call, after the part around it had failed. */
  hasSequel?: boolean;
}

export class Parts {
  readonly #host: Host;
  readonly #journal = new Journal();
  readonly #publisher = new Publisher(this.#journal);
  readonly strands = new Strands();
  /** Set in a conversation, whose state other turns may change during a wait. */
  turn?: { beforeWait(name: string): Promise<void>; afterWait(name: string, letsPass?: boolean): Promise<void> };
  readonly order = new Order();
  readonly #root = new Scope(this.order, "");
  #deliveredAt = performance.now();
  /** The saved results that are too long to be parsed within a turn. */
  #long: SavedResult[] = [];
  /** The values that need no parsing any more, until they are delivered. */
  readonly #parsed = new Map<SavedResult, unknown>();
  #count = 0;
  #requested: Call[] = [];
  readonly #running = new Set<Call>();
  readonly #finished: Finished[] = [];
  /** Delivered failures, which count only if the handler goes on after them. */
  #failures: Finished[] = [];
  readonly #waits = new Waits();
  /** The promises of waits, with their calls unless they have a result. */
  readonly #promised = new WeakMap<Promise<unknown>, Call | undefined>();
  readonly #groups = new Map<string, number>();
  /** A promise while a large output is written. */
  #ending?: Ending | Promise<Ending>;
  #endedAt = 0;
  /** Why no further call is taken. */
  #refusal?: TaskFailed;
  #refusals = 0;
  /** What is left of the time for which calls may be held back; none once it has run out. */
  #patience: number;
  #isClosed = false;
  /** Whether the handler has made a call while it had no task. */
  #hasLostCall = false;
  /** Rings whenever the loop may have something to do. */
  readonly #alarm = new Alarm();

  constructor(saved: readonly SavedResult[], host: Host) {
    this.#host = host;
    this.#add(saved);
    this.#patience = this.#fullPatience;
  }

  /** The number of saved results. */
  get count(): number {
    return this.#count;
  }

  /** Whether a run that has given its task back is where a replay would be. That would start parts and timers anew. */
  get canResume(): boolean {
    const hasMoved = this.#ending || this.#refusal || this.#hasLostCall;
    return Boolean(this.#host.mayPark) && !hasMoved && !this.hasAbandoned && !this.order.hasTimer;
  }

  /** Whether parts are running, or still were when the run ended. */
  get hasAbandoned(): boolean {
    return this.#running.size > 0;
  }

  get isInPart(): boolean {
    return this.#scope() !== this.#root;
  }

  /** Runs a handler until it has ended or waits. */
  execute(handler: () => unknown): Promise<Ending> {
    const run = async () => {
      try {
        const text = encode(await handler());
        const completed = (output_json: string): Ending => ({ outcome: { output_json } });
        this.#end(typeof text === "string" ? completed(text) : text.then(completed, (error: unknown) => ({ error })));
      } catch (error) {
        this.#end({ error });
      }
    };
    return this.#drive(() => scopes.run(this.#root, run));
  }

  /** Takes the results since the handler began to wait. Returns whether it can `resume` as a replay would go on. */
  extend(saved: readonly SavedResult[]): boolean {
    if (!this.canResume) return false;
    const waits = new Map([...this.#waits.pending].map((wait) => [wait.stored, wait]));
    for (const entry of this.#add(saved)) {
      const { result } = entry;
      const wait = waits.get(result.name);
      if (wait?.kind) {
        const { kind, answer, options } = wait;
        this.#waits.pending.delete(wait);
        this.#journal.reserve(entry);
        this.#journal.claim(entry, kind, () => answer(() => replay(result, kind, () => this.#value(result), options)));
      } else if (this.#journal.missed.has(result.name)) {
        // Another worker has saved a result for a call that this run has left without one.
        return false;
      }
    }
    this.#isClosed = false;
    return true;
  }

  /** Like `execute`, from where the handler waits. */
  resume(): Promise<Ending> {
    return this.#drive();
  }

  #add(saved: readonly SavedResult[]): Entry[] {
    const entries = this.#journal.extend(this.#count, saved);
    this.#count += saved.length;
    this.#long = saved.filter((result) => isLong(result.output_json));
    return entries;
  }

  async #drive(start?: () => unknown): Promise<Ending> {
    const wake = () => this.#alarm.ring();
    this.#host.canceled.addEventListener("abort", wake);
    if (this.#host.mayPark) this.order.watchTimers();
    else if (this.#count > 0) this.order.trace();
    try {
      for (const result of this.#long) this.#parsed.set(result, await parseInSlices(result.output_json as string));
      if (start) await this.#turn(start);
      for (;;) {
        this.#alarm.reset();
        this.#host.canceled.throwIfAborted();
        const ending = await (this.#advance() ?? this.#idle());
        if (ending) return ending;
      }
    } catch (error) {
      // The task is canceled, or the cluster has refused to save.
      this.#refusal ??= error as TaskFailed;
      const unanswered = [...this.#requested, ...this.#finished.map(({ call }) => call), ...this.#waits.pending];
      for (const call of unanswered) call.answer(thrower(error));
      for (let deliver = this.#journal.take(false); deliver; deliver = this.#journal.take(false)) deliver();
      return { error: this.#refusal };
    } finally {
      this.#isClosed = true;
      this.#host.canceled.removeEventListener("abort", wake);
      this.order.close();
    }
  }

  /** Being `async`, it adopts its result a microtask later, and so comes after the calls that are made beside it. */
  async run(name: string, work: () => unknown, options: PartOptions = {}): Promise<unknown> {
    const attempts =
      options.retry && retrying(work, options, this.#host.canceled, () => !this.#ending && !this.#refusal);
    const [gate, begin] = signaled();
    const { promise, call } = this.#call(name, "run", { begin, isUnsaved: Boolean(options.unsaved?.length) }, options);
    if (!call) return promise;
    const [{ askRecorded }, real] = [this.#host, attempts ?? work];
    const chosen = askRecorded ? inTrial(askRecorded, name, call.stored, real, options) : real;
    void this.#work(gate, call, chosen, options);
    return promise;
  }

  sleep(duration: Duration): Promise<unknown> {
    return this.wait("sleep", () => {
      const for_ms = Math.ceil(milliseconds(duration, "sleep"));
      return ["sleep", for_ms > 0 ? { for_ms } : undefined];
    });
  }

  /** Waits for a signal, and returns its payload; `undefined` if the time is over first. */
  signal(signal: string, timeout?: Duration): Promise<unknown> {
    return this.wait("signal", () => [signal, { signal, for_ms: timeLimit(timeout) }]);
  }

  /** Takes a wait. `describe` gives its name and what it waits for; without that, it is over at once. */
  wait(kind: Exclude<Kind, "run">, describe: () => [string, Awaiting | undefined, Traits?]): Promise<unknown> {
    let made: { promise?: Promise<unknown>; call?: Call };
    try {
      const [name, awaited, traits] = describe();
      // It may be withdrawn before anybody looks at it.
      if (awaited instanceof Promise) awaited.catch(() => {});
      const isBeside = traits?.isPassive || traits?.isLocal || strands.getStore();
      const waitsAlone = (kind === "sleep" || kind === "signal") && !isBeside;
      const isShared = !waitsAlone || this.#host.concurrentWaits || this.#scope() !== this.#root;
      const letsPass = kind === "ask" || kind === "call";
      made = this.#call(name, kind, awaited && { awaited, isShared, traits: { ...traits, letsPass } });
      const { turn } = this;
      if (turn && made.promise && !traits?.isPassive) {
        turn.beforeWait(name).catch((error) => this.fail(error));
        const after = () => turn.afterWait(name, letsPass);
        made.promise = made.promise.then(
          // A condition that has come true must still hold when its wait returns.
          (result) => (traits?.condition && result ? result : after().then(() => result)),
          (error) => after().then(thrower(error)),
        );
      }
    } catch (error) {
      made = { promise: Promise.reject(error) };
    }
    const promise = made.promise ?? Promise.resolve();
    this.#promised.set(promise, made.call);
    return promise;
  }

  /** Ends a wait with a result that is not saved. A replay comes to it at the same point. */
  interrupt(answer: Answer, result: unknown): void {
    this.#drop((call) => call.answer === answer);
    answer(() => result);
  }

  #drop(isDropped: (call: Wait) => boolean): void {
    for (const call of [...this.#requested, ...this.#waits.pending].filter(isDropped)) {
      this.#waits.pending.delete(call);
      this.strands.end(call.answer);
    }
    this.#requested = this.#requested.filter((call) => !isDropped(call));
  }

  /** Fails the attempt, as an error of the handler would. */
  fail(error: unknown): void {
    this.#end({ error });
  }

  publish(name: string, value: unknown): void {
    this.#hasLostCall ||= this.#isClosed;
    this.#publisher.set(name, value);
    this.#alarm.ring();
  }

  ask(describe: () => [string, Awaiting, Traits?]): Promise<unknown> {
    return ask(describe, (described) => this.wait("ask", described), this.#promised);
  }

  /** For each held part that would begin in the midst of the saved results: the names of those that follow. */
  skipped(): Map<string, string[]> {
    const held = ([...this.#waits.pending] as Call[]).filter(({ begin, scope }) => begin && !scope.isRerun);
    const found = held.map(({ stored, place }) => [stored, skipped(place).map(({ name }) => name)] as const);
    return new Map(found.filter(([, names]) => names.length > 0));
  }

  /** Whether an earlier run has saved a result for the first call of a name in this scope. */
  has(name: string): boolean {
    return this.#journal.has(this.#scope().prefix, name);
  }

  /** The name and the result of the first of several waits that ends. The others are withdrawn. */
  async waitAny(waits: Record<string, Promise<unknown>>): Promise<{ name: string; value: unknown }> {
    const entries = Object.entries(waits);
    if (entries.length === 0 || entries.some(([, promise]) => !this.#promised.has(promise))) {
      throw new TypeError("waitAny: expected at least one promise of `sleep`, `signal`, `call` or `ask`, and no other");
    }
    const current = () => new Set(entries.flatMap(([, promise]) => this.#promised.get(promise) ?? []));
    for (const call of current()) call.isShared = true;
    try {
      return await Promise.race(entries.map(async ([name, promise]) => ({ name, value: await promise })));
    } finally {
      const calls = current();
      this.#drop((call) => calls.has(call));
      // A later `waitAny` would wait in vain for a loser.
      for (const [, promise] of entries) this.#promised.delete(promise);
    }
  }

  async renew(input: string | Promise<string>): Promise<unknown> {
    const renew_json = typeof input === "string" ? input : await input;
    const scope = this.#scope();
    const refused = this.#refuse(scope);
    if (refused) return refused;
    this.#checkWait(scope, "renew");
    const [promise, answer] = answerable();
    this.strands.begin(answer, "renew");
    this.#requested.push({ scope, stored: "renew", answer, renew_json });
    this.#alarm.ring();
    return promise;
  }

  /** Numbers a group like a call. Returns its label, and a function that acts in the scope of this call. */
  group(name: string): [string, <T>(act: () => T) => T] {
    const scope = this.#scope();
    checkName(name, "run");
    this.#position(scope, `${name}:`, "run");
    const number = increment(this.#groups, JSON.stringify([scope.prefix, name]));
    return [number === 1 ? name : `${name}#${number}`, (act) => scopes.run(scope, act)];
  }

  reportUsage(usage: Usage): void {
    const { part } = this.#scope();
    if (!part) throw new TypeError("reportUsage: call it inside the part that calls the model, so that it counts once");
    const reported = part.report.add(usage);
    this.#host.noteUsage?.(reported);
  }

  /** Sets the items of the part that is running. */
  keepItems(items: PartItem[]): void {
    const { part } = this.#scope();
    if (part) part.report.items = items;
  }

  /** Takes a call. Without a saved result and without an `action`, it is over at once. */
  #call(
    name: string,
    kind: Kind,
    action?: Pick<Call, "begin" | "isUnsaved" | "awaited" | "isShared" | "traits">,
    options?: PartOptions,
  ): { promise?: Promise<unknown>; call?: Call } {
    const scope = this.#scope();
    const refused = this.#refuse(scope);
    if (refused) return { promise: refused };
    if (kind !== "run") this.#checkWait(scope, kind);
    checkName(name, kind);
    const position = this.#position(scope, name, kind);
    const { stored, entry } = this.#fatally(scope, () => this.#journal.find(scope.prefix, name, kind));
    if (scope === this.#root) this.#host.noteCall?.({ name, kind, stored, awaited: action?.awaited, options });
    const [[promise, settle], traits] = [answerable(), action?.traits];
    const answer = (result: () => unknown) => {
      this.order.delivered(position);
      this.strands.end(answer);
      settle(traits?.convert ? () => traits.convert?.(result()) : result);
    };
    if ((entry || action) && (scope === this.#root || kind !== "run")) this.strands.begin(answer, stored, traits);
    this.#alarm.ring();
    if (entry) {
      const result = () => replay(entry.result, kind, () => this.#value(entry.result), options);
      const isReady = () => !traits?.isPassive || Boolean(this.#ending) || this.strands.mayReceive;
      this.#journal.claim(entry, kind, () => answer(result), isReady);
      return { promise };
    }
    if (!action) return {};
    if (action.isUnsaved) scope.isRerun = true;
    const call = { scope, stored, kind, answer, options, place: this.#journal.place(scope.prefix), ...action };
    this.#requested.push(call);
    return { promise, call };
  }

  #value(result: SavedResult): unknown {
    const value = this.#parsed.get(result);
    return this.#parsed.delete(result) ? value : parse(result.output_json as string);
  }

  #scope(): Scope {
    const scope = scopes.getStore();
    return scope?.order === this.order ? scope : this.#root;
  }

  /** The answer to a call that comes too late, if it does. */
  #refuse(scope: Scope): Promise<never> | undefined {
    this.#hasLostCall ||= this.#isClosed;
    // An error that nobody waits for would end the process.
    if (this.#isClosed && !this.#refusal) return never();
    const { canceled } = this.#host;
    const reason: unknown = this.#refusal ?? (canceled.aborted ? canceled.reason : undefined);
    if (reason !== undefined) {
      scope.spoil();
      return this.#refusals++ < REFUSALS_MAX ? Promise.reject(reason) : never();
    }
    // A part that is running may finish its work.
    return this.#ending && scope === this.#root ? never() : undefined;
  }

  #checkWait(scope: Scope, what: string): void {
    const part = scope.around.find(({ options }) => what === "renew" || !options.canWait);
    if (!part) return;
    const message = `\`task.${what}\` was called inside the part ${JSON.stringify(part.call.stored)}, which cannot wait; call it between parts`;
    throw new TaskFailed(message, { code: "wait_in_part", permanent: true });
  }

  /** Notes a call. Ends the task if it could swap its number with the previous call of its name in another run. */
  #position(scope: Scope, name: string, kind: Kind): Position {
    const previous = scope.latest.get(name);
    if (kind !== "sleep" && previous && !this.order.follows(previous)) {
      const reason = "they are made in different branches, whose order depends on a timer or on I/O outside of parts";
      this.#fatally(scope, thrower(ambiguous(name, reason)));
    }
    const position = this.order.call();
    if (kind !== "sleep") scope.latest.set(name, position);
    return position;
  }

  /** Calls a function. What that throws is the outcome of the task, whatever the handler does with it. */
  #fatally<T>(scope: Scope, act: () => T): T {
    try {
      return act();
    } catch (error) {
      scope.spoil();
      this.#refusal ??= error as TaskFailed;
      this.#end({ error });
      this.#ending = { error: this.#refusal };
      throw error;
    }
  }

  #end(ending: Ending | Promise<Ending>): void {
    if (!this.#ending) this.#endedAt = performance.now();
    this.#ending ??= ending;
    this.#alarm.ring();
  }

  async #work(gate: Promise<unknown>, call: Call, work: () => unknown, options: PartOptions): Promise<void> {
    // This function goes on in the context of its caller, which the loop does not have.
    await gate;
    const { stored: name } = call;
    const report = new Report(options);
    const scope = new Scope(this.order, innerPrefix(name), { call, options, report });
    // An earlier run may have needed more attempts, each with parts of its own.
    if (options.retry) scope.isRerun = true;
    let finished: Finished;
    try {
      const output = await scopes.run(scope, work);
      const text = this.#fatally(scope, () => encode(output, `the result of ${JSON.stringify(name)}`));
      const output_json =
        typeof text === "string" ? text : await text.catch((error) => this.#fatally(scope, thrower(error)));
      const result = { name, output_json, failure_json: "", part: report.finish() };
      finished = { call, result, notes: report.earlierCalls() };
      // A string is read back as it was, and nobody can change it meanwhile.
      if (typeof output === "string") this.#parsed.set(result, output);
      else if (isLong(output_json)) this.#parsed.set(result, await parseInSlices(output_json));
    } catch (error) {
      const failed = failure(error, "failed");
      const failure_json = failureData(error, options.raises);
      const result = { name, failure: withoutStack(failed), failure_json, part: report.finish() };
      const isSaved = isAnyOf(error, options.unsaved);
      const fail = thrower(isSaved ? error : raised(failed, failure_json, options.raises, error));
      finished = { call, result, notes: report.earlierCalls(), fail, isSaved };
      scope.hasFailed = true;
    }
    this.#running.delete(call);
    if (this.#isClosed && !this.#refusal) return;
    if (scope.isSpoiled || this.#isClosed) {
      const reason: unknown = this.#refusal ?? this.#host.canceled.reason;
      call.scope.spoil();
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
        this.order.beginTurn();
        act();
      });
      setImmediate(() => {
        if (isPostponed) return resolve(breathe().then(() => this.#turn(act)));
        this.order.endTurn();
        resolve();
      });
    });
  }

  /** Does the next thing that needs no waiting, if there is any. */
  #advance(): Promise<void> | undefined {
    const fulfilled = this.strands.fulfilled;
    if (fulfilled) return this.#turn(() => this.interrupt(fulfilled.answer, true));
    const published = this.#publisher.take();
    if (published.length > 0) return this.#send(published);
    const isPatient = this.#patience > 0 && !this.#ending;
    const deliver = this.#journal.take(isPatient);
    if (deliver) return this.#deliver(deliver);
    const isDue = (call: Call) => call.isUnsaved || this.#journal.isReplayed(call.scope.prefix, isPatient);
    const due = this.#requested.filter((call) => isDue(call) && !this.#mayRepeat(call));
    if (due.length > 0) return this.#admit(due);
    const next = this.#finished[0];
    return next && this.#conclude(next);
  }

  /** Lets calls begin that have no saved results. */
  #admit(calls: Call[]): Promise<void> {
    // A part that ends unsaved has to run again before the handler comes to the question that follows it.
    if (!calls.some(isUnsaved) && !this.#running.values().some(isUnsaved)) {
      for (const { scope, stored, begin } of calls) if (begin) this.#journal.checkObjections(scope.prefix, stored);
    }
    const begin = () => this.#turn(() => this.#begin(calls));
    // The next worker must not take another way than this one.
    return this.#save([])?.then(begin) ?? begin();
  }

  /** Delivers the first of the finished parts. An output is saved before, together with those that follow it. */
  async #conclude(next: Finished): Promise<void> {
    if (!next.isSaved && next.fail) {
      this.#failures.push(next);
    } else if (!next.isSaved) {
      const end = this.#finished.findIndex(({ fail }) => fail);
      const outputs = this.#finished.slice(0, end < 0 ? undefined : end);
      await this.#save(outputs);
      for (const output of outputs) output.isSaved = true;
    }
    this.#finished.shift();
    const { scope } = next.call;
    let [hadFailed, requested] = [false, 0];
    await this.#deliver(() => {
      // Within the turn, because a timer may make a call before that begins.
      [hadFailed, requested] = [scope.hasFailed, this.#requested.length];
      next.call.answer(next.fail ?? (() => this.#value(next.result)));
    });
    // The number of that call depends on this delivery, so the next attempt has to repeat it.
    next.hasSequel = hadFailed && this.#requested.slice(requested).some((call) => call.scope === scope);
  }

  /** Whether a call has to wait for another branch to ask for a result. Throws once that has taken too long. */
  #mayRepeat(call: Call): boolean {
    if (!isPaid(call.options?.kind) || this.#host.allowsRepeats) return false;
    const calls = [call, ...call.scope.around.map((part) => part.call)];
    const places = calls.filter(({ scope }) => !scope.isRerun).map(({ place }) => place);
    const result = repeated(places, () => this.#journal.hasNamesake(call.stored));
    if (!result) return false;
    const hasOthers = this.#finished.length > 0 || [...this.#running].some((other) => !calls.includes(other));
    const longest = Math.min(LONG_PATIENCE_MS, (this.#host.timeout ?? Number.POSITIVE_INFINITY) / 2);
    const mayBeLate = hasOthers || this.order.hasTimerOrIo || this.#requested.some(isPlain);
    const patience = mayBeLate ? longest : this.#fullPatience;
    if (this.#ending || performance.now() - this.#deliveredAt >= patience) throw changed(call.stored, result);
    return true;
  }

  #deliver(deliver: () => void): Promise<void> {
    this.#deliveredAt = performance.now();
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
        call.scope.spoil();
        call.answer(thrower(this.#refusal));
      } else if (call.begin && call.scope === this.#root && this.#host.mayBegin?.(call.stored) === false) {
        this.#waits.begin({ ...call, awaited: {}, isShared: true });
      } else if (call.begin) {
        this.strands.end(call.answer);
        this.#running.add(call);
        call.begin();
      } else {
        this.#waits.begin(call);
      }
    }
  }

  /** Waits until something happens. Returns the end of the run instead, if that is what comes next. */
  async #idle(): Promise<Ending | undefined> {
    const { grace } = this.#host;
    // A part that waits ends with this run, and runs again in the next.
    const waiting = new Set([...this.#waits.pending].flatMap(({ scope }) => scope.around.map(({ call }) => call)));
    const isBusy = [...waiting].filter((call) => this.#running.has(call)).length < this.#running.size;
    const running = () => names([...this.#running].filter((call) => !waiting.has(call)));
    if (this.#ending) {
      if (!isBusy) return this.#alarm.isRinging ? undefined : this.#ending;
      if (await this.#alarm.wait(this.#endedAt + grace - performance.now())) return undefined;
      this.#host.report(`the handler ended ${grace} ms ago; giving up the parts that are still running: ${running()}`);
      return this.#ending;
    }
    if (this.#journal.isHeldBack) {
      await this.#alarm.wait(Number.POSITIVE_INFINITY);
    } else if (this.#journal.hasClaims || this.#requested.length > 0) {
      const began = performance.now();
      const isWoken = await this.#alarm.wait(this.#patience > 0 ? this.#patience : SETTLE_MS);
      this.#patience = isWoken ? this.#patience - (performance.now() - began) : 0;
    } else if (!this.strands.areWaiting(this.#waits.pending)) {
      if (this.#waits.pending.size > 0 && this.#running.size === 0 && !(await this.#alarm.wait(grace))) {
        this.#host.report("the handler gets no update while it waits outside of parts: use `task.waitUntil`");
      }
      await this.#alarm.wait(Number.POSITIVE_INFINITY);
    } else if (isBusy) {
      if (await this.#alarm.wait(grace)) return undefined;
      this.#host.report(`the wait ${names([...this.#waits.pending])} begins when these parts have ended: ${running()}`);
      await this.#alarm.wait(Number.POSITIVE_INFINITY);
    } else {
      await this.#save([], true);
      if (!(await this.#alarm.wait(SETTLE_MS))) return { outcome: await this.#waits.outcome(this.strands) };
    }
    return undefined;
  }

  /** Saves results, after the failures that the handler has gone on from. Throws if the cluster refuses. */
  #save(next: Finished[], isBeforeWait = false): Promise<void> | undefined {
    // A handler that has ended has not gone on, nor has a part that has failed: the next attempt tries these again.
    const goesOn = (scope: Scope) => (scope === this.#root ? !this.#ending : !scope.hasFailed);
    const failures = this.#failures.splice(0).filter(({ call, hasSequel }) => hasSequel || goesOn(call.scope));
    if (failures.length + next.length === 0 && !isBeforeWait) return undefined;
    const results: SavedResult[] = [];
    for (const { notes, result } of failures.concat(next)) {
      if (notes.length > 0) this.#journal.needFormat();
      results.push(...notes, result);
    }
    return this.#send(results);
  }

  async #send(results: SavedResult[]): Promise<void> {
    for (const batch of batches([...this.#journal.takeFormat(), ...results])) {
      const refused = await this.#host.save(this.#count, batch);
      if (refused) {
        const names = batch.map(({ name }) => JSON.stringify(name)).join(", ");
        throw new TaskFailed(`${refused.message}; not saved: ${names}`, { code: refused.code, permanent: true });
      }
      this.#count += batch.length;
    }
  }
}

function isUnsaved(call: Call): boolean {
  return Boolean(call.isUnsaved);
}

function isPlain({ begin, options }: Call): boolean {
  return Boolean(begin) && !isPaid(options?.kind);
}

function names(calls: Call[]): string {
  return calls.map(({ stored }) => JSON.stringify(stored)).join(", ");
}
