/** Parts of a task: their saved results, and the waits between them. */

import { setTimeout as sleep } from "node:timers/promises";
import type { Message } from "./connection.js";
import { cut, encode, type Failure, failure, TaskFailed } from "./failure.js";

/** A handler that waits is given up once nothing else has begun for this long. */
const SETTLE_MS = 10;
const NAME_BYTES_MAX = 128;

/** The parts of a task that are finished, and what its handler waits for. */
export class Parts {
  readonly #saved: Map<string, Message>;
  readonly #names = new Map<string, number>();
  readonly #task: string;
  readonly #send: (save: Message) => Promise<Failure | undefined>;
  readonly #canceled: AbortSignal;
  #count: number;
  /** Failures that count only if the handler goes on after them. */
  #failures: Message[] = [];
  #saving: Promise<void> = Promise.resolve();
  #begun = 0;
  #running = 0;
  #wait?: string;
  #isOver = false;
  #suspend!: (outcome: Message) => void;
  /** The outcome of a handler that waits or starts over. It is never continued: the task is handed out again. */
  readonly suspended = new Promise<Message>((resolve) => {
    this.#suspend = resolve;
  });

  constructor(
    task: string,
    saved: Message[],
    send: (save: Message) => Promise<Failure | undefined>,
    canceled: AbortSignal,
  ) {
    this.#task = task;
    this.#saved = new Map(saved.map((result) => [result.name, result]));
    this.#count = saved.length;
    this.#send = send;
    this.#canceled = canceled;
  }

  async run(name: string, work: () => unknown): Promise<unknown> {
    const id = await this.#next(name);
    const saved = this.#saved.get(id);
    if (saved) return result(id, saved);
    this.#begun++;
    this.#running++;
    try {
      // The next worker must not take another way than this one.
      await this.#save();
      let output: unknown;
      try {
        output = await work();
      } catch (error) {
        this.#failures.push({ name: id, failure: failure(error) });
        // The same that later runs of the handler get.
        throw error instanceof TaskFailed ? error : new TaskFailed(failure(error).message, { cause: error });
      }
      const output_json = encode(output, `the result of ${JSON.stringify(id)}`);
      await this.#save({ name: id, output_json });
      return JSON.parse(output_json);
    } finally {
      this.#running--;
    }
  }

  /** Waits for a signal, and returns its payload; `undefined` if the time is over first. */
  async suspend(name: string, signal: string, ms?: number): Promise<unknown> {
    const id = await this.#next(name);
    const saved = this.#saved.get(id);
    if (saved) return saved.result === "elapsed" ? undefined : result(id, saved);
    if (ms !== undefined && !(ms > 0 && ms < Number.POSITIVE_INFINITY)) {
      throw new RangeError(`expected a positive number of milliseconds, got ${ms}`);
    }
    return this.giveBack(id, { wait: { name: id, signal, for_ms: Math.ceil(ms ?? 0) } });
  }

  /** Ends the handler with this outcome, once its running parts are finished. */
  async giveBack(name: string, outcome: Message): Promise<never> {
    await this.#save();
    if (this.#wait) {
      const message = `the handler waits for ${this.#wait} already; it can wait for one thing at a time`;
      throw new TaskFailed(message, { code: "concurrent_waits", permanent: true });
    }
    this.#wait = name;
    try {
      await this.#settle();
      await this.#save();
    } catch (error) {
      this.#wait = undefined;
      throw error;
    }
    if (!this.#isOver) this.#suspend(outcome);
    return never();
  }

  /** Waits until no part is running, such as those beside one that has failed. After that, none begins. */
  async end(): Promise<void> {
    this.#isOver = true;
    // Those that begin in the same turn are counted in the next one.
    await null;
    while (this.#running) await sleep(SETTLE_MS);
  }

  async #settle(): Promise<void> {
    for (let begun = -1; this.#running || begun !== this.#begun; ) {
      begun = this.#begun;
      await sleep(SETTLE_MS);
    }
  }

  /** The name under which a result is saved: a repeated name gets a number. */
  #next(name: string): Promise<string> | string {
    this.#canceled.throwIfAborted();
    if (this.#isOver) return never();
    if (cut(name, NAME_BYTES_MAX) !== name) {
      const message = `${JSON.stringify(name)}: expected a name of at most ${NAME_BYTES_MAX} bytes`;
      throw new TaskFailed(message, { code: "invalid_name", permanent: true });
    }
    const uses = (this.#names.get(name) ?? 0) + 1;
    this.#names.set(name, uses);
    return uses === 1 ? name : `${name}#${uses}`;
  }

  /** Saves a result, after the failures that the handler has gone on from. */
  async #save(next?: Message): Promise<void> {
    const failures = this.#failures.splice(0);
    // It has not gone on if it has ended.
    const results = [...(this.#isOver ? [] : failures), ...(next ? [next] : [])];
    if (results.length === 0) return;
    const saved = this.#saving.then(async () => {
      const refused = await this.#send({ task: this.#task, after: this.#count, results });
      if (refused) throw new TaskFailed(refused.message, refused);
      this.#count += results.length;
    });
    this.#saving = saved.catch(() => {});
    await saved;
  }
}

function never(): Promise<never> {
  return new Promise(() => {});
}

function result(name: string, saved: Message): unknown {
  if (saved.result === "output_json") return JSON.parse(saved.output_json);
  if (saved.result === "failure") throw new TaskFailed(saved.failure.message, saved.failure);
  const message = `the saved result of ${JSON.stringify(name)} is the end of a wait, not what the handler expects`;
  throw new TaskFailed(message, { code: "unexpected_result", permanent: true });
}
