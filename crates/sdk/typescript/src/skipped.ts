/** Saved results that a handler has skipped, because its code has changed. A call that begins then may repeat them. */

import { TaskFailed } from "./failure.js";
import type { SavedResult } from "./generated/messages.js";
import { isPaid, type Place } from "./journal.js";

const isCall = ({ part }: SavedResult) => isPaid(part?.kind);
const isSignal = ({ part }: SavedResult) => part?.kind === "signal";

/** The results that no call has asked for, and that were saved after the handler had come to a place. */
export function skipped(place: Place | undefined): SavedResult[] {
  if (!place) return [];
  const { passed, after, afterPaid } = place;
  while (passed.at(-1)?.claim) passed.pop();
  return passed
    .slice(passed.findLastIndex(({ index }) => index <= afterPaid) + 1)
    .filter(({ claim, index, result }) => !claim && (index > after || isCall(result) || isSignal(result)))
    .map(({ result }) => result);
}

/** The earliest result that a call of a model or a tool may repeat, given its place and those of the parts around. */
export function repeated(places: (Place | undefined)[], hasNamesake: () => boolean): SavedResult | undefined {
  const results = places.flatMap(skipped);
  const signal = results.find(isSignal);
  // One more call of a name in each turn of a chat would shift the results of that name into earlier turns.
  return results.find(isCall) ?? (signal && hasNamesake() ? signal : undefined);
}

export function changed(part: string, result: SavedResult): TaskFailed {
  const message = `the part ${JSON.stringify(part)} would run before the handler has asked for the saved result ${JSON.stringify(result.name)}, so it may repeat a call; undo the change to the code, such as a renamed agent, and retry the session; to deploy such a change, give the old and the new workers a \`version\``;
  // A worker with the earlier code may get the next attempt.
  return new TaskFailed(message, { code: "code_changed" });
}
