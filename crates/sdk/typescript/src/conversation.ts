/**
 * A task's turn in a named conversation: its history, its state, and the approvals that earlier turns wait for.
 *
 * The names of the parts, and the form of their results, are stored. `workers.proto` says what a node makes of them.
 */

import { isDeepStrictEqual } from "node:util";
import { parse, type Value } from "./json.js";
import { scopes } from "./order.js";
import type { Strands } from "./strands.js";
import type { PartOptions, Task } from "./task.js";
import { ALWAYS, UNRECORDED } from "./trials.js";

export const OPENING = "conversation:begin";

/** Sends the `ConversationCall` of a task, and returns the answer. */
export type Link = (call: { withdraw?: string; reason?: string }) => Promise<string>;

export type State = Record<string, Value>;

/** A message as OpenAI's chat completions take it. */
export type ChatMessage =
  | { role: "user"; content: string }
  | {
      role: "assistant";
      content: string | null;
      tool_calls?: { id: string; type: "function"; function: { name: string; arguments: string } }[];
    }
  | { role: "tool"; tool_call_id: string; content: string };

/** A question that an earlier turn has asked, and that nobody had decided when this turn began. */
export interface WaitingApproval {
  readonly id: string;
  readonly session: string;
  /** That of the earlier turn. Like `value`, it is null if it has more than 16 KiB. */
  readonly input: Value;
  readonly prompt: string;
  readonly value: Value;
}

/** The conversation in which a task takes a turn. */
export interface Conversation {
  readonly name: string;
  /** The approvals that earlier turns wait for. */
  readonly waiting: readonly WaitingApproval[];
  /** What takes the place of the exchanges that are trimmed. */
  summary: string;
  /**
   * Set if this turn has trimmed the history. Assign a model's answer to `summary`, which until then has excerpts. The
   * adapter does that.
   */
  readonly summaryPrompt?: string;
  /**
   * Rejects what an earlier turn waits for. That turn goes on after this one. Returns `false` if it is too late,
   * because a person has decided meanwhile.
   */
  withdraw(approval: WaitingApproval, reason?: string): Promise<boolean>;
}

export interface UsedTool {
  name: string;
  arguments: string;
  result: string;
}

/** What an adapter adds to the conversation. */
export interface AgentRun {
  output: unknown;
  fields: { prompt: string; tools: UsedTool[]; format?: string; messages?: unknown };
}

export interface Changes {
  set: State;
  remove: string[];
  /** The state of the conversation, if a wait has read it meanwhile. */
  saved?: State;
}

export class Turn implements Conversation {
  readonly name: string;
  readonly waiting: readonly WaitingApproval[];
  summary: string;
  readonly summaryPrompt?: string;
  /** Each describes a run of an agent once the handler has ended. */
  readonly runs: (() => Promise<AgentRun | undefined>)[] = [];
  /** Asks the model of such an agent. */
  summarize?: (prompt: string) => Promise<string>;
  /** Why the latest stream of a model has failed. */
  streamError?: unknown;
  readonly #task: Task;
  readonly #strands: Strands;
  readonly #link: Link;
  readonly #opening: Value;
  readonly #state: State;
  /** The scopes of the parts whose changes to the state are saved with them. */
  readonly #watched = new WeakSet<object>();
  readonly #root = scopes.getStore();
  #saved: State;
  #saving?: Changes;
  #reading = 0;
  #history?: ChatMessage[];

  constructor(task: Task, strands: Strands, opening: Value, link: Link = async () => "") {
    [this.#task, this.#strands, this.#opening, this.#link] = [task, strands, opening, link];
    this.name = opening.name;
    this.waiting = opening.waiting ?? [];
    this.summary = opening.summary ?? "";
    this.summaryPrompt = opening.summary_prompt ?? undefined;
    this.#state = opening.state ?? {};
    this.#saved = copy(this.#state);
  }

  get isInPart(): boolean {
    return scopes.getStore() !== this.#root;
  }

  get history(): ChatMessage[] {
    this.#history ??= this.messages<never>(undefined, () => [], true);
    return this.#history;
  }

  get state(): State {
    return !this.isInPart || this.#watched.has(scopes.getStore() ?? this) ? this.#state : frozen(copy(this.#state));
  }

  withdraw(approval: WaitingApproval, reason = ""): Promise<boolean> {
    const number = this.waiting.findIndex(({ id }) => id === approval.id) + 1;
    const work = async () => (await this.#link({ withdraw: approval.id, reason })) === "true";
    return this.#task.run(`withdraw:${number}`, work, UNRECORDED);
  }

  /**
   * The history: `load` makes the messages of exchanges in `format`, and all others are those of OpenAI's chats.
   * Without `hasCalls`, these tell of tools in words, which any model takes.
   */
  messages<T>(format: string | undefined, load: (stored: Value) => T[], hasCalls = false): (T | ChatMessage)[] {
    const { summary_note, exchanges = [], waiting_note } = this.#opening;
    const past = exchanges.flatMap(({ question, answer }: Value, number: number) => {
      if (format !== undefined && question.format === format)
        return [...said(question.note), ...load(question.messages)];
      const tools: UsedTool[] = question.tools ?? [];
      const told = (hasCalls ? [] : tools).map(
        (call) => `[To answer this, you called ${call.name}(${call.arguments}), which returned: ${call.result}]`,
      );
      const calls = (hasCalls ? tools : []).flatMap(({ result, ...called }, index) => {
        const id = [number, index].map((count) => String(count).padStart(4, "0")).join("c");
        return [
          { role: "assistant", content: null, tool_calls: [{ id, type: "function", function: called }] },
          { role: "tool", tool_call_id: id, content: result },
        ];
      });
      const prompt = said([question.prompt, ...told].join("\n\n"));
      return [...said(question.note), ...prompt, ...calls, ...said(answer, "assistant")];
    });
    return [...said(summary_note), ...past, ...said(waiting_note)];
  }

  /** Lets the part that calls this change the state. The result says what has changed since, for `restore`. */
  watch(): () => Changes | undefined {
    this.#watched.add(scopes.getStore() ?? this);
    const [before, saved] = [copy(this.#state), this.#saved];
    return () => {
      const changes = this.#changes(before);
      return saved === this.#saved ? changes : { set: {}, remove: [], ...changes, saved: this.#saved };
    };
  }

  restore({ set, remove, saved = this.#saved }: Changes): void {
    this.#saved = saved;
    for (const [key, value] of Object.entries(set)) put(this.#state, key, updated(this.#state[key], value));
    for (const key of remove) delete this.#state[key];
  }

  /** Other turns may run while a question is open, and a child may ask one. They see this turn's changes. */
  async beforeWait(name: string): Promise<void> {
    if (this.#isPassable) await this.saveState(name);
  }

  /** Whichever wait ends meanwhile brings their changes. `letsPass` says that it was itself such a wait. */
  async afterWait(name: string, letsPass = false): Promise<void> {
    if (!letsPass && !this.#isPassable) return;
    this.#reading++;
    await this.#exchangeState(`conversation:read:${name}`).finally(() => this.#reading--);
  }

  /** A wait counts until it returns, so that no later result of a race overtakes it. */
  get #isPassable(): boolean {
    return this.#strands.letOthersPass || this.#reading > 0;
  }

  async saveState(name: string): Promise<void> {
    const changes = this.#changes(this.#saved);
    // Many branches may begin to wait at once, and the task is not given back while one of them saves.
    if (!changes || isDeepStrictEqual(changes, this.#saving)) return;
    this.#saving = changes;
    await this.#exchangeState(`conversation:save:${name}`).finally(() => (this.#saving = undefined));
  }

  /** Saves this turn's changes, and takes those of other turns. */
  async #exchangeState(name: string): Promise<void> {
    const [before, known, changes] = [copy(this.#state), this.#saved, this.#changes(this.#saved)];
    const work = async () => {
      const answer = await this.#link({});
      // A copy of a session belongs to no conversation, and keeps the state that it has.
      const stored = answer ? parse(answer) : known;
      // So that a wait costs no copy of the state.
      if (!changes && isDeepStrictEqual(stored, known)) return null;
      const entries = Object.entries({ ...stored, ...changes?.set });
      return Object.fromEntries(entries.filter(([key]) => !changes?.remove.includes(key)));
    };
    const present: State | null = await this.#task.run(name, work, changes ? ofKind("state") : ALWAYS);
    if (!present) return;
    this.#saved = copy(present);
    // What another branch of the handler has changed meanwhile stays, and is saved later.
    const isUntouched = (key: string) => isDeepStrictEqual(before[key], this.#state[key]);
    this.restore({
      set: Object.fromEntries(Object.entries(present).filter(([key]) => isUntouched(key))),
      remove: Object.keys(before).filter((key) => !Object.hasOwn(present, key) && isUntouched(key)),
    });
  }

  /** The AI SDK throws without a cause after a stream has failed, but the node must see if the history was refused. */
  async run<T>(handler: () => Promise<T>): Promise<T> {
    try {
      return await handler();
    } catch (error) {
      if (error instanceof Error && error.name === "AI_NoOutputGeneratedError") error.cause ??= this.streamError;
      throw error;
    }
  }

  async end(output: unknown): Promise<void> {
    // Of several agents, the one whose answer the user gets.
    const runs = (await Promise.all(this.runs.map((describe) => describe()))).filter((run) => run !== undefined);
    const run = runs.findLast((run) => run.output === output) ?? runs.at(-1);
    if (this.summaryPrompt && this.summarize && this.summary === this.#opening.summary) {
      // The answer must not fail for this, and the excerpts are there.
      this.summary = (await this.summarize(this.summaryPrompt).catch(() => "")) || this.summary;
    }
    const ending = { prompt: this.#task.input, ...this.#changes(this.#saved), summary: this.summary, ...run?.fields };
    await this.#task.run("conversation:end", () => ending, ofKind("turn"));
  }

  #changes(before: State): Changes | undefined {
    const now = copy(this.#state);
    const set = Object.entries(now).filter(
      ([key, value]) => value !== undefined && !isDeepStrictEqual(before[key], value),
    );
    const remove = Object.keys(before).filter((key) => before[key] !== undefined && now[key] === undefined);
    return set.length + remove.length > 0 ? { set: Object.fromEntries(set), remove } : undefined;
  }
}

/** The kind tells the node what to do with the result. */
const ofKind = (kind: string) => ({ kind }) as PartOptions;

const said = (content?: string | null, role: "user" | "assistant" = "user"): ChatMessage[] =>
  content ? [{ role, content }] : [];

const isPlain = (value: unknown): value is State =>
  typeof value === "object" && value !== null && [Object.prototype, null].includes(Object.getPrototypeOf(value));

/** Of arrays and plain objects. Anything else stays as it is, and is refused when it is saved unless it is JSON. */
function copy(value: Value): Value {
  if (Array.isArray(value)) return value.map(copy);
  return isPlain(value) ? Object.fromEntries(Object.entries(value).map(([key, item]) => [key, copy(item)])) : value;
}

/** Unlike an assignment, this takes `__proto__` for a key like any other. */
function put(target: State, key: string, value: unknown): void {
  Object.defineProperty(target, key, { value, writable: true, enumerable: true, configurable: true });
}

/** The new value, in the old arrays and objects, to which the handler may still refer. */
function updated(old: Value, fresh: Value): Value {
  if (Array.isArray(old) && Array.isArray(fresh)) {
    for (const [index, item] of fresh.entries()) if (!isDeepStrictEqual(old[index], item)) old[index] = item;
    old.length = fresh.length;
    return old;
  }
  if (!isPlain(old) || !isPlain(fresh) || old === Object.prototype) return fresh;
  for (const key of Object.keys(old)) if (!Object.hasOwn(fresh, key)) delete old[key];
  for (const [key, item] of Object.entries(fresh)) put(old, key, updated(old[key], item));
  return old;
}

function refuseChange(): never {
  throw new TypeError(
    "a part cannot change `task.state`, because it does not run again after a wait or a crash: return the value, " +
      "and store it in the handler",
  );
}

function frozen(value: Value): Value {
  if (!Array.isArray(value) && !isPlain(value)) return value;
  for (const [key, item] of Object.entries(value)) put(value, key, frozen(item));
  return new Proxy(value, { set: refuseChange, deleteProperty: refuseChange, defineProperty: refuseChange });
}
