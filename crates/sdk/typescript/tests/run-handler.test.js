// `runHandler`, which needs no node.

import assert from "node:assert/strict";
import { hash, randomInt } from "node:crypto";
import { test } from "node:test";
import { generateText, stepCountIs, streamText, tool } from "ai";
import { currentTask, TaskFailed } from "orchestra-sdk";
import { durable } from "orchestra-sdk/ai";
import { Chat, runHandler } from "orchestra-sdk/testing";
import { z } from "zod";
import { scripted, told } from "./models.js";

const DAY = 86_400_000;

test("each part is made once, by a run that has replayed all before", async () => {
  const made = [];
  let runs = 0;
  const work = (name) => {
    made.push(`${name}${runs}`);
    currentTask().output(name);
    return name;
  };
  const handler = async (task) => {
    runs++;
    task.output("<");
    const names = [];
    for (const name of task.input) names.push(await task.run(name, () => work(name)));
    task.output(">");
    return names;
  };
  const { output, text, parts } = await runHandler(handler, ["a", "b", "c"]);
  assert.deepEqual([output, text, parts.map(({ name }) => name)], [["a", "b", "c"], "<abc>", ["a", "b", "c"]]);
  assert.deepEqual(made, ["a1", "b2", "c3"]);
});

test("the script answers signals, questions and children", async () => {
  const handler = async (task) => {
    const said = [await task.signal("say"), await task.signal("say")];
    const asked = await Promise.all([..."abc"].map((order) => task.ask(`Refund ${order}?`, order)));
    await task.call({ queue: "stock" }).catch(({ code, data }) => said.push(code, data.code));
    return [said, asked.map(({ decision, value }) => `${decision} ${value}`), await task.call("double", 4)];
  };
  const run = await runHandler(handler, null, {
    signals: [["say", "hi"], { name: "say", payload: "bye" }],
    decisions: [{ decision: "reject", about: "Refund c" }, "approve", { decision: "edit", value: "x" }],
    children: { double: (number) => number * 2, stock: new TaskFailed("none left", { code: "sold_out" }) },
  });
  assert.deepEqual(run.output, [["hi", "bye", "child_failed", "sold_out"], ["approve a", "edit x", "reject null"], 8]);
  assert.deepEqual([run.questions.length, run.questions[0]], [3, { prompt: "Refund a?", value: "a" }]);
  assert.deepEqual(run.children.at(-1), { name: "double", input: 4 });
});

test("time jumps to whatever is next", async () => {
  let attempts = 0;
  const handler = async (task) => {
    await task.run("flaky", () => assert.ok(attempts++), { retry: { delay: "1d" } });
    let reminders = 0;
    while ((await task.waitAny({ paid: task.signal("paid"), late: task.sleep("7d") })).name === "late") reminders++;
    return reminders;
  };
  const paid = await runHandler(handler, null, { signals: [{ name: "paid", at: "20d" }] });
  assert.deepEqual([paid.output, paid.elapsed], [2, 20 * DAY]);
  const unpaid = await runHandler(handler, null, { until: "30d" });
  assert.deepEqual([unpaid.waiting, unpaid.elapsed], [['the signal "paid"', "a sleep"], 28 * DAY]);
  assert.throws(() => unpaid.output, /no output: it waits for the signal "paid"/);
});

test("a renewed task keeps its signals", async () => {
  const handler = async (task) => {
    const total = task.input + (await task.signal("add"));
    return total > 2 ? total : task.renew(total);
  };
  const signals = [1, 2].map((payload) => ["add", payload]);
  assert.equal((await runHandler(handler, 0, { signals })).output, 3);
});

test("what the handler leaves of the script is an error", async () => {
  for (const [options, message] of [
    [{ decisions: ["approve"], children: { typo: 1 } }, /returns 1, and has not used .*approve.*the child "typo"/],
    [{ signals: ["hi"] }, /signals: expected/],
    [{ decisions: ["yes"] }, /decisions: expected/],
    [{ signal: [] }, /signal: expected an option/],
  ]) {
    await assert.rejects(
      runHandler(() => 1, null, options),
      message,
    );
  }
});

test("a failure is thrown, and its part is not called again", async () => {
  let made = 0;
  const handler = async (task) => {
    await task.run("first", () => 1);
    const failing = task.run("fail", () => Promise.reject(new RangeError(`gone ${++made}`)));
    return task.input ? failing.catch(() => "caught") : failing;
  };
  assert.equal((await runHandler(handler, true)).output, "caught");
  await assert.rejects(runHandler(handler, false), { name: "TaskFailed", message: /gone 2/ });
  assert.equal(made, 2);
});

async function losesItsSeat(task) {
  let seat = null;
  await task.run("pick", () => (seat = "12A"));
  await task.run("other", () => {});
  await task.sleep("1s");
  return seat;
}

test("a replay that differs is named", async () => {
  async function passesALostSeatOn(task) {
    let seat = null;
    await task.run("pick", () => (seat = "12A"));
    await task.call("confirm", { seat });
  }
  async function namesAPartAtRandom(task) {
    await task.run(`step ${Math.random()}`, () => {});
    await task.run("last", () => {});
  }
  for (const [handler, message] of [
    [losesItsSeat, /made the part "pick" returns "12A", but a replay returns null/],
    [passesALostSeatOn, /"confirm" differs in a replay: its input was {"seat":"12A"}, and is {"seat":null}/],
    [namesAPartAtRandom, /does not come to the part "step 0.*, but begins the part "step /],
    [(task) => task.ask("Right?", Math.random()), /the question "ask" differs in a replay: its value was/],
  ]) {
    const script = { decisions: ["approve"], children: { confirm: null } };
    await assert.rejects(runHandler(handler, null, script), { name: "ReplayDiffers", message });
  }
  assert.equal((await runHandler(losesItsSeat, null, { replayAfterEachPart: false })).output, "12A");
});

test("runs are the turns of a chat", async () => {
  const handler = async (task) => {
    task.state.turns++;
    if (task.input === "refund") await task.ask("Refund?", 20);
    if (task.input === "never mind") return task.conversation.withdraw(task.conversation.waiting[0]);
    await task.run("track", () => "T1", { kind: "tool" });
    return task.history.map(({ content }) => content);
  };
  const chat = new Chat({ history: [["hi", "hello"]], state: { turns: 1 } });
  const say = (text) => runHandler(handler, text, { conversation: chat });
  assert.deepEqual((await say("where?")).output, ["hi", "hello"]);
  assert.deepEqual((await say("refund")).waiting, ['a decision on "Refund?"']);
  assert.equal((await say("never mind")).output, true);
  assert.ok((await say("again")).output.includes("T1"));
  assert.deepEqual([chat.history.length, chat.state, chat.waiting, chat.withdrawn[0].value], [4, { turns: 5 }, [], 20]);

  async function storesALostSeat(task) {
    task.state.seat = await losesItsSeat(task);
  }
  const message = /"pick" leaves the state .*12A.*, but a replay leaves/;
  await assert.rejects(runHandler(storesALostSeat, null, { conversation: new Chat() }), message);
});

test("a lock of an earlier run is released", async () => {
  const handler = (task) =>
    navigator.locks.request("desk", async () => [await task.run("a", () => 1), await task.run("b", () => 2)]);
  assert.deepEqual((await runHandler(handler)).output, [1, 2]);
});

test("no right handler differs, and none repeats a part", async (t) => {
  const seed = process.env.SEED ?? randomInt(2 ** 31);
  t.diagnostic(`SEED=${seed}`);
  let drawn = 0;
  const below = (limit) => hash("sha1", `${seed} ${drawn++}`, "buffer")[0] % limit;
  const program = (depth, mayWait) => {
    const kinds = ["part", "part", "fail", ...(mayWait ? ["sleep", "child"] : [])];
    const all = depth > 0 ? [...kinds, "all", "each", "nest"] : kinds;
    const [kind, number] = [all[below(all.length)], drawn];
    const length = kinds.includes(kind) ? 0 : 1 + below(3);
    return [kind, number, Array.from({ length }, () => program(depth - 1, mayWait && kind !== "nest"))];
  };
  for (let round = 0; round < Number(process.env.ROUNDS ?? 5); round++) {
    const made = [];
    const work = async (kind, number, inner) => {
      made.push(number);
      await new Promise((resolve) => setTimeout(resolve, number % 3));
      if (kind === "fail") throw new Error(`${number}`);
      return [Math.random(), await play([], ["each", 0, inner])];
    };
    const play = async (order, [kind, number, inner]) => {
      const [task, results] = [currentTask(), []];
      if (kind === "all") return Promise.all(inner.map((one) => play(order, one)));
      if (kind === "sleep") return (await task.sleep(number)) ?? null;
      if (kind === "child") return task.call("echo", number);
      if (kind === "each") for (const one of inner) results.push(await play(order, one));
      else results.push(await task.run("part", () => work(kind, number, inner)).catch(String), order.push(number));
      return results;
    };
    const handler = async (task) => {
      const order = [];
      return [await play(order, task.input), await task.call("echo", order)];
    };
    const steps = ["each", 0, [1, 2, 3].map(() => program(2, true))];
    await runHandler(handler, steps, { children: { echo: (given) => given }, concurrentWaits: true });
    assert.equal(made.length, new Set(made).size, JSON.stringify(steps));
  }
});

for (const ask of [generateText, streamText]) {
  test(`${ask.name}: an agent's calls run once, and its approvals are scripted`, async () => {
    const made = [];
    const anyTool = (name, needsApproval) =>
      tool({
        inputSchema: z.object({ n: z.number() }),
        needsApproval,
        execute: ({ n }) => made.push(`${name} ${n} ${currentTask().step}`) && n,
      });
    const calls = (name, ...numbers) => numbers.map((n) => [name, { n }]);
    const model = scripted([calls("look", 1, 2), calls("refund", 3, 4), told], (step) => made.push(`model ${step}`));
    const tools = { look: anyTool("look", false), refund: anyTool("refund", true) };
    const handler = async () => (await ask(durable({ model, tools, prompt: "hi", stopWhen: stepCountIs(9) }))).text;
    const decisions = [
      { decision: "edit", value: { n: 5 } },
      { decision: "reject", reason: "too much" },
    ];
    const run = await runHandler(handler, null, { decisions });
    assert.match(run.output, /A person changed this call.*too much/);
    assert.equal(run.text.trim(), run.output);
    assert.deepEqual(made, ["model 0", "look 1 test", "look 2 test", "model 1", "refund 5 test", "model 2"]);
  });
}
