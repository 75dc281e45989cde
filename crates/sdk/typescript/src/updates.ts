/**
 * Updates: requests of clients that a handler answers. And the questions that it may withdraw meanwhile.
 *
 * The names of the parts and waits are stored. `workers.proto` says what a node makes of them.
 */

import { type Duration, timeLimit } from "./duration.js";
import { cut, TaskFailed } from "./failure.js";
import type { Value } from "./json.js";
import type { Parts } from "./parts.js";
import { type OpenQuestion, strands } from "./strands.js";
import type { PartOptions } from "./task.js";

export const SIGNAL_PREFIX = "#update/";
const NAME_BYTES_MAX = 64;
const REASON_BYTES_MAX = 4 << 10;
const WITHDRAWN = "The user has withdrawn this request. Do not make the call again.";

/** A client's request, which waits for an answer. */
export interface Update<Payload = Value> {
  readonly id: string;
  readonly name: string;
  readonly payload: Payload;
  /** Saves the value that the client gets. */
  reply(value?: unknown): Promise<void>;
  /** Gives the client the error `update_refused` with this text. */
  refuse(reason: string): Promise<void>;
}

/** Those of one run of a handler. */
export class Updates {
  readonly #parts: Parts;
  readonly #functions = new Map<string, (payload: Value) => unknown>();
  readonly #unanswered = new Set<Update>();
  readonly #ending = new Set<object | undefined>();

  constructor(parts: Parts) {
    this.#parts = parts;
  }

  /** Whether `finish` has anything to do. */
  get isBusy(): boolean {
    return this.#parts.strands.alive.size + this.#unanswered.size > 0;
  }

  get questions(): OpenQuestion[] {
    return this.#parts.strands.questions.flatMap(({ question }) => question ?? []);
  }

  receive(name: string, timeout?: Duration, isPassive = false): Promise<unknown> {
    const convert = (sent: Value) => sent && this.#take(name, sent.id, sent.payload);
    return this.#parts.wait("signal", () => {
      checkName(name);
      return [`update:${name}`, { signal: SIGNAL_PREFIX + name, for_ms: timeLimit(timeout) }, { convert, isPassive }];
    });
  }

  register(name: string, answer: (payload: Value) => unknown): void {
    checkName(name);
    if (typeof answer !== "function") {
      throw new TypeError("onUpdate: expected a function that takes the payload and returns the reply");
    }
    this.#checkScope("onUpdate");
    if (!this.#functions.has(name)) this.#listen(name).catch((error) => this.#parts.fail(error));
    this.#functions.set(name, answer);
  }

  async until(condition: () => unknown, timeout?: Duration): Promise<boolean> {
    if (condition()) return true;
    const traits = { condition, isLocal: timeout === undefined };
    return Boolean(await this.#parts.wait("sleep", () => ["until", { for_ms: timeLimit(timeout) }, traits]));
  }

  /** Leaves no update without an answer, before the handler's saved results are gone. */
  async finish(how: string): Promise<void> {
    this.#ending.add(strands.getStore());
    await this.until(() => this.#parts.strands.alive.isSubsetOf(this.#ending));
    for (const update of this.#unanswered) await update.refuse(`the handler has ${how} without a reply`);
  }

  async withdraw(question?: OpenQuestion, reason?: string): Promise<boolean> {
    this.#checkScope("withdraw");
    const parts = this.#parts;
    const rejected = { approved: false, decision: "reject", value: null, reason: reason || WITHDRAWN, by: null };
    let hasWithdrawn = false;
    for (const open of parts.strands.questions.filter((one) => !question || one.question === question)) {
      if (!(await parts.run("withdraw", () => parts.strands.has(open), about("withdrawal", open.stored)))) continue;
      parts.interrupt(open.answer, rejected);
      hasWithdrawn = true;
    }
    return hasWithdrawn;
  }

  #checkScope(method: string): void {
    if (!this.#parts.isInPart) return;
    const message = `\`task.${method}\` was called inside a part, which does not run again; call it in the handler`;
    throw new TaskFailed(message, { code: "wait_in_part", permanent: true });
  }

  #take(name: string, id: string, payload: Value): Update {
    const answer = async (kind: string, value: unknown) => {
      if (!this.#unanswered.has(update))
        throw new Error(`this update ${JSON.stringify(name)} has been answered already`);
      await this.#parts.run(`reply:${id}`, () => value, about(kind, id));
      this.#unanswered.delete(update);
    };
    const refuse = (reason: string) => answer("refusal", cut(reason, REASON_BYTES_MAX));
    const update: Update = { id, name, payload, reply: (value) => answer("reply", value), refuse };
    this.#unanswered.add(update);
    return update;
  }

  async #listen(name: string): Promise<never> {
    for (;;) {
      const update = (await this.receive(name, undefined, true)) as Update;
      this.#parts.strands.alive.add(update);
      strands.run(update, () => this.#serve(update)).catch((error) => this.#parts.fail(error));
    }
  }

  async #serve(update: Update): Promise<void> {
    const { turn } = this.#parts;
    if (turn) await turn.afterWait(`update:${update.id}`);
    let answer: () => Promise<void>;
    try {
      const reply = await this.#functions.get(update.name)?.(update.payload);
      answer = () => update.reply(reply);
    } catch (error) {
      if (!(error instanceof TaskFailed && error.permanent)) throw error;
      answer = () => update.refuse(error.message);
    }
    await answer();
    if (turn) await turn.beforeWait(`update:${update.id}`);
    this.#parts.strands.alive.delete(update);
  }
}

/** The options of a part whose kind tells the node what to do with its result. */
function about(kind: string, input: string): PartOptions {
  return { kind: kind as PartOptions["kind"], input };
}

function checkName(name: string): void {
  if (name && cut(name, NAME_BYTES_MAX) === name) return;
  throw new TypeError(`expected 1 to ${NAME_BYTES_MAX} bytes as the name of an update, got ${JSON.stringify(name)}`);
}
