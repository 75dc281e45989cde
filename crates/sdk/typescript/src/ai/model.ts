/** Makes each call of a model a part, with all its retries. */

import { randomUUID } from "node:crypto";
import { type LanguageModel, wrapLanguageModel } from "ai";
import { prepareRetries, resolveLanguageModel } from "ai/internal";
import { Turn } from "../conversation.js";
import { currentTranscript, type Transcript, withHidden } from "../transcript.js";
import { type Chunk, merged, type SavedChunk, separated } from "./chunks.js";
import { Relay } from "./relay.js";
import type { Run } from "./run.js";
import { pack, unpack } from "./values.js";
import { mayRetry, type StreamOptions, timed } from "./watch.js";

type Model = ReturnType<typeof wrapLanguageModel>;
type CallOptions = Parameters<Model["doGenerate"]>[0];
type Generated = Awaited<ReturnType<Model["doGenerate"]>>;
type Streamed = Awaited<ReturnType<Model["doStream"]>>;

/** Of each message, the dashboard gets this many characters. */
const SHOWN_LENGTH_MAX = 8 << 10;

export function durableModel(
  given: LanguageModel,
  run: Run,
  maxRetries: number | undefined,
  step: number,
  options: StreamOptions = {},
): Model {
  const model = resolveLanguageModel(given);
  const record = <T>(
    parameters: CallOptions,
    call: (abortSignal: AbortSignal, retry: Retry, transcript: Transcript) => Promise<Answer<T>>,
  ): Promise<T> => {
    const unexecuted = step === 0 ? [] : resultsWithoutParts(parameters.prompt, run);
    run.executed.clear();
    const work = async () => {
      // No original has these parts, so they fail unless the trial lets their names run for real.
      for (const name of run.task.isTrial ? hosted(parameters, run) : []) await run.task.run(name, () => null);
      const transcript = currentTranscript() as Transcript;
      transcript.answerAs(run.agent);
      for (const { label, result, failed } of unexecuted) transcript.addResult(label, result, failed);
      const abortSignal = run.signal(parameters.abortSignal);
      const additionalRetryableError = (error: unknown) => Object(error).isRetryable === true;
      const { retry } = prepareRetries({ maxRetries, abortSignal, additionalRetryableError });
      // An agent that a middleware of the model runs, such as a guardrail, does not speak to the user.
      const { content, usage, id, response } = await withHidden(true, () => call(abortSignal, retry, transcript));
      const text = content
        .map((item) => (item.type === "text" ? item.text : item.type === "text-delta" ? item.delta : ""))
        .join("");
      const tool_calls = content.flatMap((item) =>
        item.type === "tool-call" ? { id: item.toolCallId, name: item.toolName, arguments: item.input } : [],
      );
      transcript.finish(text);
      for (const { id, name, arguments: json } of tool_calls) {
        transcript.addCall({ ...run.label(name, id, transcript.call), call: transcript.call }, json);
      }
      for (const item of content) {
        if (item.type !== "tool-result" || item.preliminary) continue;
        transcript.addResult(run.label(item.toolName, item.toolCallId, transcript.call), item.result, !!item.isError);
      }
      run.task.reportUsage({
        provider: model.provider.split(".")[0],
        model: model.modelId,
        inputTokens: usage?.inputTokens.total,
        cachedTokens: usage?.inputTokens.cacheRead,
        cacheWrittenTokens: usage?.inputTokens.cacheWrite,
        outputTokens: usage?.outputTokens.total,
        reasoningTokens: usage?.outputTokens.reasoning,
        responseId: id,
      });
      return pack({ text, tool_calls, step, call: transcript.call, response });
    };
    const input = newMessages(parameters.prompt, step === 0);
    return run.part("model", work, { kind: "model", input }).then((saved) => {
      [run.step, run.call] = [saved.step, saved.call];
      run.noteCalls?.(saved.tool_calls ?? []);
      return unpack(saved.response);
    });
  };

  const generate = (parameters: CallOptions) =>
    record<Generated>(parameters, async (abortSignal, retry) => {
      // The request has the whole conversation, so saving it would take quadratic space.
      const { request: _, response, ...result } = await retry(() => model.doGenerate({ ...parameters, abortSignal }));
      const { id = randomUUID(), timestamp = new Date(), modelId } = response ?? {};
      return { ...result, id: response?.id, response: { ...result, response: { id, timestamp, modelId } } };
    });

  const stream = (parameters: CallOptions) =>
    new Promise<Streamed>((resolve, reject) => {
      const relay = new Relay(options.liveEvents ?? false, (stream) => resolve({ stream }));
      record<SavedChunk[]>(parameters, async (abortSignal, retry, transcript) => {
        const attempt = async () => {
          const request = new AbortController();
          const signal = AbortSignal.any([abortSignal, request.signal]);
          const { stream } = await model.doStream({ ...parameters, abortSignal: signal });
          return relay.read(timed(stream, options, request), (text) => transcript.write(text));
        };
        for (let retries = 0; ; retries++) {
          const failure = await Promise.resolve(retry(attempt)).catch((error: unknown) => ({ error }));
          if (!failure) break;
          if (!relay.hasErrorChunk || !(await mayRetry(failure.error, retries, options, abortSignal)))
            throw failure.error;
          transcript.restart();
        }
        const usage = relay.chunks.find((chunk) => chunk.type === "finish")?.usage;
        const id = relay.chunks.flatMap((chunk) => (chunk.type === "response-metadata" && chunk.id) || []).at(-1);
        return { content: relay.chunks, usage, id, response: merged(relay.chunks) };
      }).then(
        (saved) => relay.finish(separated(saved)),
        (error: unknown) => {
          if (run.task.conversation instanceof Turn) run.task.conversation.streamError = error;
          return relay.isOpen ? relay.fail(error) : reject(error);
        },
      );
    });

  return wrapLanguageModel({
    model,
    middleware: { wrapGenerate: ({ params }) => generate(params), wrapStream: ({ params }) => stream(params) },
  });
}

/** What the vendor may run or change in a call: its own tools, and a conversation that it keeps. */
function hosted({ tools = [], providerOptions = {} }: CallOptions, run: Run): string[] {
  const names = tools
    .filter(({ type, name }) => type === "provider" && !run.ownTools.has(name))
    .map(({ name }) => name);
  if (Object.values(providerOptions).some((options) => options?.conversation)) names.push("conversation");
  if (Object.values(providerOptions).some((options) => options?.mcpServers)) names.push("mcp");
  return names;
}

type Retry = ReturnType<typeof prepareRetries>["retry"];

interface Answer<T> {
  content: (Generated["content"][number] | Chunk)[];
  usage?: Generated["usage"];
  /** The id of the vendor's response. */
  id?: string;
  /** What a replay needs. */
  response: T;
}

/** What the model is told of the calls of its last answer that were denied, or could not be made. */
function resultsWithoutParts(prompt: CallOptions["prompt"], run: Run) {
  const messages = prompt.slice(prompt.findLastIndex(({ role }) => role === "assistant") + 1);
  return messages
    .flatMap(({ role, content }) => (role === "tool" ? content : []))
    .flatMap((item) => (item.type === "tool-result" && !run.executed.has(item.toolCallId) ? item : []))
    .map(({ toolName, toolCallId, output }) => ({
      label: run.label(toolName, toolCallId),
      result: output.type === "execution-denied" ? (output.reason ?? "denied") : output.value,
      failed: output.type === "execution-denied" || output.type.startsWith("error"),
    }));
}

/** What the dashboard does not have from earlier parts. */
function newMessages(prompt: CallOptions["prompt"], isFirst: boolean): { role: string; content: string }[] {
  const from = isFirst ? 0 : prompt.map(({ role }) => role).lastIndexOf("assistant") + 1;
  return prompt
    .slice(from)
    .filter(({ role }) => role !== "tool")
    .map(({ role, content }) => {
      const text =
        typeof content === "string"
          ? content
          : content.map((item) => (item.type === "text" ? item.text : `[${item.type}]`)).join("\n");
      return { role, content: Buffer.from(text.slice(0, SHOWN_LENGTH_MAX)).toString() };
    });
}
