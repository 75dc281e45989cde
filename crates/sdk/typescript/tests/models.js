// Models of the AI SDK that follow a script.

import { convertArrayToReadableStream, MockLanguageModelV4 } from "ai/test";

const usage = { inputTokens: { total: 10, cacheRead: 4 }, outputTokens: { total: 2 } };

/**
 * The answer of each step is a text, a list of calls `[tool, input]`, or a function of the prompt that gives either. As
 * with some vendors, the ids of calls repeat in each step. `called` gets the number of the step.
 */
export function scripted(answers, called = () => {}) {
  const answer = async ({ prompt }) => {
    const step = prompt.filter(({ role }) => role === "assistant").length;
    await called(step);
    const given = typeof answers[step] === "function" ? answers[step](prompt) : answers[step];
    const call = ([toolName, input], index) => ({
      type: "tool-call",
      toolCallId: `call${index}`,
      toolName,
      input: JSON.stringify(input),
    });
    const isText = typeof given === "string";
    const content = isText
      ? [{ type: "text", text: given }]
      : given.map((item, index) => (item.type ? item : call(item, index)));
    return { content, finishReason: { unified: isText ? "stop" : "tool-calls" }, usage, warnings: [] };
  };
  const chunks = (item) => {
    if (item.type !== "text") return item;
    const deltas = item.text.split(/(?= )/).map((delta) => ({ type: "text-delta", id: "t", delta }));
    return [{ type: "text-start", id: "t" }, ...deltas, { type: "text-end", id: "t" }];
  };
  return new MockLanguageModelV4({
    doGenerate: answer,
    async doStream(options) {
      const { content, finishReason } = await answer(options);
      const all = [
        { type: "stream-start", warnings: [] },
        ...content.flatMap(chunks),
        { type: "finish", finishReason, usage },
      ];
      return { stream: convertArrayToReadableStream(all) };
    },
  });
}

/** What the model was told about the calls of its last step. */
export const told = (prompt) => JSON.stringify(prompt.at(-1).content.map(({ output }) => output.value));
