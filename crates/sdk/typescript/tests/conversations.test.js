// Turns in conversations. Only the last test needs a node.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { streamText, ToolLoopAgent, tool } from "ai";
import { currentTask } from "orchestra-sdk";
import { durable } from "orchestra-sdk/ai";
import { z } from "zod";
import { callHandler } from "../dist/handler.js";
import { Parts } from "../dist/parts.js";
import { scripted } from "./models.js";
import { cluster, serve } from "./support.js";

const { turn: vector } = JSON.parse(readFileSync(new URL("../../conformance.json", import.meta.url)));
const result = (name, value) => ({ name, output_json: JSON.stringify(value) });
const opened = (opening) => [result("conversation:begin", { name: "c", ...opening })];

/** Runs a handler once, and adds to `saved`. */
async function play(handler, saved, callConversation) {
  const canceled = new AbortController().signal;
  const save = async (_, results) => void saved.push(...results);
  const parts = new Parts([...saved], { save, report() {}, canceled, grace: 60_000 });
  const supplied = { input: "Thanks.", canceled, output() {}, callConversation };
  const { error, outcome } = await callHandler(handler, { assigned: { id: "t" }, parts }, supplied);
  assert.ifError(error);
  const ending = saved.find(({ name }) => name === "conversation:end");
  return { outcome, ending: ending && JSON.parse(ending.output_json) };
}

test("a turn has the history, and ends with its changes", async () => {
  const { ending } = await play(async (task) => {
    assert.deepEqual(task.history, vector.history);
    await task.run("look", () => assert.throws(() => task.state.cart.items.push("x"), /cannot change `task.state`/));
    delete task.state.gone;
    Object.assign(task.state, vector.state);
  }, opened(vector.opening));
  assert.deepEqual(ending, vector.ending);
});

test("a question saves the state, and takes what other turns have changed", async () => {
  const saved = opened({ state: { count: 0, cart: [] } });
  const handler = async (task) => {
    const { cart } = task.state;
    task.state.count++;
    await task.ask("May I?");
    task.state.count++;
    cart.push("mine");
  };
  const { outcome } = await play(handler, saved, async () => '{"count": 0, "cart": []}');
  assert.deepEqual(JSON.parse(saved.findLast(({ part }) => part?.kind === "state").output_json), {
    count: 1,
    cart: [],
  });
  saved.push(result(outcome.waits.waits[0].name, { decision: "approve", value: null }));
  const { ending } = await play(handler, saved, async () => '{"count": 5, "cart": ["theirs"], "other": 1}');
  assert.deepEqual(ending.set, { count: 6, cart: ["theirs", "mine"] });
});

const wakers = {
  refund: async (task) => {
    await task.call("refund");
    task.state.count++;
  },
  stop: async (task) => {
    await task.waitAny({ stop: task.signal("stop"), asked: task.ask("May I?") });
    task.state.count++;
  },
  "update:more": async (task) => {
    task.onUpdate("more", () => task.state.count++);
    await task.ask("May I?");
  },
};

for (const [name, rest] of Object.entries(wakers)) {
  test(`whatever wakes a turn that others could pass brings their changes: ${name}`, async () => {
    const saved = opened({ state: { count: 0 } });
    const handler = (task) => {
      task.state.count++;
      return rest(task);
    };
    const states = () => saved.filter(({ part }) => part?.kind === "state").map((one) => JSON.parse(one.output_json));
    await play(handler, saved, async () => '{"count": 0}');
    assert.deepEqual(states(), [{ count: 1 }]);
    saved.push(result(name, { id: "7", payload: null }));
    const { ending } = await play(handler, saved, async () => '{"count": 5}');
    assert.deepEqual(ending?.set ?? states().at(-1), { count: 6 });
  });
}

test("many children cost one copy of the state", async () => {
  const saved = opened({});
  const handler = (task) => {
    task.state.text = "marker";
    return Promise.all([1, 2, 3].map((number) => task.call("child", number)));
  };
  const { outcome } = await play(handler, saved, async () => "{}");
  saved.push(...outcome.waits.waits.map(({ name }) => result(name, 1)));
  assert.equal((await play(handler, saved, async () => '{"text": "marker"}')).outcome.output_json, "[1,1,1]");
  assert.equal(saved.filter(({ output_json }) => output_json.includes("marker")).length, 1);
});

const lookup = tool({
  inputSchema: z.object({}),
  execute: async () => {
    const { state } = currentTask();
    state.lookups = (state.lookups ?? 0) + 1;
    return "T-7";
  },
});
const agents = {
  generate: async (model) =>
    (await durable(new ToolLoopAgent({ model, tools: { lookup } })).generate({ prompt: "Where?" })).text,
  stream: (model) => streamText(durable({ model, tools: { lookup }, prompt: "Where?", stopWhen: () => false })).text,
};

for (const [name, answer] of Object.entries(agents)) {
  test(`an agent continues with its own messages, and its tools keep the state: ${name}`, async () => {
    const saved = opened({});
    const first = await play(() => answer(scripted([[["lookup", {}]], "In Oslo."])), saved);
    const { set, remove: _, summary: __, ...question } = first.ending;
    assert.deepEqual([set, question.tools], [{ lookups: 1 }, [{ name: "lookup", arguments: "{}", result: "T-7" }]]);
    const replayed = await play(() => answer(scripted([])), saved.slice(0, -1));
    assert.deepEqual(replayed.ending, first.ending);

    const waiting = [{ id: "approval", session: "s", input: null, prompt: "May I?", value: 1 }];
    const opening = { exchanges: [{ question, answer: "In Oslo." }], waiting, summary: "", summary_prompt: "Sum up." };
    const [calls, roles] = [[], (prompt) => prompt.map(({ role }) => role).join(" ")];
    const model = scripted(["Summed up.", "", [["withdraw_approval", { number: 1 }]], roles]);
    const second = await play(
      () => answer(model),
      opened(opening),
      async (call) => String(calls.push(call) > 0),
    );
    assert.equal(JSON.parse(second.outcome.output_json), "user assistant tool assistant user assistant tool");
    assert.deepEqual(calls, [{ withdraw: "approval", reason: "" }]);
    assert.deepEqual([second.ending.summary, second.ending.messages.length], ["Summed up.", 4]);
  });
}

test("a later message withdraws the approval that an earlier one waits for", async (t) => {
  const { urls, client } = await cluster(t, 1);
  t.after(
    serve(urls, async (task) => {
      task.state.count = (task.state.count ?? 0) + 1;
      if (task.input === "refund") return (await task.ask("Refund?", 20)).decision;
      if (task.input === "cancel") return task.conversation.withdraw(task.conversation.waiting[0]);
      return [task.state.count, task.history.map(({ content }) => content).filter((text) => !text.startsWith("["))];
    }).abort,
  );
  const say = (text) => client.submit({ queue: "payments" }, text, { conversation: "ann+shop@example.com" });
  const [refund, cancel, last] = [await say("refund"), await say("cancel"), await say("look")];
  assert.deepEqual([await refund.result(), await cancel.result()], ["reject", true]);
  const [count, said] = await last.result();
  assert.deepEqual([count, said.slice(0, 2)], [3, ["cancel", "true"]]);
});
