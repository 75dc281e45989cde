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

export function* batches(results: SavedResult[]): Generator<SavedResult[]> {
  let batch: SavedResult[] = [];
  let bytes = 0;
  for (const result of results) {
    batch.push(result);
    const texts = [result.output_json, result.failure?.message, result.failure_json, result.part?.input_json];
    texts.push(...(result.part?.items ?? []).map(({ text }) => text));
    bytes += texts.reduce((sum, text) => sum + Buffer.byteLength(text ?? ""), NAME_BYTES_MAX);
    if (bytes < SAVE_BYTES_MAX) continue;
    yield batch;
    [batch, bytes] = [[], 0];
  }
  if (batch.length > 0) yield batch;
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
