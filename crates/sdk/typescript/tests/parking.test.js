// Handlers that stay in memory while they wait. These tests count their runs.

import assert from "node:assert/strict";
import { test } from "node:test";
import { currentTask, Worker } from "orchestra-sdk";
import { Cache } from "../dist/cache.js";
import { Parking, RESULTS_MIN } from "../dist/parking.js";
import { Parts } from "../dist/parts.js";
import { output, simulate } from "./simulation.js";
import { deferred, limited, testNode } from "./support.js";

const ROUNDS = 30;
const node = await testNode();

test("the runs of a handler do not grow with its waits", async () => {
  const runs = { sleeps: 0, children: 0 };
  const ids = new Set();
  const handler = async (task) => {
    runs[task.input]++;
    for (let round = 0; round < ROUNDS; round++) {
      task.progress(`round ${round}`);
      await task.run("look", () => void ids.add(currentTask().id));
      await (task.input === "sleeps" ? task.sleep(1) : task.call({ queue: "child" }, round));
    }
    return task.canceled.aborted;
  };
  node.serve(new Worker(node.url, { log() {} }).task("long", handler).task("child", ({ input }) => input));
  for (const kind of Object.keys(runs)) {
    const session = await node.client.submit({ queue: "long" }, kind);
    assert.equal(await session.result(limited()), false);
    assert(runs[kind] <= RESULTS_MIN, `${runs[kind]} runs with ${kind}`);
  }
  assert.equal(ids.size, 2 * ROUNDS, "each assignment has its own id");
});

/** The number of runs of a handler that sleeps four times, and its output. */
async function runsOf(before, choose = () => 0) {
  let runs = 0;
  const handler = async (task) => {
    const result = await before(task, ++runs);
    for (let round = 0; round < 4; round++) await task.sleep(1);
    return result ?? null;
  };
  const { output } = await simulate(handler, { choose, timeout: 100 });
  return [runs, output];
}

test("a handler catches up with what other workers have saved", async () => {
  let turn = 0;
  const takeTurns = () => turn++ % 2;
  assert.deepEqual(await runsOf((task) => task.run("a", () => "a"), takeTurns), [2, "a"]);
});

test("a handler is replayed if another worker has saved a part that it left unsaved", async () => {
  let turn = 0;
  const flaky = (task, run) =>
    task.run("a", () => (run === 1 ? JSON.parse("") : "saved"), { unsaved: [SyntaxError] }).catch(() => "failed");
  assert.deepEqual(await runsOf(flaky, () => turn++ % 2), [3, "saved"]);
});

test("a timer around waits starts anew in each run, and so does a part that waits", async () => {
  // Node.js clears the timer of a signal that it has collected.
  const signals = [];
  assert.deepEqual(await runsOf(() => void signals.push(AbortSignal.timeout(60_000))), [5, null]);
  assert.deepEqual(await runsOf(() => clearTimeout(setTimeout(() => {}, 60_000))), [1, null]);
  assert.deepEqual(await runsOf((task) => task.run("a", () => task.signal("go"), { canWait: true })), [2, "go"]);
});

test("a handler that makes a call without its task is replayed", async () => {
  const { promise, resolve } = deferred();
  const parts = new Parts([], { canceled: new AbortController().signal, mayPark: true });
  await parts.execute(() => Promise.all([parts.sleep(1), promise.then(() => parts.run("beside", assert.fail))]));
  assert.equal(parts.canResume, true);
  resolve();
  await promise;
  assert.equal(parts.extend([{ name: "sleep", elapsed: true }]), false);
});

test("a parked run goes on only in its own attempt and history, and gives way in time", async (t) => {
  t.mock.timers.enable({ apis: ["setTimeout"] });
  const cache = new Cache();
  const parking = new Parking(cache);
  const assignment = (key, mark, changes) => {
    const journal = { key, mark, earlier: 0 };
    return { id: key + mark, attempt: 1, input_json: "", saved: [output("a", 1)], journal, ...changes };
  };
  const park = async (key, changes) => {
    const assigned = assignment(key, "first", changes);
    await cache.load(assigned);
    parking.park({ assigned, parts: { canResume: true, count: 1, extend: () => true } });
  };
  const resumes = async (key, mark = "first", changes = {}) => {
    const assigned = assignment(key, mark, changes);
    return Boolean(parking.take(assigned, await cache.load(assigned)));
  };
  for (const key of "abcde") await park(key);
  assert.equal(await resumes("a"), true);
  assert.equal(await resumes("b", "restored"), false);
  assert.equal(await resumes("c", "first", { attempt: 2 }), false);
  assert.equal(await resumes("d", "first", { input_json: "1" }), false);
  t.mock.timers.tick(600_000);
  assert.equal(await resumes("e"), false);
  for (let key = 0; key <= 1_000; key++) await park(`${key}`);
  assert.deepEqual([await resumes("0"), await resumes("1")], [false, true]);
  const large = { input_json: " ".repeat(65 << 20) };
  for (const key of "xy") await park(key, large);
  assert.deepEqual([await resumes("x", "first", large), await resumes("y", "first", large)], [false, true]);
});
