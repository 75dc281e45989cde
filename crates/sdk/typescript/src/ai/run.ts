/** One run of an agent within a task. */

import { AISDKError, APICallError, RetryError } from "ai";
import { increment } from "../journal.js";
import type { Value } from "../json.js";
import type { Group, PartOptions, Task } from "../task.js";
import { isHidden, type ToolLabel, withHidden } from "../transcript.js";

/** A model reads the error of a tool, so a replay has to give the same. Other errors of the AI SDK keep their marks. */
const RAISES = [Error, TypeError, RangeError, SyntaxError, ReferenceError, AISDKError, APICallError, RetryError];

export class Run {
  readonly task: Task;
  readonly group: Group;
  /**
   * The step of the latest answer. It is part of the names of that answer's calls, since vendors repeat their ids. An
   * answer that release 0.4 has saved has none, and its calls are numbered as they are made.
   */
  step?: number;
  /** The call of the model that has given the latest answer. */
  call?: number;
  /** The ids of that answer's calls that have become parts. */
  readonly executed = new Set<string>();
  /** The names of the tools that the worker runs. */
  readonly ownTools = new Set<string>();
  /** Gets the calls of each answer before the AI SDK looks for their tools. */
  noteCalls?: (calls: { id: string; name: string }[]) => void;
  readonly agent: string;
  /** The callbacks of a stream may run in the context of its reader, so this is decided once. */
  readonly #isHidden = isHidden();
  readonly #counts = new Map<string, number>();

  constructor(task: Task, name: string) {
    this.task = task;
    this.agent = name;
    this.group = task.group(name);
  }

  /**
   * Numbers a name that repeats, which it does only from one step to the next. The task could not be sure of that
   * order, since a stream goes on whenever its reader does.
   */
  unique(name: string): string {
    const number = increment(this.#counts, name);
    return number === 1 ? name : `${name}:${number}`;
  }

  part(name: string, work: () => Promise<unknown>, options?: PartOptions): Promise<Value> {
    return this.uniquePart(this.unique(name), work, options);
  }

  /** For a name that is numbered already. */
  uniquePart(name: string, work: () => Promise<unknown>, options?: PartOptions): Promise<Value> {
    // An agent that repairs a call or decides about an approval does not speak to the user.
    const hidden = this.#isHidden || !options?.kind;
    return withHidden(hidden, () => this.group.run(name, work, { raises: RAISES, ...options }));
  }

  /** Names a call of a tool for the stream. Vendors repeat their ids. */
  label(tool: string, id: string, call = this.call): ToolLabel {
    return { agent: this.agent, tool, tool_call: `${call?.toString(16) ?? ""}:${id}` };
  }

  /** Aborted with the given signal, or when the task is. */
  signal(given?: AbortSignal): AbortSignal {
    return given ? AbortSignal.any([given, this.task.canceled]) : this.task.canceled;
  }
}
