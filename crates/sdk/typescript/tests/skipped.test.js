// New code on the saved results of old code. These tests need no node.

import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { output, simulate } from "./simulation.js";

const kindOf = (name) => /^(model|tool)/.exec(name)?.[1] ?? (name.startsWith("say") ? "signal" : undefined);
const saved = (names) => names.split(" ").map((name) => ({ ...output(name, 0), part: { kind: kindOf(name) } }));

/** The code of the failure, and the parts that have run. `a/b` is a part inside a part. */
async function deploy(journal, program) {
  const calls = [];
  const part = (task, name, inside) =>
    name === "say"
      ? task.signal(name)
      : task.run(name, () => calls.push(name) && inside && part(task, inside), { kind: kindOf(name) });
  const handler = async (task) => {
    for (const name of program.split(" ")) await part(task, ...name.split("/"));
  };
  const { failure } = await simulate(handler, { journal: saved(journal), attempts: 2, timeout: 20 });
  return [failure?.code, calls.join(" ")];
}

test("a call that may be a repetition stops every attempt", async () => {
  for (const [journal, program, calls] of [
    ["model tool say", "model-renamed tool say", ""],
    ["model tool say", "model tool-renamed say", ""],
    ["model say", "model model say", ""],
    ["model say", "note model-renamed say", "note"],
    ["model say", "group/model-inside say", "group group"],
  ]) {
    assert.deepEqual(await deploy(journal, program), ["code_changed", calls], program);
  }
});

test("plain parts may come and go, and paid ones may go or follow", async () => {
  for (const [journal, program, calls] of [
    ["old model say", "new model say model", "new model"],
    ["model-guard model say", "model say model", "model"],
    ["model tool say", "tool model say tool", "tool"],
    ["model say", "model tool say", "tool"],
  ]) {
    assert.deepEqual(await deploy(journal, program), [undefined, calls], program);
  }
});

test("a new call waits for a branch that is on its way to its result", async () => {
  const model = (task, name) => task.run(name, () => name, { kind: "model" });
  const slow = (task) => task.run("added", () => sleep(20)).then(() => model(task, "model-a"));
  const handler = (task) => Promise.all([slow(task), model(task, "model-b")]);
  assert.deepEqual((await simulate(handler, { journal: saved("model-a") })).output, [0, "model-b"]);
});

test("an interrupted call waits for a branch that is slow outside of parts", async () => {
  const model = (task, name) => task.run(name, () => name, { kind: "model" });
  const handler = (task) => Promise.all([sleep(5_500).then(() => model(task, "model-a")), model(task, "model-b")]);
  assert.deepEqual((await simulate(handler, { journal: saved("model-a") })).output, [0, "model-b"]);
});

test("a part may need fewer attempts than in the run that was interrupted", async () => {
  const work = async (task) => {
    await task.run("model", () => 1, { kind: "model" });
    return task.run("tool", () => 2, { kind: "tool" });
  };
  const handler = (task) => task.run("group", () => work(task), { retry: { maxAttempts: 2 } });
  const inside = saved("model model#2").map((result) => ({ ...result, name: `group#/${result.name}` }));
  assert.equal((await simulate(handler, { journal: [output("#format", 2), ...inside], timeout: 20 })).output, 2);
});
