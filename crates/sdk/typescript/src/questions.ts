/** A saved decision holds only for the prompt and the value that were shown. */

import { isDeepStrictEqual } from "node:util";
import type { Question } from "./generated/messages.js";
import { parse, type Value } from "./json.js";
import { never } from "./promises.js";
import { isLong, parseInSlices } from "./slices.js";
import type { Traits } from "./strands.js";
import type { Decision } from "./task.js";
import type { Awaiting } from "./waits.js";

type Describe = () => [name: string, awaited: Awaiting, traits?: Traits];

/**
 * Waits for a decision, and again under the next number while the saved one is about another question. `promised` has
 * the calls behind the promises of waits, for a race to withdraw them.
 */
export function ask<Call>(
  describe: Describe,
  wait: (describe: Describe) => Promise<unknown>,
  promised: WeakMap<Promise<unknown>, Call | undefined>,
): Promise<unknown> {
  let described: ReturnType<Describe>;
  const decide = async (asking: Promise<unknown>): Promise<unknown> => {
    const saved = await asking;
    const decision = saved && (await decisionOn((await described[1]).question ?? {}, saved));
    if (!saved || decision) return decision;
    // It has lost a race meanwhile.
    if (!promised.has(promise)) return never();
    const again = wait(() => described);
    promised.set(promise, promised.get(again));
    return decide(again);
  };
  const first = wait(() => (described = describe()));
  const promise = decide(first);
  promised.set(promise, promised.get(first));
  return promise;
}

/** A saved decision, if it is about this question. Of an edit or a rejection, a node of release 0.4 does not say. */
async function decisionOn(question: Partial<Question>, saved: Value): Promise<Decision | undefined> {
  const { prompt = question.prompt, shown, ...decided } = saved;
  const text = question.value_json as string;
  const value = isLong(text) ? await parseInSlices(text) : parse(text);
  const asked = decided.decision === "approve" ? decided.value : shown;
  return prompt === question.prompt && (asked === undefined || isDeepStrictEqual(asked, value)) ? decided : undefined;
}
