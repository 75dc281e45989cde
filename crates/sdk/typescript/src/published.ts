/** Values that a handler publishes. They are saved as results that nobody asks for, and so need no name in a replay. */

import { randomUUID } from "node:crypto";
import { isDeepStrictEqual } from "node:util";
import type { Part, SavedResult } from "./generated/messages.js";
import type { Journal } from "./journal.js";
import { parse, stringifyWithin } from "./json.js";

export const PUBLISHED = "#set#/";
const VALUE_BYTES_MAX = 64 << 10;

/** For a published value or a score. */
export function checkValueName(name: string): void {
  if (typeof name !== "string" || !/^[\w.:-]{1,64}$/.test(name)) {
    throw new TypeError(`expected 1 to 64 letters, digits and \`_.:-\` as the name, got ${JSON.stringify(name)}`);
  }
}

export class Publisher {
  readonly #journal: Journal;
  #indexed = 0;
  /** For each name, its last value, and the index of that if another run has saved it. */
  readonly #last = new Map<string, [text: string, index: number]>();
  readonly #unsaved = new Map<string, SavedResult>();

  constructor(journal: Journal) {
    this.#journal = journal;
  }

  set(name: string, value: unknown): void {
    checkValueName(name);
    const output_json = stringifyWithin(value ?? null, VALUE_BYTES_MAX);
    if (output_json === undefined) throw new TypeError(`${name}: expected JSON of at most ${VALUE_BYTES_MAX} bytes`);
    for (const { result, index } of this.#journal.within(PUBLISHED).slice(this.#indexed)) {
      this.#last.set(result.name.slice(result.name.indexOf(":") + 1), [result.output_json as string, index]);
      this.#indexed++;
    }
    const [before, index = -1] = this.#last.get(name) ?? [];
    // An earlier run has come this far, and further. Clients must not see its older values again.
    if (this.#journal.isAhead(index) || (before && isDeepStrictEqual(parse(before), parse(output_json)))) return;
    this.#last.set(name, [output_json, -1]);
    const part = { kind: "published", input_json: JSON.stringify(name) } as Part;
    this.#unsaved.set(name, { name: `${PUBLISHED}${randomUUID()}:${name}`, output_json, failure_json: "", part });
  }

  /** The results that are to be saved now. */
  take(): SavedResult[] {
    if (this.#unsaved.size === 0) return [];
    const results = [...this.#unsaved.values()];
    this.#unsaved.clear();
    this.#journal.needFormat();
    return results;
  }
}
