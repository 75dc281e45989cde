/** Reads large values in slices, between which heartbeats go out. At once, 64 MiB of small objects take seconds. */

import { parse, SMALL_BYTES_MAX } from "./json.js";
import { breathe, isOverdue } from "./pace.js";

/** Whether a text is worth {@link parseInSlices}. */
export function isLong(text: string | undefined): boolean {
  return (text?.length ?? 0) > SMALL_BYTES_MAX;
}

/** Like `parse`, for a text that is known to be JSON. Tests make the slices shorter. */
export async function parseInSlices(text: string, length = SMALL_BYTES_MAX): Promise<unknown> {
  return new Reader(text, length).value();
}

class Reader {
  readonly #text: string;
  readonly #length: number;
  #at = 0;

  constructor(text: string, length: number) {
    this.#text = text;
    this.#length = length;
  }

  async value(): Promise<unknown> {
    while (isOverdue()) await breathe();
    const open = this.#peek();
    if (open !== "[" && open !== "{") return this.#scalar();
    const [whole, close]: [object, string] = open === "[" ? [[], "]"] : [{}, "}"];
    do {
      this.#at++;
      while (isOverdue()) await breathe();
      const end = this.#sliceEnd();
      if (end !== undefined) {
        const members = parse(open + this.#text.slice(this.#at, end) + close);
        this.#at = end;
        if (Array.isArray(whole)) for (const item of members) whole.push(item);
        else for (const key of Object.keys(members)) define(whole, key, members[key]);
      } else if (Array.isArray(whole)) {
        whole.push(await this.value());
      } else {
        const key = this.#scalar() as string;
        this.#expect(":");
        define(whole, key, await this.value());
      }
    } while (this.#peek() === ",");
    this.#expect(close);
    return whole;
  }

  /** The end of the last member that fits into a slice; none if the next one is too long by itself. */
  #sliceEnd(): number | undefined {
    this.#peek();
    const until = Math.min(this.#at + this.#length, this.#text.length);
    let end: number | undefined;
    for (let at = this.#at, depth = 0; at < until; at++) {
      const character = this.#text[at];
      if (character === '"') at = this.#quoteAfter(at, until);
      else if (character === "[" || character === "{") depth++;
      else if (character === "," && depth === 0) end = at;
      else if ((character === "]" || character === "}") && depth-- === 0) return at;
    }
    return end;
  }

  #scalar(): unknown {
    const isString = this.#peek() === '"';
    const start = this.#at;
    if (isString) this.#at = this.#quoteAfter(start, this.#text.length) + 1;
    else while (/[\w.+-]/.test(this.#text[this.#at] ?? "")) this.#at++;
    return (isString ? JSON.parse : parse)(this.#text.slice(start, this.#at));
  }

  /** Where the string that begins at `start` ends, or a position from `until` on. */
  #quoteAfter(start: number, until: number): number {
    for (let at = start; ; ) {
      at = this.#text.indexOf('"', at + 1);
      if (at < 0 || at >= until) return until;
      let backslashes = 0;
      while (this.#text[at - backslashes - 1] === "\\") backslashes++;
      if (backslashes % 2 === 0) return at;
    }
  }

  /** Skips whitespace, and returns the next character. */
  #peek(): string | undefined {
    while (/\s/.test(this.#text[this.#at] ?? "")) this.#at++;
    return this.#text[this.#at];
  }

  #expect(character: string): void {
    if (this.#peek() !== character) throw new SyntaxError(`expected ${character} in JSON at position ${this.#at}`);
    this.#at++;
  }
}

/** An assignment to `__proto__` would not make a property. */
function define(object: object, key: string, value: unknown): void {
  Object.defineProperty(object, key, { value, writable: true, enumerable: true, configurable: true });
}
