/** What the cluster is told about a part, for budgets, service levels and the dashboard. */

import { cut } from "./failure.js";
import type { ModelUsage, Part, PartItem } from "./generated/messages.js";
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
  #usage?: Record<string, string | number>;
  #isFinished = false;
  items: PartItem[] = [];

  /** Made before the part runs, which may change its input. */
  constructor(options: PartOptions) {
    this.#kind = options.kind;
    this.#input = inputJson(options);
  }

  /** The amounts of several reports add up, and the last names the model. Returns their sum, and this one. */
  add(usage: Usage): [ModelUsage, ModelUsage] {
    const added = toMessage<ModelUsage>("ModelUsage", usage) as ModelUsage;
    // The sum may have been saved by now.
    if (this.#isFinished) return [added, added];
    const isFirst = !this.#usage;
    this.#usage ??= {};
    for (const [name, value] of Object.entries(added)) {
      this.#usage[name] =
        typeof value === "string" ? cut(value, NAME_BYTES_MAX) : Number(this.#usage[name] ?? 0) + value;
    }
    // The cluster would take the amounts of that response for the whole sum.
    if (!isFirst) delete this.#usage.response_id;
    return [this.#usage as unknown as ModelUsage, added];
  }

  /** Nothing for a plain part. */
  finish(): Part | null {
    this.#isFinished = true;
    if (!this.#kind && !this.#input && !this.#usage) return null;
    return {
      kind: this.#kind ?? (this.#usage ? "model" : ""),
      input_json: this.#input ?? "",
      duration_ms: Math.round(performance.now() - this.#began),
      usage: this.#usage as ModelUsage | undefined,
      items: this.items,
    };
  }
}
