// Updates, published values and withdrawn questions. Only the last test needs a node.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { setTimeout as pause } from "node:timers/promises";
import { generateText, stepCountIs, tool } from "ai";
import { errors, TaskFailed } from "orchestra-sdk";
import { durable } from "orchestra-sdk/ai";
import { runHandler } from "orchestra-sdk/testing";
import { z } from "zod";
import { callHandler } from "../dist/handler.js";
import { Parts } from "../dist/parts.js";
import { scripted } from "./models.js";
import { cluster, questionsOf, serve } from "./support.js";

const { updates: vector } = JSON.parse(readFileSync(new URL("../../conformance.json", import.meta.url)));
const shown = (replies) => replies.map((reply) => (reply instanceof TaskFailed ? { refused: reply.message } : reply));

/** The handler that `conformance.json` describes. */
async function desk(task) {
  const said = [];
  task.onUpdate("say", async (text) => {
    said.push(text);
    if (text === "cancel that") return task.withdraw(undefined, "no longer wanted");
    if (text === "rude") throw new TaskFailed("mind your words", { permanent: true });
    if (text !== "refund") return text;
    task.set("status", "asking");
    const { decision, approved, reason } = await task.ask("Refund?", 20);
    task.set("status", decision);
    return approved ? task.run("pay", () => "paid") : reason;
  });
  await task.waitUntil(() => said.includes("bye"));
  return said;
}

/** Runs a handler once, and adds to `saved`. */
function play(handler, saved, assigned = {}) {
  const canceled = new AbortController().signal;
  const save = async (_, results) => void saved.push(...results);
  const parts = new Parts([...saved], { save, report() {}, canceled, grace: 60_000 });
  return callHandler(handler, { assigned, parts }, { canceled, output() {} });
}

test("a later update withdraws the question of an earlier one", async () => {
  const updates = vector.said.map((text) => ["say", text]);
  const run = await runHandler(desk, null, { updates });
  assert.deepEqual([run.output, shown(run.replies), run.published], [vector.said, vector.replies, vector.published]);
  assert.deepEqual(
    run.parts.map(({ kind }) => kind),
    vector.kinds,
  );
});

test("a question stays open through updates", async () => {
  const handler = async (task) => {
    task.onUpdate("status", () => task.waiting.map(({ value }) => value));
    task.onUpdate("drop", (index) => task.withdraw(task.waiting[index]));
    return (await Promise.all([..."ab"].map((order) => task.ask("Refund?", order)))).map(({ approved }) => approved);
  };
  const run = await runHandler(handler, null, {
    updates: [["status"], ["drop", 0], ["status"]],
    decisions: ["approve"],
  });
  assert.deepEqual([run.output, run.replies, run.questions.length], [[false, true], [["a", "b"], true, ["b"]], 2]);
});

test("a replay delivers an update only once the handler is back at its question", async () => {
  const handler = async (task) => {
    task.onUpdate("cancel", () => pause(30).then(() => task.withdraw()));
    await pause(30);
    return (await task.ask("Refund?")).approved;
  };
  const run = await runHandler(handler, null, { updates: [["cancel"]] });
  assert.deepEqual([run.output, run.replies], [false, [true]]);
});

test("an update withdraws the approval that an agent waits for", async () => {
  let paid = 0;
  const refund = tool({ inputSchema: z.object({}), needsApproval: true, execute: () => paid++ });
  const handler = async (task) => {
    task.onUpdate("cancel", () => task.withdraw());
    const model = scripted([[["refund", {}]], "Not refunded."]);
    const settings = durable({ model, tools: { refund }, stopWhen: stepCountIs(3) }, { approvalBy: "finance" });
    return (await generateText({ ...settings, prompt: "Refund it." })).text;
  };
  const run = await runHandler(handler, null, { updates: [["cancel"]] });
  assert.deepEqual([run.output, run.replies, paid], ["Not refunded.", [true], 0]);
});

test("no update is left without an answer", async () => {
  const handler = async (task) => {
    const update = await task.update("say");
    if (task.input) await task.renew(null);
    await update.reply(update.payload);
    await assert.rejects(update.refuse("late"), /answered already/);
    const { name } = await task.waitAny({ late: task.sleep("1m"), said: task.update("say") });
    return [name, await task.waitUntil(() => false, "5s")];
  };
  const run = await runHandler(handler, true, { updates: [0, 1, 2].map((number) => ["say", number]) });
  const [renewed, ended] = ["started over", "ended"].map((how) => ({
    refused: `the handler has ${how} without a reply`,
  }));
  assert.deepEqual([run.output, shown(run.replies), run.elapsed], [["said", false], [renewed, 1, ended], 5_000]);
});

test("an error that is not permanent fails the attempt, and misuse is named", async () => {
  const failing = (task) => {
    task.onUpdate("say", () => assert.fail("a bug"));
    return task.signal("close");
  };
  await assert.rejects(runHandler(failing, null, { updates: [["say"]] }), /a bug/);
  for (const [misuse, text] of [
    [(task) => task.set("a b", 1), /letters, digits/],
    [(task) => task.set("a", "x".repeat(70_000)), /at most 65536 bytes/],
    [(task) => task.onUpdate("", String), /1 to 64 bytes/],
    [(task) => task.ask("Pay?", 1, { by: "" }), /access role/],
    [(task) => task.run("part", () => task.withdraw()), /in the handler/],
  ]) {
    await assert.rejects(runHandler(misuse), text);
  }
});

test("a question to a role is never put to everybody", async () => {
  const ask = (feature_level) => play((task) => task.ask("Pay?", 1, { by: "finance" }), [], { feature_level });
  assert.equal((await ask(5)).outcome.waits.waits[0].question.role, "finance");
  assert.equal((await ask(4)).error.code, "not_supported");
});

test("clients see each value once, however often the handler is replayed", async () => {
  const handler = async (task) => {
    for (const number of [1, 3, 5]) {
      task.set("at", number);
      await task.run("part", () => task.set("at", number + 1));
      await task.sleep("1s");
    }
    task.set("at", 7);
  };
  const saved = [];
  for (;;) {
    const { waits } = (await play(handler, saved)).outcome;
    if (!waits) break;
    saved.push({ name: waits.waits[0].name, elapsed: true });
  }
  const values = saved.filter(({ name }) => name.endsWith(":at")).map(({ output_json }) => output_json);
  assert.equal(values.join(""), "1234567");
});

test("a key has one reply through the loss of its worker", async (t) => {
  const { urls, client } = await cluster(t, 1);
  const session = await client.submit({ queue: "payments" });
  const first = session.update("say", "refund", { key: "first" });
  const { stop } = serve(urls, desk);
  await questionsOf(client, session, 1);
  assert.deepEqual([await session.update("say", "hello"), await session.published()], ["hello", { status: "asking" }]);
  await assert.rejects(session.update("say", "refund", { key: "first", timeout: 1 }), { name: "TimeoutError" });
  await stop();
  t.after(serve(urls, desk).abort);
  assert.deepEqual([await session.update("say", "cancel that"), await first], [true, "no longer wanted"]);
  await assert.rejects(session.update("say", "rude"), errors.UpdateRefused);
  for (const _ of [1, 2]) await session.signal("unread", 1, { key: "once" });
  await session.update("say", "bye");
  assert.deepEqual(await session.result(), vector.said);
  assert.equal(await session.update("say", "refund", { key: "first" }), "no longer wanted");
  await assert.rejects(session.update("say", "late"), errors.AlreadyEnded);
  const events = await Array.fromAsync(session.events());
  assert.equal(events.filter(({ data }) => data.name === "unread").length, 1);
});
