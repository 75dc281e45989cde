/** What a part says for the session's stream and its list of calls: answers of models, calls of tools, and results. */

import { AsyncLocalStorage } from "node:async_hooks";
import { randomInt } from "node:crypto";
import { cut, failure, withoutStack } from "./failure.js";
import type { AnswerPiece, PartItem } from "./generated/messages.js";
import { stringifyWithin } from "./json.js";
import { scopes } from "./order.js";
import { isAnyOf } from "./raises.js";
import type { Scope } from "./scope.js";
import type { PartOptions } from "./task.js";

/** A node keeps no more of a part. */
const ANSWER_BYTES_MAX = 1000 << 10;
/** For arguments and results. A stream shows no more. */
const TOOL_BYTES_MAX = 16_000;
/** A larger value is not converted just to show its beginning. */
const JSON_BYTES_MAX = 64 << 10;

/** Where the text of answers goes while they are written. */
export interface Sink {
  output(text: string): void;
  /** Missing if the cluster stores no answers. Their text is then part of the task's output. */
  writeAnswer?(piece: AnswerPiece): void;
}

/** Names a call of a tool. */
export type ToolLabel = Pick<PartItem, "tool" | "tool_call"> & Partial<Pick<PartItem, "agent" | "call">>;

const hidden = new AsyncLocalStorage<boolean>();
const transcripts = new WeakMap<Scope, Transcript>();

/** Whether the parts that begin here stay out of the stream. */
export const isHidden = (): boolean => hidden.getStore() ?? false;

export const withHidden = <T>(value: boolean, act: () => T): T => hidden.run(value, act);

/** That of the part of a model or a tool whose function is running this code. */
export function currentTranscript(): Transcript | undefined {
  const scope = scopes.getStore();
  return scope && transcripts.get(scope);
}

/** The function of a part that has a kind, which also gives its items to `keep`. Each attempt starts over. */
export function transcribed(
  name: string,
  work: () => unknown,
  options: PartOptions,
  sink: Sink,
  keep: (items: PartItem[]) => void,
): () => Promise<unknown> {
  return async () => {
    const [scope, transcript] = [scopes.getStore() as Scope, new Transcript(name, options, sink)];
    transcripts.set(scope, transcript);
    try {
      const output = await work();
      transcript.end(output);
      return output;
    } catch (error) {
      transcript.fail(error, !isAnyOf(error, options.unsaved));
      throw error;
    } finally {
      transcripts.delete(scope);
      keep(transcript.items);
    }
  };
}

export class Transcript {
  readonly items: PartItem[] = [];
  /** Random, so that a call which is made again is another one. */
  call = randomInt(1, 2 ** 48);
  readonly #sink: Sink;
  readonly #isHidden = isHidden();
  #agent: string;
  /** Whether `task.output` writes the answer. */
  #takesOutput: boolean;
  /** The tool whose result the part returns. */
  #tool?: ToolLabel;
  #text = "";
  /** The first half of a character, if a chunk has ended with that. */
  #held = "";
  #sentBytes = 0;

  constructor(name: string, { kind, input }: PartOptions, sink: Sink) {
    [this.#sink, this.#agent, this.#takesOutput] = [sink, name, kind === "model"];
    if (kind !== "tool") return;
    this.#tool = { tool: name, tool_call: this.call.toString(16) };
    this.addCall(this.#tool, input === undefined ? "null" : asJson(input));
  }

  /** For an adapter: the part is this agent's call of a model, which `write` and `finish` describe. */
  answerAs(agent: string): void {
    [this.#agent, this.#takesOutput] = [agent, false];
  }

  /** For an adapter: the part returns the result of a call that an answer has announced. */
  resultOf(tool: ToolLabel): void {
    this.#tool = tool;
    this.items.length = 0;
  }

  /** Returns whether text of `task.output` is part of an answer. */
  takeOutput(text: string): boolean {
    if (this.#takesOutput) this.write(text);
    return this.#takesOutput;
  }

  write(text: string): void {
    if (this.#text.length <= ANSWER_BYTES_MAX) this.#text += text;
    const joined = this.#held + text;
    this.#held = /[\ud800-\udbff]/.test(joined.slice(-1)) ? joined.slice(-1) : "";
    const [whole, offset] = [joined.slice(0, joined.length - this.#held.length).toWellFormed(), this.#sentBytes];
    if (this.#isHidden || !whole) return;
    this.#sentBytes += Buffer.byteLength(whole);
    if (this.#sink.writeAnswer) this.#send(whole, offset, false);
    else this.#sink.output(whole);
  }

  /** Withdraws what has been written, for another attempt of the model. */
  restart(): void {
    if (this.#sentBytes > 0) this.#send("", this.#sentBytes, true);
    [this.call, this.#text, this.#held, this.#sentBytes] = [randomInt(1, 2 ** 48), "", "", 0];
  }

  /** Adds the answer. What has not been written of it reaches clients when it is saved. */
  finish(text = this.#text): void {
    const isStored = Boolean(this.#sink.writeAnswer);
    if (!isStored && !this.#isHidden && !this.#takesOutput && text) this.#sink.output(this.#text ? "\n" : `${text}\n`);
    const answer = { agent: this.#agent, call: this.call, text: shortened(text, ANSWER_BYTES_MAX) };
    this.#add({ kind: "answer", ...answer, hidden: this.#isHidden || !isStored });
  }

  addCall(label: ToolLabel, json: string): void {
    this.#add({ kind: "tool_called", ...label, text: shortened(json, TOOL_BYTES_MAX) });
  }

  addResult(label: ToolLabel, result: unknown, failed: boolean): void {
    const text = shortened(typeof result === "string" ? result : asJson(result ?? null), TOOL_BYTES_MAX);
    this.#add({ kind: "tool_result", ...label, text, failed });
  }

  end(output: unknown): void {
    if (this.#tool) this.addResult(this.#tool, output, false);
    if (this.#takesOutput && this.#text) this.finish();
  }

  /** For an adapter whose part returns more than the result of its tool. */
  endWith(result: unknown): void {
    this.end(result);
    this.#tool = undefined;
  }

  fail(error: unknown, isResult: boolean): void {
    if (this.#sentBytes > 0) this.#send("", this.#sentBytes, true);
    if (this.#tool && isResult) this.addResult(this.#tool, withoutStack(failure(error, "failed")).message, true);
  }

  #send(text: string, offset: number, discarded: boolean): void {
    this.#sink.writeAnswer?.({ call: this.call, agent: this.#agent, offset, text, discarded });
  }

  #add(item: Partial<PartItem>): void {
    const empty = { kind: "", agent: "", call: 0, tool: "", tool_call: "", text: "", failed: false };
    this.items.push({ ...empty, hidden: this.#isHidden, ...item });
  }
}

function asJson(value: unknown): string {
  return stringifyWithin(value, JSON_BYTES_MAX) ?? '"[not shown]"';
}

function shortened(text: string, bytes: number): string {
  // No character has less than one byte, so the rest need not be converted.
  const kept = cut(text.slice(0, bytes + 1), bytes);
  return kept.length < text.length ? `${kept}\n[truncated]` : kept;
}
