// The Vercel AI SDK and OpenAI's client for TypeScript, as their manuals set them up. Only OPENAI_BASE_URL leads them
// to a node.
import assert from "node:assert/strict";
import { openai } from "@ai-sdk/openai";
import { embedMany, generateText, Output, stepCountIs, streamText, tool } from "ai";
import OpenAI from "openai";
import { z } from "zod";

const weather = tool({
  description: "Tells the weather in a city.",
  inputSchema: z.object({ city: z.string() }),
  execute: ({ city }) => `rain in ${city}`,
});
const user = (content: string) => ({ role: "user" as const, content });

// It refers to earlier answers by their ids only if it takes the model for one that does not reason.
for (const model of [openai("gpt-5.4"), openai("gpt-4.1"), openai.chat("gpt-5.4")]) {
  const plain = { model, instructions: "Be brief." };
  const first = await generateText({ ...plain, prompt: "one" });
  assert.deepEqual([first.text, first.usage.totalTokens, first.finishReason], ["echo: one", 18, "stop"]);
  const messages = [user("one"), ...first.response.messages, user("vercel again")];
  assert.equal((await generateText({ ...plain, messages })).text, "echo: vercel again");
  assert.equal((await generateText({ model, prompt: "cut", maxOutputTokens: 1 })).finishReason, "length");

  const helper = { model, prompt: "Weather?", tools: { weather }, stopWhen: stepCountIs(2) };
  assert.equal((await generateText(helper)).text, "echo: rain in Oslo");
  assert.equal((await Array.fromAsync(streamText(helper).textStream)).join(""), "echo: rain in Oslo");
  const output = Output.object({ schema: z.object({ degrees: z.number() }) });
  assert.deepEqual((await generateText({ model, prompt: "How cold?", output })).output, { degrees: 4 });
}
const { embeddings } = await embedMany({ model: openai.embedding("vectors"), values: ["a", "abc"] });
assert.deepEqual([embeddings[0][0], embeddings[1][0]], [1, 3]);

const { responses } = new OpenAI();
const streamed = await responses.stream({ model: "default", input: "a\u0085b" }).finalResponse();
assert.deepEqual([streamed.output_text, streamed.usage?.total_tokens], ["echo: a\u0085b", 18]);
assert.equal((await responses.retrieve(streamed.id)).output_text, "echo: a\u0085b");
