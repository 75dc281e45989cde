// The adapter for the Vercel AI SDK, against a real node.

import assert from "node:assert/strict";
import { Blob, File as WebFile } from "node:buffer";
import { fork, spawn } from "node:child_process";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { APICallError, DefaultGeneratedFile, generateText, streamText, ToolLoopAgent, tool } from "ai";
import { MockLanguageModelV4 } from "ai/test";
import { File, Worker } from "orchestra-sdk";
import { durable } from "orchestra-sdk/ai";
import { z } from "zod";
import { scripted, told } from "./models.js";
import { deferred, limited, partsOf, questionsOf, testNode, until } from "./support.js";

const node = await testNode({ config: "[node]\nworker_reconnect_ms = 500\n" });
const { client } = node;
const handlers = new Map();
node.serve(new Worker(node.url, { log() {} }).task("agents", (task) => handlers.get(task.input)(task)));

function submit(handler) {
  handlers.set(handlers.size, handler);
  return client.submit({ queue: "agents" }, handlers.size - 1);
}

const anyTool = (execute, rest) => tool({ inputSchema: z.object({ n: z.number() }), execute, ...rest });

for (const mode of ["generate", "stream"]) {
  test(`${mode}: only the tool that was running is called again after a kill -9`, async (t) => {
    const calls = [];
    const work = (...holds) => {
      const child = fork(new URL("agent-worker.js", import.meta.url), [node.url, ...holds], { execArgv: [] });
      t.after(() => child.kill("SIGKILL"));
      return child.on("message", (call) => calls.push(call));
    };
    const first = work("tickets");
    const session = await client.submit({ queue: "trips" }, mode);
    const saved = async () => (await partsOf(node, session)).filter(({ kind }) => kind).length;
    await until(async () => calls.includes("tickets Oslo") && (await saved()) === 6);
    first.kill("SIGKILL");
    await once(first, "exit");
    if (mode === "stream") await node.restart();
    work();
    assert.deepEqual(await session.result(limited()), ["Go to Oslo.", 0, "the fort"]);
    assert.deepEqual(calls.sort(), [
      ...["guide 0", "guide 1", "guide 2", "planner 0", "planner 1", "sights Oslo"],
      ...["tickets Oslo", "tickets Oslo", "weather Bergen", "weather Oslo"],
    ]);
    const { usage } = (await session.get()).details;
    assert.deepEqual([usage.tokens_in, usage.tokens_out], [50, 10]);
    const parts = Object.fromEntries((await partsOf(node, session)).map((part) => [part.name, part]));
    assert.deepEqual(parts["agent:model"].input, [{ role: "user", content: "Where to?" }]);
    assert.deepEqual(parts["agent:model"].output.tool_calls[1], {
      id: "call1",
      name: "weather",
      arguments: '{"city":"Bergen"}',
    });
    assert.deepEqual(
      [parts["agent:weather:call1"].kind, parts["agent:weather:call1"].input],
      ["tool", { city: "Bergen" }],
    );
  });

  test(`${mode}: approvals are in the inbox together, also those of a sub-agent`, async () => {
    const calls = [];
    const pay = anyTool(({ n }) => calls.push(n) && n, { needsApproval: ({ n }) => n > 1 });
    const clerk = durable(
      new ToolLoopAgent({ model: scripted([[["pay", { n: 5 }]], told], () => calls.push("clerk")), tools: { pay } }),
    );
    const delegate = anyTool(async () => (await clerk[mode]({ prompt: "Pay." })).text);
    const script = [[...[1, 2, 3, 4, 6].map((n) => ["pay", { n }]), ["delegate", { n: 0 }]], told];
    const agent = durable(
      new ToolLoopAgent({ model: scripted(script, () => calls.push("agent")), tools: { pay, delegate } }),
    );
    const session = await submit(async () => (await agent[mode]({ prompt: "Pay all." })).text);
    const open = await questionsOf(client, session, 5);
    const about = (n) => ({ step: open.find(({ value }) => value.n === n).step });
    assert.deepEqual([open[0].prompt, calls.toSorted()], ["Call the tool pay?", [1, "agent", "clerk"]]);
    await session.approve(about(5));
    await session.reject({ ...about(3), reason: "too much" });
    await session.approve({ ...about(4), value: { n: 40 } });
    await session.approve({ ...about(6), value: { n: "six" } });
    await session.approve(about(2));
    const results = JSON.parse(await session.result(limited()));
    assert.match(results.splice(4, 1)[0], /edited the arguments, which are now invalid/);
    const edited = 'A person changed this call. The arguments that were used: {"n":40}\n40';
    assert.deepEqual(results, [1, 2, "ToolCallDenied: too much", edited, "[5]"]);
    assert.deepEqual(calls.sort(), [1, 2, 40, 5, "agent", "agent", "clerk", "clerk"]);
  });

  test(`${mode}: a replay gives the same values and errors, and repeats no retry`, async () => {
    const value = {
      ...{
        date: new Date(5),
        bytes: Uint8Array.of(0, 255),
        buffer: Buffer.from("a"),
        url: new URL("https://example.com/"),
      },
      ...{ map: new Map([[1n, new Set([undefined, Number.NaN])]]), floats: Float32Array.of(1.5), half: "\ud800" },
      ...{ file: new File(Buffer.from("text")), lookalike: { $type: "Date", value: 1 } },
    };
    const files = [
      new WebFile(["web"], "a.txt"),
      new Blob(["blob"]),
      new DefaultGeneratedFile({ data: "AQ==", mediaType: "a/b" }),
    ];
    const tools = {
      values: anyTool(() => ({ value, files }), { toModelOutput: () => ({ type: "text", value: "ok" }) }),
      broken: anyTool(() => Promise.reject(new RangeError("no such row"))),
      steps: anyTool(async function* () {
        yield* ["half", "whole"];
      }),
    };
    const picture = { type: "file", mediaType: "image/png", data: { type: "data", data: Uint8Array.of(7) } };
    const busy = { message: "busy", url: "", statusCode: 429, responseHeaders: { "retry-after-ms": "1" } };
    const [calls, runs] = [[], []];
    const model = scripted([[picture, ...Object.keys(tools).map((name) => [name, { n: 1 }])], told], (step) => {
      if (calls.push(step) === 1) throw new APICallError(busy);
    });
    const session = await submit(async (task) => {
      const result = await { generate: generateText, stream: streamText }[mode](
        durable({ model, tools, prompt: "Go.", stopWhen: () => false }),
      );
      const [{ toolResults, files, response }] = await result.steps;
      const { output } = toolResults.find(({ toolName }) => toolName === "values");
      const read = [
        output.files[0].name,
        await output.files[0].text(),
        await output.files[1].text(),
        output.files[2].base64,
      ];
      runs.push([output.value, read, files[0].uint8Array, await result.text, response.id, response.timestamp]);
      await task.sleep(1);
    });
    await session.result(limited());
    const text = '["ok","RangeError: no such row","whole"]';
    assert.deepEqual(runs[0].slice(0, 4), [value, ["a.txt", "web", "blob", "AQ=="], Uint8Array.of(7), text]);
    assert.deepEqual(
      [runs, calls],
      [
        [runs[0], runs[0]],
        [0, 0, 1],
      ],
    );
  });
}

test("with liveEvents, text reaches the handler and the session's stream while the model writes it", async () => {
  const [seen, watched] = [deferred(), deferred()];
  const model = new MockLanguageModelV4({
    doStream: async () => ({
      stream: new ReadableStream({
        async start(controller) {
          controller.enqueue({ type: "text-start", id: "t" });
          controller.enqueue({ type: "text-delta", id: "t", delta: "Hello" });
          await Promise.all([seen.promise, watched.promise]);
          controller.enqueue({ type: "text-delta", id: "t", delta: " there" });
          controller.enqueue({ type: "text-end", id: "t" });
          controller.enqueue({
            type: "finish",
            finishReason: { unified: "stop" },
            usage: { inputTokens: {}, outputTokens: {} },
          });
          controller.close();
        },
      }),
    }),
  });
  const session = await submit(async () => {
    const result = streamText(durable({ model, prompt: "Hi." }, { liveEvents: true }));
    for await (const text of result.textStream) seen.resolve(text);
    return result.text;
  });
  for await (const item of session.stream(limited())) if (item.text === "Hello") watched.resolve();
  assert.deepEqual([await seen.promise, await session.result()], ["Hello", "Hello there"]);
});

test("a model's error keeps its class, and only one that the handler has caught is saved", async () => {
  const calls = [];
  const failing = (name) =>
    scripted([name], () => {
      if (calls.push(name) <= 2) throw new APICallError({ message: "no", url: "", statusCode: 400 });
    });
  const session = await submit(async () => {
    const error = await generateText(durable({ model: failing("first"), prompt: "?" })).catch((error) => error);
    const { text } = await generateText(durable({ model: failing("second"), prompt: "?" }));
    return [APICallError.isInstance(error), error.statusCode, text];
  });
  assert.deepEqual(
    [await node.result(session, limited()), calls],
    [
      [true, 400, "second"],
      ["first", "second", "second"],
    ],
  );
});

test("a call that nobody approves is denied, and agents that run side by side keep their answers", async () => {
  const agent = (text, pause) =>
    durable(
      new ToolLoopAgent({
        model: scripted([[["wipe", { n: 1 }]], (prompt) => text + told(prompt)]),
        tools: { wipe: anyTool(() => assert.fail("not approved")) },
        toolApproval: { wipe: "user-approval" },
        prepareCall: (call) => new Promise((prepared) => setTimeout(prepared, pause(), call)),
      }),
      { approvalTimeout: "3d" },
    );
  let runs = 0;
  // The slower of the two changes from run to run.
  const agents = [agent("a", () => (runs % 2) * 30), agent("b", () => 30 - (runs % 2) * 30)];
  const session = await submit(
    () => ++runs && Promise.all(agents.map(async (one) => (await one.generate({ prompt: "?" })).text)),
  );
  const denied = '["ToolCallDenied: nobody has approved the call in time"]';
  assert.deepEqual(await node.result(session, limited()), [`a${denied}`, `b${denied}`]);
});

test("outside of a handler an agent is as it was, and options from there are refused in one", async () => {
  const settings = {
    model: scripted([[["pay", { n: 1 }]]]),
    tools: { pay: anyTool(() => 1, { needsApproval: true }) },
  };
  const { content } = await durable(new ToolLoopAgent(settings)).generate({ prompt: "?" });
  assert.equal(content.at(-1).type, "tool-approval-request");
  const early = durable({ ...settings, prompt: "?" });
  await assert.rejects((await submit(() => generateText(early))).result(limited()), { code: "not_durable" });
  assert.throws(() => durable(settings.model), /expected a `ToolLoopAgent`/);
});

test("the program in the guide runs", async (t) => {
  const guide = readFileSync(new URL("../../../../docs/guides/frameworks.md", import.meta.url), "utf8");
  const [, program] = /```js\n(.*?)```/s.exec(guide);
  const provider = `
    import { scripted, told } from "./models.js";
    globalThis.AI_SDK_DEFAULT_PROVIDER = { languageModel: () => scripted([[["refund", { order: "7" }]], told]) };`;
  const source = program.replace("http://127.0.0.1:7101", node.url).replace("const refund", `${provider}\n$&`);
  const options = { cwd: new URL(".", import.meta.url), stdio: "ignore" };
  const child = spawn(process.execPath, ["--input-type=module", "--eval", source], options);
  t.after(() => child.kill("SIGKILL"));
  const session = await client.submit({ queue: "desk" }, "Refund order 7.");
  await questionsOf(client, session, 1);
  await session.approve();
  assert.equal(await session.result(limited()), '["refunded 7"]');
});
