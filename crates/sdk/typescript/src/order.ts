/**
 * Whether two calls of a handler have the same order in every run.
 *
 * The order of turns is recorded, so what happens in them repeats. What a timer or I/O has delayed is known to come
 * after the code that started the timer or the I/O, and after nothing else. Hooks carry that knowledge along: every
 * promise and callback remembers what was known when it was made, and adds it to the *stretch* that runs it, which is
 * one callback of the event loop with all its microtasks.
 */

import { AsyncLocalStorage, createHook, executionAsyncResource } from "node:async_hooks";
import { subscribe } from "node:diagnostics_channel";

/** Knowledge of older calls is dropped, which can refuse a handler but never mislead one. */
const CALLS_MAX = 64;

/** The types of the resources that cannot delay a branch for long. */
const PROMPT_TYPES = new Set(["PROMISE", "TickObject", "Microtask", "Immediate"]);

/** The place of a call in the order. */
export interface Position {
  /** The first turn that certainly follows the call: the one that made it, or else the one that delivered its result. */
  turn: number;
}

/** What certainly came before. */
interface Past {
  readonly order: Order;
  readonly turn: number;
  /** Calls that no such turn covers. */
  readonly calls: readonly Position[];
}

/** The handler, or a part: what makes calls. */
export interface Scope {
  /** Stands for the run of the handler. */
  readonly order: Order;
  /** How the stored names of its calls begin. */
  readonly prefix: string;
  /** The latest call of each name. */
  readonly latest: Map<string, Position>;
}

/** The scope of the code that runs now. */
export const scopes = new AsyncLocalStorage<Scope>();

/** The key of a promise's or callback's past. A `WeakMap` would take a third of the time of a part. */
const PAST = Symbol("past");
type Resource = { [PAST]?: Past };
/** Node.js has no public way to ask whether a timer is over. */
type Timer = { _destroyed?: boolean };
/** Callbacks that continue a stretch, as promises do. */
const microtasks = new WeakSet<object>();
/** The runs that have made a call. Without any, the hooks are off, since they slow down all promises. */
const traced = new Set<Order>();
let stretch = 0;
let depth = 0;

const hook = createHook({
  init(_id, type, _trigger, resource: Resource) {
    if (type === "TickObject" || type === "Microtask") microtasks.add(resource);
    const scope = scopes.getStore();
    if (!scope || !traced.has(scope.order)) return;
    resource[PAST] = scope.order.past;
    if (!PROMPT_TYPES.has(type)) scope.order.hasTimerOrIo = true;
    if (type === "Timeout" && !scope.prefix) scope.order.timers?.add(resource as Timer);
  },
  before() {
    const resource = executionAsyncResource();
    if (depth++ === 0 && !(resource instanceof Promise || microtasks.has(resource))) stretch++;
    const past = (resource as Resource)[PAST];
    past?.order.learn(past);
  },
  after() {
    depth = Math.max(0, depth - 1);
  },
});

// The hook does not see a `fetch` over a connection that is open already.
subscribe("undici:request:create", () => {
  const scope = scopes.getStore();
  if (scope) scope.order.hasTimerOrIo = true;
});

/** The order of the calls in one run of a handler. */
export class Order {
  readonly #start: Past = { order: this, turn: 0, calls: [] };
  #past = this.#start;
  #stretch = -1;
  /** The start of the handler is turn 0. */
  #turn = -1;
  #isInTurn = false;
  /** The timers that were set outside of parts, if they are watched. */
  timers?: Set<Timer>;
  /** Whether the run is known to have started anything that may delay a branch. */
  hasTimerOrIo = false;

  /** Watches for timers until the next `close`. */
  watchTimers(): void {
    this.timers ??= new Set();
    this.trace();
  }

  get hasTimer(): boolean {
    for (const timer of this.timers ?? []) if (timer._destroyed) this.timers?.delete(timer);
    return Boolean(this.timers?.size);
  }

  /** What came before the code that runs now. */
  get past(): Past {
    return this.#stretch === stretch ? this.#past : this.#start;
  }

  beginTurn(): void {
    this.#isInTurn = true;
    this.#know(++this.#turn, []);
  }

  endTurn(): void {
    this.#isInTurn = false;
  }

  /** Notes a call that is made now. */
  call(): Position {
    if (!traced.has(this)) this.trace();
    if (this.#isInTurn) return { turn: this.#turn };
    const position = { turn: Number.POSITIVE_INFINITY };
    this.#know(this.past.turn, [...this.past.calls, position]);
    return position;
  }

  /** Notes that this turn delivers the result of a call. */
  delivered(position: Position): void {
    position.turn = Math.min(position.turn, this.#turn);
  }

  /** Whether the code that runs now comes after a call in every run. */
  follows(position: Position): boolean {
    const { turn, calls } = this.past;
    return position.turn <= turn || calls.includes(position);
  }

  learn(other: Past): void {
    const { past } = this;
    if (other === past) return;
    const news = other.calls.filter((call) => !this.follows(call));
    if (other.turn > past.turn || news.length) this.#know(Math.max(past.turn, other.turn), [...news, ...past.calls]);
  }

  close(): void {
    if (traced.delete(this) && traced.size === 0) hook.disable();
  }

  /** Follows its promises and callbacks until the next `close`. */
  trace(): void {
    if (traced.size === 0) {
      depth = 0;
      hook.enable();
    }
    traced.add(this);
  }

  #know(turn: number, calls: readonly Position[]): void {
    this.#stretch = stretch;
    this.#past = { order: this, turn, calls: calls.filter((call) => call.turn > turn).slice(-CALLS_MAX) };
  }
}
