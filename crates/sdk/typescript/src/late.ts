/** Has the calls of models counted that the run of a handler leaves behind, as when its task is revoked. */

import type { ModelUsage, Save } from "./generated/messages.js";

/** How long a node may take to answer. One of release 0.4 never does. */
const ANSWER_MS = 10_000;
/** A call counts once for each position among the results of its task. No saved result gets this far. */
const FIRST_POSITION = 2 ** 31;

export function usages(save: Save): ModelUsage[] {
  return save.results.flatMap(({ part }) => part?.usage ?? []);
}

/** What the parts of one run have reported, and no save has had yet. */
export class Bill {
  readonly #task: string;
  readonly #send: (save: Save) => void;
  readonly #unsent = new Set<ModelUsage>();
  #position = FIRST_POSITION;
  #isClosed = false;

  constructor(task: string, send: (save: Save) => void) {
    this.#task = task;
    this.#send = send;
  }

  /** Takes the report of a part, which may outlive the run. */
  add(usage: ModelUsage): void {
    this.#unsent.add(usage);
    if (this.#isClosed) this.close();
  }

  noteSent(save: Save): void {
    if (this.#unsent.size > 0) for (const usage of usages(save)) this.#unsent.delete(usage);
  }

  close(): void {
    this.#isClosed = true;
    if (this.#unsent.size === 0) return;
    // The cluster refuses parts without results, and counts their calls.
    const part = (usage: ModelUsage) => ({ kind: "", input_json: "", duration_ms: 0, usage, items: [] });
    const results = [...this.#unsent].map((usage) => ({ name: "", failure_json: "", part: part(usage) }));
    this.#send({ task: this.#task, after: this.#position, results });
    this.#position += results.length;
    this.#unsent.clear();
  }
}

/** Saves of runs that have ended, until they are answered. An answer does not say which one of a task it is for. */
export class LateSaves {
  readonly #tasks = new Map<string, { saves: Save[]; unanswered: number; sentAt: number }>();

  get size(): number {
    return this.#tasks.size;
  }

  keep(save: Save): void {
    const { saves = [], unanswered = 0 } = this.#tasks.get(save.task) ?? {};
    this.#tasks.set(save.task, { saves: [...saves, save], unanswered: unanswered + 1, sentAt: performance.now() });
  }

  noteAnswer(task: string): void {
    const late = this.#tasks.get(task);
    if (late && --late.unanswered === 0) this.#tasks.delete(task);
  }

  /** All of them, for a new connection. */
  repeat(): Save[] {
    for (const late of this.#tasks.values()) [late.unanswered, late.sentAt] = [late.saves.length, performance.now()];
    return [...this.#tasks.values()].flatMap(({ saves }) => saves);
  }

  /** Gives up those that the current connection has not answered in time. */
  expire(): void {
    for (const [task, { sentAt }] of this.#tasks) if (performance.now() - sentAt > ANSWER_MS) this.#tasks.delete(task);
  }
}
