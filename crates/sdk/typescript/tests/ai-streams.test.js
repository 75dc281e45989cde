// What a handler gets of an answer that the Vercel AI SDK streams, in its first run and in a replay.

import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { generateText, streamText, ToolLoopAgent } from "ai";
import { convertArrayToReadableStream, MockLanguageModelV4 } from "ai/test";
import { Worker } from "orchestra-sdk";
import { durable } from "orchestra-sdk/ai";
import { runHandler } from "orchestra-sdk/testing";
import { scripted } from "./models.js";
import { deferred, limited, testNode } from "./support.js";

const node = await testNode();

const start = { type: "text-start", id: "t" };
const delta = (text) => ({ type: "text-delta", id: "t", delta: text });
const ending = [
  { type: "text-end", id: "t" },
  { type: "finish", finishReason: { unified: "stop" }, usage: { inputTokens: {}, outputTokens: {} } },
];
const streaming = (chunks) =>
  new MockLanguageModelV4({ doStream: async () => ({ stream: convertArrayToReadableStream(chunks) }) });

test("a guardrail on a stream makes the same checks in every run", async () => {
  const calls = [];
  const run = await runHandler(async () => {
    const agent = durable(new ToolLoopAgent({ model: scripted(["the secret is out"], () => calls.push("desk")) }));
    const checks = [];
    let text = "";
    for await (const piece of (await agent.stream({ prompt: "Hi." })).textStream) {
      text += piece;
      const model = scripted([text], () => calls.push("screen"));
      checks.push((await generateText(durable({ model, prompt: text }, { name: "screen" }))).text);
      if (text.includes("secret")) break;
    }
    return checks;
  });
  assert.deepEqual(run.output, ["the", "the secret"]);
  assert.deepEqual(calls, ["desk", "screen", "screen"]);
});

test("the session's stream gets text while the model writes, and the handler once it is saved", async () => {
  const [watched, seen] = [deferred(), []];
  async function* chunks() {
    yield* [start, delta("Hello")];
    await watched.promise;
    yield* [delta(" there"), ...ending];
  }
  const model = new MockLanguageModelV4({ doStream: async () => ({ stream: ReadableStream.from(chunks()) }) });
  const handler = async () => {
    for await (const text of streamText(durable({ model, prompt: "Hi." })).textStream) seen.push(text);
  };
  node.serve(new Worker(node.url, { log() {} }).task("agents", handler));
  const session = await node.client.submit({ queue: "agents" }, null);
  let early;
  for await (const item of session.stream(limited())) {
    if (item.text !== "Hello") continue;
    early = [...seen];
    watched.resolve();
  }
  assert.deepEqual([early, seen], [[], ["Hello", " there"]]);
});

for (const liveEvents of [false, true]) {
  test(`liveEvents ${liveEvents}: deltas are stored as lists, and come back with their metadata`, async () => {
    const thought = (text, more) => ({ type: "reasoning-delta", id: "r", delta: text, ...more });
    const signed = { providerMetadata: { vendor: { signature: "s" } } };
    const thoughts = [thought("a"), thought("b", signed), thought("c")];
    const model = streaming([
      ...[{ type: "reasoning-start", id: "r" }, ...thoughts, { type: "reasoning-end", id: "r" }],
      ...[start, delta("one "), { type: "ping" }, delta("\ud83d"), delta("\ude00"), ...ending],
    ]);
    const runs = [];
    const { parts } = await runHandler(async () => {
      const all = await Array.fromAsync(streamText(durable({ model, prompt: "Hi." }, { liveEvents })).fullStream);
      runs.push(all.filter(({ type }) => type.endsWith("-delta")).map((one) => [one.text, one.providerMetadata]));
    });
    const expected = ["a", "b", "c", "one ", "\ud83d", "\ude00"].map((text) => [
      text,
      text === "b" ? signed.providerMetadata : undefined,
    ]);
    assert.deepEqual([runs[0], runs.at(-1), runs.length > 1], [expected, expected, true]);
    assert.equal(parts[0].output.response.filter(({ type }) => type === "text-delta").length, 1);
  });
}

test("of a stream that fails, every run gets only the error", async () => {
  const error = Object.assign(new Error("overloaded"), { isRetryable: true });
  const [model, runs] = [streaming([start, delta("half"), { type: "error", error }]), []];
  await runHandler(async (task) => {
    const all = await Array.fromAsync(streamText(durable({ model, prompt: "Hi.", onError() {} })).fullStream);
    runs.push(all.map(({ type, error }) => error?.message ?? type));
    await task.sleep(1);
  });
  const expected = ["start", "overloaded"];
  assert.deepEqual([runs[0], runs.at(-1), runs.length > 1], [expected, expected, true]);
  assert.equal(model.doStreamCalls.length, 1, "another attempt would add to the text in the session's stream");
});

test("an answer that release 0.4 has saved has its text in one delta", async () => {
  const response = [start, delta("as before"), ...ending];
  const earlier = (task) => task.group("agent").run("model", () => ({ text: "as before", tool_calls: [], response }));
  const later = () => Array.fromAsync(streamText(durable({ model: scripted(["anew"]), prompt: "Hi." })).textStream);
  const releases = [earlier, later];
  const handler = async (task) => {
    const texts = await releases.shift()(task);
    await task.sleep(1);
    return texts;
  };
  node.serve(new Worker(node.url, { log() {} }).task("upgraded", handler));
  const session = await node.client.submit({ queue: "upgraded" }, null);
  assert.deepEqual(await session.result(limited()), ["as before"]);
});

/** A number among the chunks is a pause. */
function pausing(...items) {
  async function* chunks() {
    for (const item of items) {
      if (typeof item === "number") await sleep(item);
      else yield item;
    }
  }
  return new MockLanguageModelV4({ doStream: async () => ({ stream: ReadableStream.from(chunks()) }) });
}
const said = async ({ fullStream }) =>
  (await Array.fromAsync(fullStream)).flatMap(({ text, error }) => text ?? error?.message ?? []);

for (const [name, stream] of Object.entries({
  streamText: (model, timeout) => streamText(durable({ model, prompt: "Hi.", timeout, onError() {} })),
  "agent.stream": (model, timeout) =>
    durable(new ToolLoopAgent({ model, onError() {} })).stream({ prompt: "Hi.", timeout }),
})) {
  test(`${name}: timeouts for chunks watch the vendor's stream`, async () => {
    const models = [
      pausing(start, 900, delta("late"), ...ending),
      pausing(start, delta("half"), 900, ...ending),
      pausing(start, ...[..."healthy"].flatMap((letter) => [delta(letter), 100]), ...ending),
    ];
    const runs = [];
    await runHandler(async () => {
      const all = [];
      for (const model of models) all.push(await said(await stream(model, { firstChunkMs: 400, chunkMs: 500 })));
      runs.push(all);
    });
    const expected = [["First chunk timeout of 400ms exceeded"], ["Chunk timeout of 500ms exceeded"], [..."healthy"]];
    assert.deepEqual([runs[0], runs.at(-1)], [expected, expected]);
    assert.ok(models[1].doStreamCalls[0].abortSignal.aborted);
  });
}

for (const options of [{ streamRetries: 1 }, { streamRetries: 0, onError: () => ({ retry: true }) }]) {
  test(`streamRetries ${options.streamRetries}: a stream that fails is repeated inside its part`, async () => {
    const attempts = [
      [start, delta("half"), { type: "error", error: new Error("overloaded") }],
      [start, delta("whole"), ...ending],
    ];
    const doStream = async () => ({ stream: convertArrayToReadableStream(attempts.shift()) });
    const model = new MockLanguageModelV4({ doStream });
    const { output, parts } = await runHandler(() => said(streamText(durable({ model, prompt: "Hi.", ...options }))));
    assert.deepEqual([output, parts.length, model.doStreamCalls.length], [["whole"], 1, 2]);
  });
}
