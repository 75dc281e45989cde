// Runs a handler against a journal in memory, as a cluster would: again after every wait, attempt and lost worker.

import { failure } from "../dist/failure.js";
import { Parts } from "../dist/parts.js";

/** A result as it comes with a task. */
export const output = (name, value) => ({ name, output_json: JSON.stringify(value) });

/**
 * Returns the `output` or `failure` of the task, and its `journal`. `isLost` is asked at every chance to lose the worker.
 * A signal's payload is its name.
 */
export async function simulate(handler, { journal = [], attempts = 1, isLost = () => false, ...settings } = {}) {
  for (let attempt = 1; ; ) {
    const worker = new AbortController();
    const chance = () => isLost() && worker.abort();
    const save = async (after, results) => {
      for (const isCommitted of [false, true]) {
        await new Promise(setImmediate);
        chance();
        worker.signal.throwIfAborted();
        if (isCommitted) return;
        if (after !== journal.length) return { code: "miscounted", message: `${after} of ${journal.length}` };
        journal.push(...results);
      }
    };
    const parts = new Parts([...journal], { save, report() {}, canceled: worker.signal, grace: 60_000, ...settings });
    const task = { attempt, chance, saved: [...journal] };
    for (const method of ["run", "sleep", "signal", "wait"]) task[method] = parts[method].bind(parts);
    const ending = await parts.execute(() => handler(task));
    chance();
    if (worker.signal.aborted) continue;
    if ("error" in ending) {
      const failed = failure(ending.error);
      if (failed.permanent || attempt++ === attempts) return { failure: failed, journal };
    } else if (ending.outcome.waits) {
      for (const { name, signal } of ending.outcome.waits.waits) {
        journal.push(signal ? output(name, signal) : { name, elapsed: true });
      }
    } else {
      return { output: JSON.parse(ending.outcome.output_json), journal };
    }
  }
}
