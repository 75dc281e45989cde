// One request for each of many sessions.

import { count } from './format';

const AT_ONCE = 4;
const FAILURES_NAMED = 3;

// Goes on after a failure, and returns the reasons of all failures by the ids of their sessions.
export async function forEachSession(
  ids: string[],
  work: (id: string) => Promise<unknown>,
): Promise<Map<string, string>> {
  const [left, failures] = [[...ids], new Map<string, string>()];
  const drain = async () => {
    while (left.length > 0) {
      const id = left.shift() as string;
      await work(id).catch((error) => failures.set(id, error.message));
    }
  };
  await Promise.all(Array.from({ length: AT_ONCE }, drain));
  return failures;
}

// Returns the sentence about what was done. With failures, it throws that, and names the first of them.
export function unlessFailed(done: string, failures: Map<string, string>): string {
  if (failures.size === 0) return done;
  const reasons = [...failures].slice(0, FAILURES_NAMED).map(([id, why]) => (why.includes(id) ? why : `${id}: ${why}`));
  const rest = failures.size > FAILURES_NAMED ? '; …' : '';
  throw new Error(`${done} It did not work for ${count(failures.size)}: ${reasons.join('; ')}${rest}`);
}
