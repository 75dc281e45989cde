// The rules of replay that depend on the language, or on a journal of a certain shape.

import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { readFile } from "node:fs/promises";
import { test } from "node:test";
import { setTimeout as pause } from "node:timers/promises";
import { TaskFailed } from "orchestra-sdk";
import { output, simulate } from "./simulation.js";
import { deferred } from "./support.js";

const names = ({ journal }) => journal.map(({ name }) => name);

test("a name that is repeated in an uncertain order ends the task", async () => {
  const ran = [];
  const branch = async (task, customer, delay) => {
    await delay();
    return task.run("invoice", () => ran.push(customer)).catch(() => "caught");
  };
  const delays = { timer: () => pause(20), io: () => readFile(new URL(import.meta.url)) };
  for (const [first, second] of [
    [() => pause(1), delays.timer],
    [() => pause(1), delays.io],
  ]) {
    const { failure } = await simulate((task) => Promise.all([branch(task, "a", first), branch(task, "b", second)]));
    assert.deepEqual([failure.code, failure.permanent], ["ambiguous_part", true]);
    assert.match(failure.message, /"invoice".*a name of its own/);
    assert.ok(ran.splice(0).length < 2);
  }
});

test("a name may be repeated after timers and I/O that follow from the previous call", async () => {
  const forms = {
    loop: async (poll) => [await poll(), await pause(2).then(poll), await pause(2).then(poll)],
    helpers: async (poll) => {
      const step = async () => {
        await readFile(new URL(import.meta.url));
        const result = await poll();
        await pause(2);
        return result;
      };
      return [await step(), await step(), await step()];
    },
    callbacks: (poll) =>
      new Promise((resolve) => {
        const results = [];
        const step = () => (results.push(poll()) < 3 ? setTimeout(step, 2) : resolve(Promise.all(results)));
        setTimeout(step, 2);
      }),
    together: (poll) => pause(2).then(() => Promise.all([poll(), poll(), poll()])),
    generator: async (poll) => {
      async function* pages() {
        for (let page = 0; page < 3; page++) yield await pause(2);
      }
      const results = [];
      for await (const _ of pages()) results.push(poll());
      return Promise.all(results);
    },
  };
  for (const [name, form] of Object.entries(forms)) {
    let polls = 0;
    const ended = await simulate(async (task) => {
      const results = await form(() => task.run("poll", () => ++polls));
      await task.sleep(1);
      return results;
    });
    assert.deepEqual(ended.output ?? ended.failure, [1, 2, 3], name);
  }
});

test("results have the stored names that all SDKs use", async () => {
  const ended = await simulate(async (task) => {
    await task.run("a", () => 1);
    await task.run("a", () => task.run("order #7", () => 2));
    await task.run("x".repeat(129), () => 3);
  });
  assert.deepEqual(names(ended).slice(0, 4), ["a", "#format", "a#2#/order ##7", "a#2"]);
  assert.match(names(ended)[4], /^x{110}#~[0-9a-f]{16}$/);
});

test("tasks that 0.3 began find their results, or say why not", async () => {
  const customer = async (task, name) => {
    await task.run(`load-${name}`, assert.fail);
    return task.run("invoice", assert.fail);
  };
  const branches = [output("load-b", 0), output("invoice", "b"), output("load-a", 0), output("invoice#2", "a")];
  const both = (task) => Promise.all([customer(task, "a"), customer(task, "b")]);
  assert.deepEqual((await simulate(both, { journal: branches })).output, ["a", "b"]);
  // A short time limit shortens the wait for the inner results, which no call asks for.
  const journal = [output("load-a", 0), output("invoice", "a"), output("group", "a"), output("load-b", 0)];
  const nested = async (task) => [await task.run("group", assert.fail), await customer(task, "b")];
  const { failure } = await simulate(nested, { journal: [...journal, output("invoice#2", "b")], timeout: 20 });
  assert.equal(failure.code, "ambiguous_part");
  const begun = (task) => task.run("group", () => customer(task, "a"));
  assert.equal((await simulate(begun, { journal: journal.slice(0, 2), timeout: 20 })).output, "a");
  const page = (task) => task.run("page", () => task.run("fetch", () => 9));
  const pages = async (task) => [await page(task), await page(task), await page(task)];
  const paged = [output("fetch", 0), output("page", 0), output("fetch#2", 1)];
  assert.deepEqual((await simulate(pages, { journal: paged.slice(0, 2), timeout: 20 })).output, [0, 9, 9]);
  assert.deepEqual((await simulate(pages, { journal: paged, timeout: 20 })).output, [0, 1, 9]);
});

test("a part fails in the same way in every run", async () => {
  const seen = [];
  const { failure } = await simulate(async (task) => {
    const broken = () => Promise.reject(new Error("fetch failed", { cause: new Error("ECONNREFUSED") }));
    const error = await task.run("download", broken).catch((error) => error);
    seen.push([error instanceof TaskFailed, error.code, error.message, error.permanent]);
    await task.sleep(1);
    throw error;
  });
  assert.deepEqual(seen, Array(2).fill([true, "failed", "Error: fetch failed", false]));
  assert.equal(failure.message, "Error: fetch failed\nCaused by: Error: ECONNREFUSED");
});

test("a handler that tries for ever cannot hide a refusal", async () => {
  let runs = 0;
  const { failure } = await simulate(async (task) => {
    for (;;) await task.run("part", () => new Set([++runs])).catch(() => {});
  });
  assert.deepEqual([failure.code, runs], ["malformed_output", 1]);
  const outer = await simulate((task) => task.run("outer", () => task.run("inner", () => Number.NaN).catch(() => 0)));
  assert.deepEqual([outer.failure.code, names(outer)], ["malformed_output", []]);
});

test("parts that were called before the handler's end are finished and saved", async () => {
  const ended = await simulate((task) => {
    void task.run("audit", () => pause(5).then(() => task.run("entry", () => 1)));
    void pause(1).then(() => task.run("late", assert.fail));
  });
  assert.deepEqual(names(ended), ["#format", "audit#/entry", "audit"]);
});

test("a part that is given up raises no error that nobody waits for", async () => {
  const [slow, settled] = [deferred(), []];
  const note = (result) => settled.push(result);
  const ended = await simulate((task) => void task.run("slow", () => slow.promise).then(note, note), { grace: 1 });
  slow.resolve();
  await new Promise(setImmediate);
  assert.deepEqual([ended.output, names(ended), settled], [null, [], []]);
});

test("a wait that running parts hold up says so", async () => {
  const reported = deferred();
  const handler = (task) =>
    Promise.all([task.sleep(1), task.run("slow", () => reported.promise)]).then(([, text]) => text);
  assert.match((await simulate(handler, { grace: 5, report: reported.resolve })).output, /"sleep" begins when.*"slow"/);
});

test("a part runs in the context of its caller", async () => {
  const user = new AsyncLocalStorage();
  const branch = async (task) => {
    const inner = await task.run("outer", () => task.run("inner", () => user.getStore()));
    await task.sleep(0);
    return [inner, user.getStore()];
  };
  const ended = await simulate((task) => Promise.all(["a", "b"].map((name) => user.run(name, branch, task))));
  assert.deepEqual(ended.output.flat(), ["a", "a", "b", "b"]);
});

test("a refused save ends the task, whatever the handler does", async () => {
  const save = async (after, results) =>
    after + results.length > 4 ? { code: "result_too_large", message: "the session is full" } : undefined;
  for (const isParallel of [false, true]) {
    let runs = 0;
    const handler = async (task) => {
      const part = () => task.run("page", () => ++runs && "x".repeat(250_000)).catch(() => {});
      if (isParallel) await Promise.all(Array.from({ length: 30 }, part));
      else for (let page = 0; page < 30; page++) await part();
      return "all is well";
    };
    const { failure } = await simulate(handler, { save });
    assert.deepEqual([failure?.code, runs], ["result_too_large", isParallel ? 30 : 5]);
  }
});

test("a long result is the same when it is new and when it is replayed", async () => {
  const rows = Array.from({ length: 30_000 }, (_, index) => ({ index }));
  const { output } = await simulate(async (task) => {
    assert.deepEqual(await task.run("rows", () => rows), rows);
    await task.sleep(1);
    return rows;
  });
  assert.deepEqual(output, rows);
});
