/**
 * Handlers that stay in memory while their tasks wait. If each wait ended them, their cost would grow with its square.
 *
 * A parked handler holds no task, so it may be dropped at any time: like any other that waits, it just never goes on.
 */

import { isDeepStrictEqual } from "node:util";
import type { Cache } from "./cache.js";
import type { SavedResult, Task } from "./generated/messages.js";
import type { Bill } from "./late.js";
import type { Parts } from "./parts.js";

/** A run is parked only if it has replayed this many results. Fewer cost little, and so tests still meet replays. */
export const RESULTS_MIN = 16;
/** Limits of all parked runs. Their inputs and results stand for their memory. Those parked first give way. */
const RUNS_MAX = 1_000;
const BYTES_MAX = 128 << 20;
const STAY_MS = 600_000;

/** A run of a handler, with its latest assignment. */
export interface Run {
  assigned: Task;
  bill: Bill;
  readonly controller: AbortController;
  readonly parts: Parts;
}

interface Parked {
  readonly run: Run;
  /** The cache's last result when it was parked. The cache keeps this very object only within the same history. */
  readonly last: SavedResult;
  readonly bytes: number;
  readonly expiry: NodeJS.Timeout;
}

export class Parking {
  readonly #cache: Cache;
  /** By the keys of their journals, oldest first. */
  readonly #parked = new Map<string, Parked>();
  #bytes = 0;

  constructor(cache: Cache) {
    this.#cache = cache;
  }

  /** Keeps a run that has given its task back, if it can go on later. */
  park(run: Run): void {
    const { id, journal, input_json } = run.assigned;
    const cached = run.parts.canResume && this.#cache.last(id, run.parts.count);
    if (!journal || !cached) return;
    const { key } = journal;
    const bytes = cached.bytes + input_json.length;
    this.#take(key);
    if (bytes > BYTES_MAX) return;
    for (const oldest of this.#parked.keys()) {
      if (this.#parked.size < RUNS_MAX && this.#bytes + bytes <= BYTES_MAX) break;
      this.#take(oldest);
    }
    const expiry = setTimeout(() => this.#take(key), STAY_MS).unref();
    this.#parked.set(key, { run, last: cached.result, bytes, expiry });
    this.#bytes += bytes;
  }

  /** Takes the parked run of a task and gives it the new results, if it can go on with those. */
  take(assigned: Task, saved: readonly SavedResult[]): Run | undefined {
    const parked = assigned.journal && this.#take(assigned.journal.key);
    if (!parked) return undefined;
    const { run, last } = parked;
    const fits = saved[run.parts.count - 1] === last && isDeepStrictEqual(terms(run.assigned), terms(assigned));
    return fits && run.parts.extend(saved.slice(run.parts.count)) ? run : undefined;
  }

  clear(): void {
    for (const key of this.#parked.keys()) this.#take(key);
  }

  #take(key: string): Parked | undefined {
    const parked = this.#parked.get(key);
    this.#parked.delete(key);
    this.#bytes -= parked?.bytes ?? 0;
    clearTimeout(parked?.expiry);
    return parked;
  }
}

/** What a handler was told that may change under the same results, as by a retry with a corrected workflow. */
function terms({ queue, attempt, idempotency_key, input_json, timeout_ms, resources }: Task): unknown[] {
  return [queue, attempt, idempotency_key, input_json, timeout_ms, resources];
}
