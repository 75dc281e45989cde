/**
 * The strands of a handler: itself, and each update that it is answering. Its task is given back when all of them wait.
 *
 * A wait for the next update does not count, because it is open all the time. Some waits also end without a result: a
 * question that is withdrawn, and a wait for a condition.
 */

import { AsyncLocalStorage } from "node:async_hooks";
import type { Value } from "./json.js";
import type { Answer } from "./promises.js";

/** The update that the code which runs now is answering. */
export const strands = new AsyncLocalStorage<object>();

/** A question of the handler whose decision it has not received yet. */
export interface OpenQuestion {
  readonly prompt: string;
  readonly value: Value;
}

/** What sets a wait apart. */
export interface Traits {
  /** Whether it is listed with the other waits, but is no reason to give the task back. */
  readonly isPassive?: boolean;
  /** Whether a node has nothing to wait for. */
  readonly isLocal?: boolean;
  /** Ends it early, with `true`. It is looked at whenever the handler has moved. */
  readonly condition?: () => unknown;
  readonly question?: OpenQuestion;
  /** Whether other turns of the conversation may run while it is open. */
  readonly letsPass?: boolean;
  /** Makes its result from the saved one. */
  readonly convert?: (saved: Value) => unknown;
}

/** A call that has no result yet, and is not running. */
export interface Open extends Traits {
  readonly answer: Answer;
  readonly stored: string;
  readonly strand?: object;
}

export class Strands {
  /** Those of updates. */
  readonly alive = new Set<object>();
  readonly #open = new Map<Answer, Open>();
  readonly #conditional = new Set<Open>();

  begin(answer: Answer, stored: string, traits?: Traits): void {
    const open = { answer, stored, strand: strands.getStore(), ...traits };
    this.#open.set(answer, open);
    if (open.condition) this.#conditional.add(open);
  }

  end(answer: Answer): void {
    const open = this.#open.get(answer);
    if (open?.condition) this.#conditional.delete(open);
    this.#open.delete(answer);
  }

  has({ answer }: Open): boolean {
    return this.#open.has(answer);
  }

  isLocal(answer: Answer): boolean {
    return Boolean(this.#open.get(answer)?.isLocal);
  }

  get questions(): Open[] {
    return [...this.#open.values()].filter(({ question }) => question);
  }

  get letOthersPass(): boolean {
    return this.#open.values().some(({ letsPass }) => letsPass);
  }

  /** The first wait whose condition holds. */
  get fulfilled(): Open | undefined {
    for (const open of this.#conditional) if (open.condition?.()) return open;
    return undefined;
  }

  /** Whether each strand has one of these waits, and a node has something to wait for. */
  areWaiting(waits: Iterable<{ answer: Answer }>): boolean {
    const open = [...waits].map(({ answer }): Partial<Open> => this.#open.get(answer) ?? {});
    return this.#areAllIn(open) && !open.every(({ isLocal }) => isLocal);
  }

  /** Whether a replay may deliver an update. It came when all strands waited, so none may be on its way there. */
  get mayReceive(): boolean {
    return this.#areAllIn([...this.#open.values()]);
  }

  #areAllIn(calls: Partial<Open>[]): boolean {
    const active = calls.filter(({ isPassive }) => !isPassive);
    const found = active.map(({ strand }) => (strand && this.alive.has(strand) ? strand : undefined));
    return new Set(found).size > this.alive.size;
  }
}
