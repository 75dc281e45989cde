/** Large work shares the event loop with the heartbeats of workers. */

import { setTimeout } from "node:timers";

/** How long the SDK goes on working before timers and I/O get their turn. */
const SLICE_MS = 50;

/** When the SDK first asked for time since timers last ran. */
let sliceBegan: number | undefined;

/** Whether the next piece of work should wait for {@link breathe}. All tasks of the process share one slice. */
export function isOverdue(): boolean {
  if (sliceBegan === undefined) {
    sliceBegan = performance.now();
    setTimeout(() => {
      sliceBegan = undefined;
    }).unref();
  }
  return performance.now() - sliceBegan > SLICE_MS;
}

/** Waits until timers have run. */
export function breathe(): Promise<void> {
  return new Promise((resolve) => setTimeout(resolve));
}
