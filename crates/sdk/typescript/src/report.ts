/** What the cluster is told about a part, for budgets, service levels and the dashboard. */

import { randomUUID } from "node:crypto";
import { cut } from "./failure.js";
import type { ModelUsage, Part, PartItem, SavedResult } from "./generated/messages.js";
import { stringifyWithin } from "./json.js";
import { toMessage } from "./plain.js";
import type { PartOptions, Usage } from "./task.js";

const INPUT_BYTES_MAX = 64 << 10;
const NAME_BYTES_MAX = 128;

/** What is saved of the input of a part. */
export function inputJson({ input }: PartOptions): string | undefined {
  return input === undefined ? undefined : stringifyWithin(input, INPUT_BYTES_MAX);
}

export class Report {
  readonly #began = performance.now();
  readonly #kind?: string;
  readonly #input?: string;
  readonly #usages: ModelUsage[] = [];
  items: PartItem[] = [];

  /** Made before the part runs, which may change its input. */
  constructor(options: PartOptions) {
    this.#kind = options.kind;
    this.#input = inputJson(options);
  }

  /** Takes the report of a call, and returns its message. */
  add(usage: Usage): ModelUsage {
    const fields = Object.entries(toMessage<ModelUsage>("ModelUsage", usage));
    const short = fields.map(([name, value]) => [name, typeof value === "string" ? cut(value, NAME_BYTES_MAX) : value]);
    this.#usages.push(Object.fromEntries(short));
    return this.#usages.at(-1) as ModelUsage;
  }

  /** A part has room for one call. Each earlier one is a result that nobody asks for, with its own model and id. */
  earlierCalls(): SavedResult[] {
    return this.#usages.slice(0, -1).map((usage) => {
      const part = { kind: "model", input_json: "", duration_ms: 0, usage, items: [] };
      return { name: `#usage#/${randomUUID()}`, output_json: "null", failure_json: "", part };
    });
  }

  /** Nothing for a plain part. */
  finish(): Part | null {
    const usage = this.#usages.at(-1);
    if (!this.#kind && !this.#input && !usage) return null;
    return {
      kind: this.#kind ?? (usage ? "model" : ""),
      input_json: this.#input ?? "",
      duration_ms: Math.round(performance.now() - this.#began),
      usage,
      items: this.items,
    };
  }
}
