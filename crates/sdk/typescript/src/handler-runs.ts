/** Tests of handlers that need no node. */

import { randomUUID } from "node:crypto";
import type { Chat } from "./chat.js";
import { describeEnding, waitsOf } from "./differences.js";
import { encode, failure, restore, TaskFailed } from "./failure.js";
import { parse, type Saved, type Value } from "./json.js";
import { Rehearsal } from "./rehearsal.js";
import { describeWait, Script, type ScriptOptions } from "./script.js";
import type { Task } from "./task.js";

/** A handler that starts over so often without a wait would probably go on for ever. */
const RENEWALS_MAX = 1_000;

export interface RunHandlerOptions extends ScriptOptions {
  /** The task takes a turn in it. */
  conversation?: Chat;
  /** By default true. */
  replayAfterEachPart?: boolean;
  /** As for a worker. */
  concurrentWaits?: boolean;
}

/** What a handler has done in `runHandler`. */
export interface HandlerRun<Output = Value> {
  /** What it has returned, after a pass through JSON. Throws if it still waits. */
  readonly output: Output;
  /** What it still waits for at the end of the script, in words. */
  readonly waiting: string[];
  /** With their stored names. `kind` is `model`, `tool` or empty. One that has failed has the output `null`. */
  readonly parts: { name: string; kind: string; input: Value; output: Value }[];
  readonly questions: { prompt: string; value: Value }[];
  /** With the names of their workflows or queues. */
  readonly children: { name: string; input: Value }[];
  /** What it has written to its stream, with the answers of its models. */
  readonly text: string;
  /** To the updates that it has answered, in their order. A refusal is a `TaskFailed` with its reason. */
  readonly replies: Value[];
  readonly published: Record<string, Value>;
  /** The milliseconds that its waits have skipped. */
  readonly elapsed: number;
}

/**
 * Runs a handler in this process, until it ends or waits for something that the script does not have.
 *
 * Time jumps to whatever is next. What the handler leaves of the script is an error. If it fails, there is no retry,
 * and this throws a `TaskFailed`.
 *
 * Unless `replayAfterEachPart` is false, the handler is replayed after each of its first 200 parts and waits, and at
 * its end. That calls no part's function again. `ReplayDiffers` is thrown if a replay makes other calls, gives them
 * other values, or has another end.
 */
export async function runHandler<Input = Value, Output = Value>(
  handler: (task: Task<Input>) => Output | Promise<Output>,
  input?: NoInfer<Input>,
  options: RunHandlerOptions = {},
): Promise<HandlerRun<Saved<Output>>> {
  const { replayAfterEachPart: replays = true, concurrentWaits, conversation, ...scripted } = options;
  if (typeof handler !== "function") throw new TypeError("expected a handler, which is a function that takes a task");
  const [script, texts] = [new Script(scripted), [] as string[]];
  const write = (text: string) => texts.push(text);
  const stage = {
    handler,
    script,
    session: randomUUID(),
    replays,
    concurrentWaits,
    write,
    callConversation: conversation?.link,
  };
  const parts: HandlerRun["parts"] = [];
  const published: HandlerRun["published"] = {};
  for (let text = await encode(input, "the input"), renewals = 0; renewals <= RENEWALS_MAX; ) {
    const rehearsal = new Rehearsal(stage, text, conversation ? [await conversation.opening()] : []);
    const ending = await rehearsal.play();
    if ("error" in ending) throw restore(failure(ending.error), ending.error);
    await conversation?.note(stage.session, text, rehearsal.saved, ending);
    for (const { name, part, output_json = "null" } of rehearsal.saved.filter((result) => script.isPart(result))) {
      parts.push({
        name,
        kind: part?.kind ?? "",
        input: parse(part?.input_json || "null"),
        output: parse(output_json),
      });
    }
    for (const { part, output_json = "null" } of rehearsal.saved) {
      if (part?.kind === "published") published[parse(part.input_json)] = parse(output_json);
    }
    const { renew_json, output_json = "null" } = ending.outcome;
    if (renew_json) {
      [text, renewals] = [renew_json, script.renew() ? 0 : renewals + 1];
      continue;
    }
    const [{ unused }, waiting, output] = [script, waitsOf(ending).map(describeWait), parse(output_json)];
    if (unused.length > 0) {
      throw new Error(`the handler ${describeEnding(ending)}, and has not used ${unused.join(", ")}`);
    }
    return {
      get output() {
        if (waiting.length > 0) throw new Error(`the handler has no output: it ${describeEnding(ending)}`);
        return output;
      },
      waiting,
      parts,
      replies: parts
        .filter(({ kind }) => kind === "reply" || kind === "refusal")
        .sort((one, other) => one.input - other.input)
        .map(({ kind, output }) => (kind === "reply" ? output : new TaskFailed(output, { code: "update_refused" }))),
      published,
      questions: script.questions,
      children: script.started,
      text: texts.join(""),
      elapsed: script.nowMs,
    };
  }
  throw new Error(`the handler has started over ${RENEWALS_MAX} times without a wait`);
}
