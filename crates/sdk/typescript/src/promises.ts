/** Promises that are settled from outside. */

/** Settles a promise with what a function returns or throws. */
export type Answer = (result: () => unknown) => void;

export function answerable(): [Promise<unknown>, Answer] {
  const { promise, resolve, reject } = Promise.withResolvers();
  const answer: Answer = (result) => {
    try {
      resolve(result());
    } catch (error) {
      reject(error);
    }
  };
  return [promise, answer];
}

export function signaled(): [Promise<unknown>, () => void] {
  const { promise, resolve } = Promise.withResolvers<void>();
  return [promise, resolve];
}

export function thrower(error: unknown): () => never {
  return () => {
    throw error;
  };
}

export function never(): Promise<never> {
  return new Promise(() => {});
}

/** Lets one sleeper wait for something to happen. */
export class Alarm {
  /** Whether it has rung since the last reset. */
  isRinging = false;
  #wake?: () => void;

  ring(): void {
    this.isRinging = true;
    this.#wake?.();
  }

  reset(): void {
    this.isRinging = false;
  }

  /** Waits for at most that long, and returns whether it has rung since the last reset. */
  async wait(ms: number): Promise<boolean> {
    if (this.isRinging) return true;
    const [rung, wake] = signaled();
    this.#wake = wake;
    // Longer timers would fire at once.
    const timer = ms < 2 ** 31 ? setTimeout(wake, Math.max(0, ms)) : undefined;
    await rung;
    clearTimeout(timer);
    return this.isRinging;
  }
}
