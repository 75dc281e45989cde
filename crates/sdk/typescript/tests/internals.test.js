// What makes a part cheap must not show. These tests need no node.

import assert from "node:assert/strict";
import { createHook } from "node:async_hooks";
import { once } from "node:events";
import { PassThrough } from "node:stream";
import { test } from "node:test";
import { setTimeout as pause } from "node:timers/promises";
import { runHandler } from "orchestra-sdk/testing";
import { method } from "../dist/connection.js";
import { stringify } from "../dist/json.js";
import { Outbox } from "../dist/outbox.js";
import { Requests } from "../dist/requests.js";
import { batches } from "../dist/results.js";
import { simulate } from "./simulation.js";

test("a batch has its messages whole, however many bytes their lengths take", async () => {
  const { requestSerialize, requestDeserialize } = method("Work");
  const around = (length) => Array.from({ length: 16 }, (_, index) => "x".repeat(length - index));
  const texts = [...around(1 << 7), ...around(1 << 14)];
  for (const sent of [...texts.map((text) => [text]), texts]) {
    const stream = new PassThrough({ objectMode: true });
    const outbox = new Outbox(stream);
    outbox.layout = { repeated: 1, outer: 11 };
    const messages = [...sent.map((text) => ({ progress: { text } })), { heartbeat: {} }];
    for (const message of messages) outbox.send(requestSerialize(message));
    const [batch] = await once(stream, "data");
    assert.deepEqual(batch, requestSerialize({ batch: { messages } }));
    assert.equal(requestDeserialize(batch).batch.messages.length, messages.length);
  }
});

test("a save ends with the result that makes it large", () => {
  const [small, large] = [{ output_json: "1" }, { part: { items: [{ text: "é".repeat(128 << 10) }] } }];
  assert.deepEqual(batches([]), []);
  assert.deepEqual(batches([large]), [[large]]);
  assert.deepEqual(batches([small, large, large, small, small]), [[small, large], [large], [small, small]]);
});

test("the requests of a task take turns, and all fail once it is canceled", async () => {
  const [sent, controller] = [[], new AbortController()];
  const requests = new Requests(({ save }) => sent.push(save));
  const [first, ...others] = [1, 2, 3].map((save) => requests.send("t", { save }, controller.signal));
  requests.answer("fetch", { task: "t", results: [] });
  requests.repeat();
  requests.answer("save", { task: "t" });
  assert.deepEqual(await first, { task: "t" });
  controller.abort("revoked");
  requests.drop("t");
  const revoked = { status: "rejected", reason: "revoked" };
  assert.deepEqual(await Promise.allSettled(others), [revoked, revoked]);
  requests.repeat();
  assert.deepEqual(sent, [1, 1, 2]);
});

test("a task can be copied, inherited from and wrapped", async () => {
  const handler = (task) => {
    for (const { id, waiting, history } of [{ ...task }, Object.create(task), new Proxy(task, {})]) {
      assert.deepEqual([id, waiting, history], [task.id, [], []]);
    }
    assert.throws(() => task.state, { code: "no_conversation" });
    return typeof task.id;
  };
  assert.equal((await runHandler(handler)).output, "string");
});

test("a part gives the same value in its first run and in a replay", async (t) => {
  String.prototype.toJSON = () => "changed";
  t.after(() => delete String.prototype.toJSON);
  const [object, seen] = [{ list: [1] }, []];
  const outputs = ['"é😀\n', "", { toJSON: () => "converted" }, object];
  await simulate(async (task) => {
    seen.push(await Promise.all(outputs.map((output) => task.run("part", () => output))));
    await task.sleep(1);
  });
  const values = ['"é😀\n', "", "converted", object];
  assert.deepEqual(seen, [values, values]);
  assert.notEqual(seen[0][3], object);
});

test("a string is still checked, and a bad name rejects instead of throwing", async () => {
  assert.equal((await simulate((task) => task.run("part", () => "\ud800"))).failure.code, "malformed_output");
  for (const name of ["\ud800", 1, undefined]) {
    const { output } = await simulate((task) => task.run(name, () => 1).catch(({ code }) => code));
    assert.equal(output, "invalid_name");
  }
});

test("the order of calls is traced beside the application's own hooks", async (t) => {
  const hook = createHook({ init() {}, before() {} }).enable();
  t.after(() => hook.disable());
  const late = (task) => pause(1).then(() => task.run("poll", () => "done"));
  assert.equal((await simulate((task) => late(task).then(() => late(task)))).output, "done");
  assert.equal((await simulate((task) => Promise.all([late(task), late(task)]))).failure.code, "ambiguous_part");
});

test("a result comes after the calls that were made in one go with its own", async () => {
  const handler = async (task) => {
    await pause(1);
    const twice = async () => [await task.run("a", () => 1), await task.run("a", () => 2)];
    return Promise.all([twice(), task.run("a", () => pause(5, 3))]);
  };
  assert.deepEqual((await simulate(handler)).output, [[1, 2], 3]);
});

test("a short text is written as JSON.stringify does, whatever its characters", () => {
  for (const code of [...Array(0x100).keys(), 0x2028, 0xd7ff, 0xe000, 0xffff, 0x1f600]) {
    const text = `a${String.fromCodePoint(code)}`;
    assert.equal(stringify({ [text]: text }, "it"), JSON.stringify({ [text]: text }));
  }
});
