// Versions of workers, and replays of stored sessions.

import assert from "node:assert/strict";
import { test } from "node:test";
import { replay, Worker } from "orchestra-sdk";
import { limited, testNode, until } from "./support.js";

const node = await testNode();
const { client } = node;

function desk(queue, calls, agent, version) {
  return new Worker(node.url, { version, log() {} }).task(queue, async (task) => {
    for (let turn = 0; turn < task.input; turn++) {
      // So large that the results need several pages.
      await task.run(agent, () => calls.push(`${version} ${turn}`) && "x".repeat(3 << 20), { kind: "model" });
    }
    return task.signal("end");
  });
}

async function waiting(queue, turns) {
  const session = await client.submit({ queue }, turns);
  await until(async () => (await session.get()).status === "waiting");
  return session;
}

test("a replay lists what new code would repeat, and runs nothing", async () => {
  const calls = [];
  node.serve(desk("replayed", calls, "desk"));
  const session = await waiting("replayed", 2);
  assert.deepEqual(await replay(desk("replayed", calls, "desk"), session), []);
  assert.deepEqual(await replay(desk("replayed", calls, "renamed"), session.id), [
    { session: session.id, step: "task", part: "renamed", kind: "model", skipped: ["desk", "desk#2"] },
  ]);
  const broken = new Worker(node.url).task("replayed", (task) => task.input.missing.field);
  await assert.rejects(replay(broken, session), new RegExp(session.id));
  await assert.rejects(replay(desk("other", calls, "desk"), session), /nothing was checked/);
  assert.equal(calls.length, 2);
});

test("a session stays with its version", async () => {
  const calls = [];
  node.serve(desk("pinned", calls, "desk", "1"));
  const old = await waiting("pinned", 1);
  node.serve(desk("pinned", calls, "renamed", "2"));
  await until(async () => (await waiting("pinned", 1)) && calls.at(-1) === "2 0");
  const before = calls.length;
  await old.signal("end", "old");
  assert.deepEqual([await old.result(limited()), calls.length], ["old", before]);
});
