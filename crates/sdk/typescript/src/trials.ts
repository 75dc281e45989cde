/**
 * Parts in a trial, which runs changed code over a past session. Only calls of models are made; the node has a recorded
 * result or a failure for each other part, unless whoever has started the trial lets it run.
 */

import { TaskFailed } from "./failure.js";
import type { RecordedCall, Saved } from "./generated/messages.js";
import { parse } from "./json.js";
import { raised } from "./raises.js";
import { inputJson } from "./report.js";
import type { PartOptions } from "./task.js";

/** Asks the node what becomes of a part. */
export type AskRecorded = (call: RecordedCall) => Promise<Partial<Saved>>;

/** What the SDK and its adapters say about their own parts. */
export interface OwnOptions extends PartOptions {
  /** For the call of a tool, if the name of its part has more than this. */
  tool?: string;
  /** For a part that changes nothing outside: whether it runs in a trial at once, or without a recorded result. */
  runs?: "always" | "unrecorded";
}

export const ALWAYS: OwnOptions = { runs: "always" };
export const UNRECORDED: OwnOptions = { runs: "unrecorded" };

/** What takes the place of the function of a part. */
export function inTrial(ask: AskRecorded, name: string, stored: string, work: () => unknown, options: OwnOptions) {
  // The kinds besides `model` and `tool` tell the node what to do with a result.
  if (options.runs === "always" || (options.kind && options.kind !== "tool")) return work;
  return async () => {
    const { runs, recorded, refused } = await ask({
      name: stored,
      tool: options.kind === "tool" ? (options.tool ?? name) : "",
      input_json: inputJson(options) ?? "",
      given_name: name,
      is_optional: options.runs === "unrecorded",
    });
    if (runs) return work();
    if (recorded?.output_json !== undefined) return parse(recorded.output_json);
    const failure = refused ?? recorded?.failure;
    throw failure ? raised(failure, recorded?.failure_json ?? "", options.raises) : notRecorded(name);
  };
}

export function notRecorded(name: string): TaskFailed {
  return new TaskFailed(`\`${name}\` was not run: a trial calls only models`, {
    code: "not_recorded",
    permanent: true,
  });
}

export function scoreValue(value: number | boolean): number {
  if (typeof value === "boolean" || Number.isFinite(value)) return Number(value);
  throw new TypeError(`expected a finite number or a boolean as the score, got ${String(value)}`);
}
