// Budgets by key, and the calls that count for them.

import assert from "node:assert/strict";
import { test } from "node:test";
import { generateText, streamText } from "ai";
import { convertArrayToReadableStream, MockLanguageModelV4 } from "ai/test";
import { Worker } from "orchestra-sdk";
import { durable } from "orchestra-sdk/ai";
import { limited, testNode } from "./support.js";

const node = await testNode();
const { client } = node;
const finish = { finishReason: { unified: "stop" }, usage: { inputTokens: { total: 9 }, outputTokens: { total: 1 } } };

/** Answers under the id of a response. */
function model(id) {
  const chunks = [
    { type: "response-metadata", id },
    { type: "finish", ...finish },
  ];
  return new MockLanguageModelV4({
    doGenerate: { content: [], warnings: [], response: { id }, ...finish },
    doStream: async () => ({ stream: convertArrayToReadableStream(chunks) }),
  });
}

const ask = async ({ input: { id, isStreamed } }) => {
  const options = durable({ model: model(id), prompt: "Hello." });
  return await (isStreamed ? streamText(options).text : (await generateText(options)).text);
};
node.serve(new Worker(node.url, { log() {} }).task("ask", ask));

test("the sessions of a key share its budget", async () => {
  const budgetKey = "a&b/c+d";
  const options = { budgetKey, budget: { tokens: 15 }, budgetPeriod: 3_600_000 };
  const run = async () => (await client.submit({ queue: "ask" }, { id: "r" }, options)).result(limited());
  await run();
  for (let turn = 0; turn < 2; turn++) await assert.rejects(run(), { code: "limit_key_tokens" });
  const balance = await client.budgets.key(budgetKey);
  assert.deepEqual([balance.spent.tokens, balance.period_ms, balance.exceeded], [20, 3_600_000, true]);
  assert.deepEqual(await Array.fromAsync(client.budgets.keys()), [balance]);
  await client.budgets.resetKey(budgetKey);
  await run();
});

for (const isStreamed of [false, true]) {
  test(`a call through the endpoint counts once, streamed: ${isStreamed}`, async () => {
    const body = JSON.stringify({ model: "default", messages: [{ role: "user", content: "Hello." }] });
    const request = { method: "POST", headers: { "content-type": "application/json" }, body };
    const { id } = await (await fetch(`${node.httpUrl}/v1/chat/completions`, request)).json();
    const spent = async () => (await client.budgets.list()).budgets[0].spent;
    const before = await spent();
    await (await client.submit({ queue: "ask" }, { id, isStreamed })).result(limited());
    assert.deepEqual(await spent(), before);
  });
}
