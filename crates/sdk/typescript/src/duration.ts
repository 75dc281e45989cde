/** Spans of time. */

const UNITS = { ms: 1, s: 1_000, m: 60_000, h: 3_600_000, d: 86_400_000 };
const AMOUNT = /(\d+(?:\.\d+)?) ?(ms|s|m|h|d) ?/g;

type Amount = `${number}${keyof typeof UNITS}`;

/** A text as in workflows, such as `"250ms"`, `"30s"`, `"1h30m"` or `"7d"`, or a number of milliseconds. */
export type Duration = number | Amount | `${Amount}${Amount}`;

/** Throws a `RangeError` that begins with `name` for what is no duration. The result may be negative or a fraction. */
export function milliseconds(duration: Duration, name: string): number {
  // Strings without a unit, such as those of the environment, count as their numbers.
  let ms = duration === null ? Number.NaN : Number(duration);
  if (typeof duration === "string" && duration.length > 0 && duration.replaceAll(AMOUNT, "") === "") {
    ms = 0;
    for (const [, count, unit] of duration.matchAll(AMOUNT)) ms += Number(count) * UNITS[unit as keyof typeof UNITS];
  }
  if (ms <= Number.MAX_SAFE_INTEGER) return ms;
  const expected = 'a finite number of milliseconds, or a text such as "30s" with the unit ms, s, m, h or d';
  throw new RangeError(`${name}: expected ${expected}, got ${duration}`);
}

/** The `for_ms` of a wait. With the shortest time that there is, what has arrived is still received. */
export function timeLimit(timeout: Duration | undefined): number {
  return timeout === undefined ? 0 : Math.max(1, Math.ceil(milliseconds(timeout, "timeout")));
}
