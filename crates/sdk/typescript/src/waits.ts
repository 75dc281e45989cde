/** What a run of a handler is waiting for, and the outcome that gives its task back. */

import type { Draft } from "./connection.js";
import { TaskFailed } from "./failure.js";
import type { Awaited, Outcome } from "./generated/messages.js";
import type { Kind } from "./journal.js";
import { type Answer, thrower } from "./promises.js";
import type { Scope } from "./scope.js";
import type { Strands } from "./strands.js";
import type { PartOptions } from "./task.js";

/** A promise while a large value is written. */
export type Awaiting = Draft<Awaited> | Promise<Draft<Awaited>>;

/** A wait or a renewal. */
export interface Wait {
  readonly scope: Scope;
  readonly stored: string;
  readonly kind?: Kind;
  readonly answer: Answer;
  readonly awaited?: Awaiting;
  readonly renew_json?: string;
  /** For a part that is held. */
  readonly options?: PartOptions;
  /** Whether it may be pending beside other waits. */
  isShared?: boolean;
}

export class Waits {
  readonly pending = new Set<Wait>();

  begin(wait: Wait): void {
    // The loser of a `Promise.race` would go on waiting, and take a signal that is meant for a later call.
    const rival = wait.isShared ? undefined : [...this.pending].find(({ isShared }) => !isShared);
    if (rival) {
      const remedy = "use `task.waitAny`, or the worker's `concurrentWaits`";
      const message = `the handler waits for ${rival.stored} already; to wait for several things, ${remedy}`;
      wait.answer(thrower(new TaskFailed(message, { code: "concurrent_waits", permanent: true })));
    } else {
      this.pending.add(wait);
    }
  }

  async outcome(strands: Strands): Promise<Draft<Outcome>> {
    const renewal = [...this.pending].find(({ awaited }) => !awaited);
    if (renewal) return { renew_json: renewal.renew_json };
    const named = async ({ awaited, stored }: Wait) => ({ ...(await awaited), name: stored });
    const waits = await Promise.all([...this.pending].filter(({ answer }) => !strands.isLocal(answer)).map(named));
    return { waits: { waits } };
  }
}
