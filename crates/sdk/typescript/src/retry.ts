/** Further attempts of one part, in its worker. */

import { setTimeout as sleep } from "node:timers/promises";
import { milliseconds } from "./duration.js";
import { decisive } from "./failure.js";
import { isAnyOf } from "./raises.js";
import type { PartOptions } from "./task.js";

/** A longer timer would fire at once. */
const PAUSE_MAX_MS = 2 ** 31 - 1;

/** A function that calls `work` until it succeeds, for as long as its result `isWanted`. Throws for a wrong policy. */
export function retrying(
  work: () => unknown,
  { retry = {}, unsaved }: PartOptions,
  canceled: AbortSignal,
  isWanted: () => boolean,
): () => Promise<unknown> {
  const { maxAttempts = 3, delay = "1s", factor = 2, maxDelay = "1m", on = () => true, ...rest } = retry;
  const [first, longest] = [milliseconds(delay, "retry.delay"), milliseconds(maxDelay, "retry.maxDelay")];
  const [unknown] = Object.keys(rest);
  if (unknown) throw new TypeError(`retry.${unknown}: expected one of maxAttempts, delay, factor, maxDelay, on`);
  if (!(maxAttempts >= 1 && factor >= 1 && first >= 0 && longest >= 0)) {
    throw new RangeError("retry: expected `maxAttempts` and `factor` of at least 1, and delays that are not negative");
  }
  return async () => {
    for (let attempt = 1, pause = first; ; attempt++, pause = Math.min(pause * factor, longest)) {
      try {
        return await work();
      } catch (error) {
        if (attempt >= maxAttempts || decisive(error)?.permanent || isAnyOf(error, unsaved) || !on(error)) throw error;
        const ms = Math.min(pause, longest, PAUSE_MAX_MS) * (0.5 + Math.random() / 2);
        if (isWanted()) await sleep(ms, undefined, { signal: canceled });
        if (!isWanted()) throw error;
      }
    }
  };
}
