/** Results of calls on their way to the cluster and back. */

import { TaskFailed } from "./failure.js";
import type { SavedResult } from "./generated/messages.js";
import type { Kind } from "./journal.js";
import { parse } from "./json.js";
import { NAME_BYTES_MAX } from "./names.js";
import { raised } from "./raises.js";
import type { Decision, PartOptions } from "./task.js";

/** A batch ends with the result that makes it this large, so that a value at its limit still fits into a message. */
const SAVE_BYTES_MAX = 256 << 10;

export function batches(results: SavedResult[]): SavedResult[][] {
  if (results.length === 1) return [results];
  const found: SavedResult[][] = [];
  let bytes = SAVE_BYTES_MAX;
  for (const result of results) {
    if (bytes >= SAVE_BYTES_MAX) {
      found.push([]);
      bytes = 0;
    }
    found.at(-1)?.push(result);
    bytes += size(result);
  }
  return found;
}

function size({ output_json, failure, failure_json, part }: SavedResult): number {
  const items = part?.items?.map(({ text }) => text) ?? [];
  const texts = [output_json, failure?.message, failure_json, part?.input_json, ...items];
  return texts.reduce((sum, text) => sum + Buffer.byteLength(text ?? ""), NAME_BYTES_MAX);
}

/** What a saved result is to a call. */
export function replay(saved: SavedResult, kind: Kind, value: () => unknown, options?: PartOptions): unknown {
  if (saved.elapsed && kind !== "run" && kind !== "call") return undefined;
  if (saved.output_json !== undefined && kind === "ask") {
    const decided = value() as Decision | null;
    if (decided?.decision) return { ...decided, approved: decided.decision !== "reject" };
  } else if (saved.output_json !== undefined && kind !== "sleep") {
    return value();
  }
  if (saved.failure && kind === "run") throw raised(saved.failure, saved.failure_json, options?.raises);
  if (saved.failure && kind === "call") {
    throw new TaskFailed(saved.failure.message, { ...saved.failure, data: parse(saved.failure_json || "{}") });
  }
  const message = `the saved result of ${JSON.stringify(saved.name)} does not come from \`task.${kind}\`; give the call another name`;
  throw new TaskFailed(message, { code: "unexpected_result", permanent: true });
}
