// Decisions, edits and results of the Vercel AI SDK's adapter across a new release of a handler.

import assert from "node:assert/strict";
import { test } from "node:test";
import { jsonSchema, ToolLoopAgent, tool } from "ai";
import { Worker } from "orchestra-sdk";
import { durable } from "orchestra-sdk/ai";
import { z } from "zod";
import { scripted } from "./models.js";
import { output, simulate } from "./simulation.js";
import { limited, questionsOf, testNode, until } from "./support.js";

const node = await testNode();
const { client } = node;
const handlers = new Map();
node.serve(new Worker(node.url, { log() {} }).task("agents", (task) => handlers.get(task.input)(task)));

function submit(handler) {
  handlers.set(handlers.size, handler);
  return client.submit({ queue: "agents" }, handlers.size - 1);
}

/** Waits for the question about an amount, and returns what names it in a decision. */
async function about(session, euros) {
  const fits = (open) => open.session === session.id && open.value.euros === euros;
  const { step, digest } = await until(async () => (await client.inbox()).approvals.find(fits));
  return { step, digest };
}

const paying = (...amounts) => amounts.map((euros) => ["pay", { euros }]);
const allTold = (prompt) =>
  prompt.flatMap(({ role, content }) => (role === "tool" ? content.map(({ output }) => output.value) : [])).join(" | ");
const EDITED = "A person changed this call. The arguments that were used:";

for (const mode of ["generate", "stream"]) {
  /** `settings` gives those of the tool in the release that runs the task. */
  const start = (script, settings, paid) =>
    submit(async (task) => {
      const execute = (input) => paid.push(input.euros ?? input.cents) && `paid ${paid.at(-1)}`;
      const pay = tool({ inputSchema: z.object({ euros: z.number() }), execute, ...settings() });
      const agent = durable(new ToolLoopAgent({ model: scripted([...script, allTold]), tools: { pay } }));
      const text = await (await agent[mode]({ prompt: "Pay." })).text;
      await task.sleep(1);
      return text;
    });

  for (const [release, later] of Object.entries({ nothing: false, "large amounts": ({ euros }) => euros > 1000 })) {
    test(`${mode}: decisions hold when a release asks about ${release}`, async () => {
      let needsApproval = true;
      const paid = [];
      const session = await start([paying(10), paying(20), paying(900, 800, 700)], () => ({ needsApproval }), paid);
      await session.reject({ ...(await about(session, 10)), reason: "too little" });
      await session.approve(await about(session, 20));
      await questionsOf(client, session, 3);
      needsApproval = later;
      await session.reject({ ...(await about(session, 900)), reason: "too much" });
      await until(async () => (await session.get()).status !== "running");
      assert.deepEqual(paid, [20], "the others are still being asked about");
      await session.approve({ ...(await about(session, 800)), value: { euros: 8 } });
      await session.approve(await about(session, 700));
      assert.equal(
        await session.result(limited()),
        `ToolCallDenied: too little | paid 20 | ToolCallDenied: too much | ${EDITED} {"euros":8}\npaid 8 | paid 700`,
      );
      assert.deepEqual(paid, [20, 8, 700]);
    });
  }

  test(`${mode}: a release that asks more leaves alone what is done`, async () => {
    let needsApproval = false;
    const paid = [];
    const execute = ({ euros }) => paid.push(euros);
    const session = await submit(async () => {
      const inputSchema = z.object({ euros: z.number() });
      const tools = {
        pay: tool({ inputSchema, execute, needsApproval }),
        refund: tool({ inputSchema, execute, needsApproval: true }),
      };
      const model = scripted([paying(20), [["refund", { euros: 900 }]], paying(5), allTold]);
      return (await durable(new ToolLoopAgent({ model, tools }))[mode]({ prompt: "Pay." })).text;
    });
    const large = await about(session, 900);
    needsApproval = true;
    await session.reject(large);
    await session.approve(await about(session, 5));
    await session.result(limited());
    assert.deepEqual(paid, [20, 5]);
  });

  test(`${mode}: calls that share an id are decided one by one`, async () => {
    const call = (euros) => ({ type: "tool-call", toolCallId: "same", toolName: "pay", input: `{"euros":${euros}}` });
    const paid = [];
    const session = await start([[call(900), call(20)]], () => ({ needsApproval: true }), paid);
    await session.approve(await about(session, 20));
    await session.reject(await about(session, 900));
    await session.result(limited());
    assert.deepEqual(paid, [20]);
  });

  test(`${mode}: an edit passes the schema once, also a plain JSON Schema`, async () => {
    const schemas = [
      [z.object({ euros: z.number() }).transform(({ euros }) => ({ cents: euros * 100 })), 200],
      [jsonSchema({ type: "object", properties: { euros: { type: "number" } } }), 2],
      [
        jsonSchema({ $schema: "http://json-schema.org/draft-06/schema#", properties: { euros: { type: "number" } } }),
        2,
      ],
    ];
    for (const [inputSchema, expected] of schemas) {
      const paid = [];
      const session = await start([paying(900, 800)], () => ({ inputSchema, needsApproval: true }), paid);
      await session.approve({ ...(await about(session, 900)), value: { euros: "all" } });
      await session.approve({ ...(await about(session, 800)), value: { euros: 2 } });
      assert.match(await session.result(limited()), /now invalid.*"euros":2}\npaid/s);
      assert.deepEqual(paid, [expected]);
    }
  });
}

test("a question that is asked again still leaves the inbox when it loses a race", async () => {
  let euros = 20;
  const session = await submit(async (task) => {
    const { name } = await task.waitAny({ asked: task.ask("Pay?", { euros }), stopped: task.signal("stop") });
    return [name, await task.signal("end")];
  });
  const first = await about(session, 20);
  euros = 900;
  await session.approve(first);
  await about(session, 900);
  await session.signal("stop");
  await questionsOf(client, session, 0);
  await session.signal("end", 1);
  assert.deepEqual(await session.result(limited()), ["stopped", 1]);
});

test("a part may come before a question that was approved, but not before one that was edited", async () => {
  for (const [decision, code] of [["approve"], ["edit", "decision_ignored"]]) {
    const journal = [output("ask", { value: 20, decision, reason: "", by: "ann" })];
    const { failure } = await simulate((task) => task.run("pay", () => 900), { journal, timeout: 2 });
    assert.deepEqual([failure?.code, journal.length], [code, code ? 1 : 2]);
  }
});

test("a missing value becomes no name", async () => {
  const missing = /expected a string, got undefined/;
  await assert.rejects(client.budgets.set(undefined, { tokens: 1 }), missing);
  await assert.rejects(client.budgets.remove(undefined), missing);
  await assert.rejects(client.fork(undefined), missing);
  assert.throws(() => new Worker(node.url).task(undefined, () => {}), missing);
  const session = await submit((task) => task.group(undefined).run("a", () => 1));
  await assert.rejects(session.result(limited()), { code: "invalid_name" });
  const labeled = await client.submit({ queue: "nobody" }, null, { labels: { a: "1", customer: undefined } });
  assert.deepEqual((await labeled.get()).details.labels, { a: "1" });
});
