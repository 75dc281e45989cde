// Runs a handler against a journal in memory, as a cluster would: again after every wait, attempt and lost worker.

import { failure } from "../dist/failure.js";
import { Parts } from "../dist/parts.js";

/** A result as it comes with a task. */
export const output = (name, value) => ({ name, output_json: JSON.stringify(value) });

/**
 * Returns the `output` or `failure` of the task, and its `journal`. `isLost` is asked at every chance to lose the worker.
 * A signal's payload is its name. With `choose`, handlers stay in memory at a wait, and it names the next worker.
 */
export async function simulate(
  handler,
  { journal = [], attempts = 1, isLost = () => false, choose, ...settings } = {},
) {
  const parked = new Map();
  for (let attempt = 1; ; ) {
    const place = `${attempt} ${choose?.()}`;
    const kept = parked.get(place);
    parked.delete(place);
    const resumes = kept?.parts.extend(journal.slice(kept.parts.count));
    const worker = resumes ? kept.worker : new AbortController();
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
    const host = { save, report() {}, canceled: worker.signal, grace: 60_000, mayPark: Boolean(choose), ...settings };
    const parts = resumes ? kept.parts : new Parts([...journal], host);
    const task = { attempt, chance, saved: [...journal] };
    for (const method of ["run", "sleep", "signal", "wait"]) task[method] = parts[method].bind(parts);
    const ending = await (resumes ? parts.resume() : parts.execute(() => handler(task)));
    chance();
    if (worker.signal.aborted) continue;
    if ("error" in ending) {
      const failed = failure(ending.error);
      if (failed.permanent || attempt++ === attempts) return { failure: failed, journal };
    } else if (ending.outcome.waits) {
      parked.set(place, { parts, worker });
      for (const { name, signal } of ending.outcome.waits.waits) {
        journal.push(signal ? output(name, signal) : { name, elapsed: true });
      }
    } else {
      return { output: JSON.parse(ending.outcome.output_json), journal };
    }
  }
}
