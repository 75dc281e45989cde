// The client's handles, lists and stores, and the calls of handlers that the conformance suite leaves to each SDK.

import assert from "node:assert/strict";
import { test } from "node:test";
import { Client, currentTask, errors, OrchestraError, SessionFailed, TaskFailed, Worker } from "orchestra-sdk";
import { TestNode } from "orchestra-sdk/testing";
import { z } from "zod";
import { milliseconds } from "../dist/duration.js";
import { limited, questionsOf, testNode, until } from "./support.js";

const node = await testNode();
const { client } = node;
const handlers = new Map();
const worker = new Worker(node.url, { log() {}, capacity: 64 })
  .task("echo", ({ input }) =>
    input === "no" ? Promise.reject(new TaskFailed("no", { code: "mine", permanent: true })) : input,
  )
  .task("cases", (task) => handlers.get(task.input)(task))
  .tool(
    "shop",
    { name: "price", description: "Prices.", arguments: z.object({ n: z.int().default(2) }) },
    ({ n }) => n * 5,
  )
  .tool("shop", { name: "stock", description: "Stock.", arguments: { type: "object" } }, () => assert.fail("closed"));
node.serve(worker);

function submit(handler) {
  handlers.set(handlers.size, handler);
  return client.submit({ queue: "cases" }, handlers.size - 1);
}

async function all(items) {
  const found = [];
  for await (const item of items) found.push(item);
  return found;
}

test("run gives each caller the output or the failure of its own session", async () => {
  const inputs = [...Array(100).keys(), null, "x".repeat(3 << 20)];
  assert.deepEqual(await Promise.all(inputs.map((input) => client.run({ queue: "echo" }, input))), inputs);
  await assert.rejects(client.run({ queue: "echo" }, "no"), { name: "SessionFailed", code: "mine", status: "failed" });
  await assert.rejects(
    client.run("unknown"),
    (error) => error instanceof errors.UnknownWorkflow && error instanceof OrchestraError,
  );
  const waiting = { key: "nobody works", labels: { case: "slow" } };
  await assert.rejects(client.run({ queue: "none" }, 1, { ...waiting, timeout: "500ms" }), { name: "TimeoutError" });
  const session = await client.submit({ queue: "none" }, 1, waiting);
  const results = Promise.allSettled([session.result(limited()), session.result(limited())]);
  assert.equal((await client.describe(session.id)).coming.length, 1);
  await session.cancel();
  for (const { reason } of await results) assert(reason instanceof SessionFailed && reason.status === "canceled");
  assert.deepEqual(
    (await all(client.sessions({ label: "case=slow" }))).map(({ id }) => id),
    [session.id],
  );
  assert((await client.audit(session.id)).intact);
});

test("a batch reports each start by itself", async () => {
  const [id, unknown, invalid] = await client.startMany([
    { target: { queue: "echo" }, input: 7 },
    { target: "unknown" },
    { target: { queue: "echo" }, input: Number.NaN },
  ]);
  assert.deepEqual([await client.result(id), unknown.code, invalid.name], [7, "unknown_workflow", "TypeError"]);
  assert.equal(await client.result(await client.fork(id, { at: 0 }), limited()), 7);
});

test("memory, schedules, workflows, budgets and queues", async () => {
  const { memory, schedules, budgets } = client;
  await memory.configure("notes", { halfLife: "1h30m" });
  const records = Array.from({ length: 64 }, (_, n) => ({
    key: `a${n}`,
    content: `note ${n}`,
    metadata: { n },
    ttl: "1d",
  }));
  await memory.write("notes", records);
  await memory.write(
    "notes",
    records.map((record) => ({ ...record, key: `b${record.key}` })),
  );
  assert.equal((await all(memory.records("notes"))).length, 128);
  assert.deepEqual(
    (await memory.search("notes", "note", { metadata: { n: 3 }, prefix: "a" })).records.map(({ key }) => key),
    ["a3"],
  );
  await memory.delete("notes", "a3", { ifVersion: (await memory.get("notes", "a3")).version });
  await assert.rejects(memory.get("notes", "a3"), errors.NotFound);
  assert.deepEqual((await memory.changes("notes", { after: 0 })).changes[0].record.metadata, { n: 0 });
  assert.deepEqual([(await memory.copy("notes", "copy")).records, (await memory.usage("notes"))[0].deleted], [127, 1]);
  await memory.deleteNamespace("copy");
  assert.deepEqual(
    (await all(memory.namespaces())).map(({ settings }) => settings.halfLife),
    [5_400_000],
  );
  await assert.rejects(memory.write("notes", [{ text: "a" }]), /text: expected one of key, content/);

  await client.applyWorkflow("{name: report, steps: [{id: a, value: input}]}");
  assert((await client.workflows()).some(({ name, builtIn }) => name === "report" && !builtIn));
  assert.match((await client.workflow("report")).source, /value: input/);
  const settings = { cron: "0 0 1 1 *", workflow: "report", input: [1], labels: { a: "b" }, budget: { costUsd: 0.5 } };
  const set = await schedules.set("yearly", settings);
  assert.deepEqual([set.settings.input, set.settings.labels, set.settings.budget.costUsd], [[1], { a: "b" }, 0.5]);
  assert.deepEqual(await schedules.set("yearly", set.settings), await schedules.get("yearly"));
  assert.deepEqual(
    [(await schedules.pause("yearly")).paused, (await schedules.resume("yearly")).paused],
    [true, false],
  );
  await schedules.delete("yearly");
  assert.deepEqual(await all(schedules.list()), []);

  await assert.rejects(budgets.set("shop", { costUsd: 5 }), errors.NotFound);
  await budgets.set("default", { costUsd: 5 });
  assert.match(JSON.stringify(await budgets.list({ allTenants: true })), /5000000/);
  await budgets.remove("default");
  assert.match(JSON.stringify([await client.queues(), await client.workers()]), /echo/);
  await assert.rejects(client.request("GET", "/v1/conversations/none"), errors.NotFound);
});

test("the HTTP port names the port for gRPC", async (t) => {
  const wrong = new Client(node.httpUrl);
  t.after(() => wrong.close());
  const expected = { code: "wrong_port", message: new RegExp(`port ${new URL(node.url).port}`) };
  await Promise.all([1, 2].map(() => assert.rejects(wrong.start("report"), expected)));
  await assert.rejects(new Worker(node.httpUrl).task("q", () => {}).run({ handleSignals: false }), expected);
});

test("functions are tools of a workflow's agent", async () => {
  const tools = "[{mcp: {queue: shop, tools: [price, stock]}}]";
  await client.applyWorkflow(`{name: desk, steps: [{id: a, agent: {role: clerk, prompt: Hello, tools: ${tools}}}]}`);
  const session = await client.submit("desk");
  await session.result(limited());
  const [offered] = (await client.calls(session.id).next()).value.request.tools;
  assert.deepEqual([offered.description, offered.arguments.properties.n.type], ["Prices.", "integer"]);
  const call = (tool, given) => client.run({ queue: "shop" }, { tool, arguments: given });
  assert.equal(await call("price", {}), 10);
  await assert.rejects(call("price", { n: "2" }), { code: "tool_error", message: /invalid arguments: n: / });
  await assert.rejects(call("stock", {}), { code: "tool_error", message: /closed/ });
  await assert.rejects(call("constructor", {}), { code: "tool_unknown" });
  assert.throws(
    () => worker.tool("shop", { name: "text", arguments: z.string() }, () => {}),
    /JSON Schema of an object/,
  );
  assert.throws(() => worker.task("shop", () => {}), /has tools/);
});

test("a part may ask if it says so, and the fixture skips days", async () => {
  const calls = [];
  const session = await submit(async (task) => {
    const review = async () => {
      await currentTask().run("draft", () => calls.push("draft"));
      return task.ask("Send it?", { to: "all" });
    };
    const { approved, value } = await task.run("review", review, { canWait: true });
    const { name } = await task.waitAny({ reply: task.signal("reply"), late: task.sleep("30d") });
    return [approved, value, name];
  });
  await questionsOf(client, session, 1);
  await session.approve({ value: { to: "me" } });
  assert.deepEqual([await node.result(session, limited()), calls], [[true, { to: "me" }, "late"], ["draft"]]);
  const delayed = await client.submit({ queue: "echo" }, 1, { delay: "1h" });
  await node.skip("1h");
  assert.equal(await delayed.result(limited()), 1);
  await assert.rejects(TestNode.start({ binary: "./missing" }), /cannot run .*missing/);
  await assert.rejects(testNode({ config: "nonsense = 1" }), /did not start[\s\S]*nonsense/);
});

test("a part is tried again, keeps the class of its error, or passes it unsaved", async () => {
  class Declined extends Error {
    balance = 3;
  }
  class Interrupt extends Error {}
  const [calls, runs] = [[], []];
  const failing =
    (name, error, times = 9) =>
    () => {
      calls.push(name);
      return calls.filter((call) => call === name).length > times ? "at last" : Promise.reject(error);
    };
  const retry = { delay: "1ms" };
  const session = await submit(async (task) => {
    const run = (name, error, options, times) =>
      task.run(name, failing(name, error, times), options).catch((error) => error);
    const declined = await run("kept", new Declined("poor"), { raises: [Error, Declined] });
    runs.push([
      [declined instanceof Declined, declined.message, declined.balance],
      (await run("plain", new Declined("poor"))) instanceof TaskFailed,
      await run("flaky", new Error(), { retry }, 2),
      (await run("final", new TaskFailed("no", { permanent: true }), { retry })).permanent,
      (await run("unsaved", new Interrupt(), { retry, unsaved: [Interrupt] })) instanceof Interrupt,
    ]);
    await task.sleep(1);
  });
  await session.result(limited());
  assert.deepEqual(runs, Array(2).fill([[true, "poor", 3], true, "at last", true, true]));
  assert.deepEqual(calls, ["kept", "plain", "flaky", "flaky", "flaky", "final", "unsaved", "unsaved"]);
});

test("a description has the steps of all pages", async () => {
  const steps = [0, 1, 2, 3].map((number) => ({ id: `w${number}`, after: [], wait: { signal: "never" } }));
  const map = { items: "input", parallel: 256, steps };
  await client.applyWorkflow(JSON.stringify({ name: "wide", steps: [{ id: "m", map }] }));
  const { id } = await client.submit("wide", [...Array(256).keys()]);
  await until(async () => (await client.describe(id)).coming.length === 1_024);
  await client.cancel(id);
});

test("durations have units", () => {
  assert.deepEqual(
    ["250ms", "1.5s", "1h30m", "2d", 7, "7"].map(milliseconds),
    [250, 1_500, 5_400_000, 172_800_000, 7, 7],
  );
  for (const wrong of ["5 minutes", "1w", "s", null, Number.POSITIVE_INFINITY]) {
    assert.throws(() => milliseconds(wrong, "delay"), /^RangeError: delay: expected/);
  }
});
