// Values, errors and habits of JavaScript, against a real node.

import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { execFile } from "node:child_process";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { promisify } from "node:util";
import { build } from "esbuild";
import { Client, TaskFailed, Worker } from "orchestra-sdk";
import { cluster, deferred, limited, serve } from "./support.js";

const ONCE = "{name: once, steps: [{id: t, retry: {max_attempts: 1}, task: {queue: payments, input: input}}]}";
const TWICE = "{name: twice, steps: [{id: t, retry: {max_attempts: 2, delay: 1ms}, task: {queue: payments}}]}";

class Point {
  x = 1;
}
const cycle = { items: [] };
cycle.items.push(cycle);
const REFUSED = [
  [Number.NaN, "$.a is NaN"],
  [[-1 / 0], "$.a[0] is -Infinity"],
  [[1, undefined], "$.a[1] is undefined"],
  [{ "b c": new Map([[1, 2]]) }, '$.a["b c"] is an instance of Map'],
  [new Set(), "$.a is an instance of Set"],
  [new Uint8Array(1), "$.a is an instance of Uint8Array"],
  [Object.assign(new Error("lost"), { code: 1 }), "$.a is an instance of Error"],
  [new URLSearchParams("b=1"), "$.a is an instance of URLSearchParams"],
  [Promise.resolve(1), "$.a is an instance of Promise"],
  [new Date(Number.NaN), "$.a is an invalid Date"],
  [() => {}, "$.a is a function"],
  [Symbol("b"), "$.a is a symbol"],
  [{ [Symbol("b")]: 1 }, "$.a has the key Symbol(b)"],
  [/b/.exec("b"), "$.a is an array with the property"],
  [5n, "$.a is the bigint 5"],
  [2n ** 64n, "$.a is an integer of more than 64 bits"],
  ["\ud800", "$.a has half of a surrogate pair"],
  [cycle, "$.a.items[0] contains itself"],
];

test("the SDK behaves like its language", async (t) => {
  const { urls, client, http } = await cluster(t, 1);
  for (const source of [ONCE, TWICE]) await client.applyWorkflow(source);
  const context = new AsyncLocalStorage();
  const logged = [];
  let handler;
  const options = { capacity: 1, grace: 200, log: (line) => logged.push(line) };
  const { stop } = context.run("worker", () => serve(urls, (task) => handler(task), options));
  const run = async (given, { workflow = "once", input, signal } = {}) => {
    handler = given;
    const session = await client.start(workflow, input);
    if (signal) await client.signal(session, "go", signal);
    return client.wait(session, limited());
  };

  await t.test("values arrive as they were sent", async () => {
    const input = {
      long: [1234567890123456789n, 2n ** 53n, -(2n ** 63n), 2n ** 64n - 1n],
      numbers: [Number.MAX_SAFE_INTEGER, 2 ** 53, 2 ** 60, 1e20, -1e300, 0.1234567890123456],
      texts: ["1234567890123456789", '"\\', 'x\\" 1234567890123456789', "😀"],
      ...JSON.parse('{"__proto__": {"1234567890123456789": null}}'),
    };
    const echo = async (task) => [task.input, await task.run("part", () => task.input), await task.signal("go")];
    const ended = await run(echo, { input, signal: input });
    assert.deepEqual(ended.output ?? ended.error, [input, input, input]);
    assert.match(await (await fetch(`${http}/v1/sessions/${ended.id}`)).text(), /\[1234567890123456789,/);
    const events = [];
    for await (const event of client.events(ended.id, limited())) events.push(event);
    assert.deepEqual(events.find(({ type }) => type === "result_saved").data.output, input);
  });

  await t.test("values that have a form in JSON keep it", async () => {
    const input = { at: new Date(0), point: new Point(), absent: undefined, nothing: [undefined] };
    const { output } = await run((task) => task.input, { input });
    assert.deepEqual(output, { at: "1970-01-01T00:00:00.000Z", point: { x: 1 }, nothing: [null] });
  });

  await t.test("what JSON would drop or change is refused with its path", async () => {
    for (const [a, reason] of REFUSED) {
      const isRefusal = (error) => error instanceof TypeError && error.message.includes(reason);
      await assert.rejects(client.start("once", { a }), isRefusal, reason);
      await assert.rejects(client.signal("unsent", "go", { a }), isRefusal, reason);
      await assert.rejects(client.approve("unsent", { value: { a } }), isRefusal, reason);
    }
    const value = { a: new Map() };
    const caught = (task) => task.run("part", () => value).catch(() => "caught");
    for (const refused of [() => value, caught, (task) => task.renew(value)]) {
      const { error } = await run(refused);
      assert.equal(error.code, "malformed_output");
      assert.match(error.message, /\$\.a is an instance of Map/);
    }
  });

  await t.test("causes and the stack reach the session and the log", async () => {
    function connect() {
      const refused = Object.assign(new Error("no answer"), { code: "ECONNREFUSED" });
      throw new TypeError("x".repeat(10_000), { cause: new AggregateError([refused, "a text"], "all failed") });
    }
    for (const failing of [connect, (task) => task.run("outer", () => task.run("inner", connect))]) {
      const { error } = await run(failing);
      for (const text of [error.message, logged.at(-1)]) {
        assert.match(text, /TypeError: xxx.*all failed.*no answer \(ECONNREFUSED\).*a text.*at .*connect /s);
      }
    }
  });

  await t.test("permanent failures stay permanent within other errors", async () => {
    const declined = () => new TaskFailed("the card was declined", { code: "declined", permanent: true });
    const wrappers = [
      [1, "declined", (task) => Promise.any([Promise.reject(1), task.run("charge", () => Promise.reject(declined()))])],
      [1, "declined", (task) => task.run("pay", () => Promise.reject(new Error("unpaid", { cause: declined() })))],
      [1, "unpaid", () => Promise.reject(new TaskFailed("unpaid", { code: "unpaid", cause: declined() }))],
      [2, "failed", () => Promise.reject(new TaskFailed("try again", { permanent: false, cause: declined() }))],
    ];
    for (const [attempts, code, wrapper] of wrappers) {
      let runs = 0;
      const { error } = await run((task) => ++runs && wrapper(task), { workflow: "twice" });
      assert.deepEqual([runs, error.code], [attempts, code]);
      assert.match(error.message, /the card was declined/);
    }
  });

  await t.test("anything thrown ends the attempt and frees the only slot", async () => {
    const { proxy, revoke } = Proxy.revocable({}, {});
    revoke();
    const circular = new Error("circular");
    circular.cause = circular;
    const unreadable = Object.defineProperty(new Error(), "message", { get: assert.fail });
    for (const thrown of [undefined, null, 1n, Symbol("thrown"), proxy, circular, unreadable]) {
      const throwing = () => {
        throw thrown;
      };
      assert.equal((await run(throwing)).error.code, "exception");
      assert.equal((await run((task) => task.run("part", throwing))).error.code, "failed");
    }
  });

  await t.test("a part that never ends does not keep a failed attempt", async () => {
    const aborted = deferred();
    const { error } = await run((task) => {
      task.canceled.addEventListener("abort", aborted.resolve);
      return Promise.all([
        task.run("stuck", () => deferred().promise),
        task.run("broken", () => assert.fail("broken")),
      ]);
    });
    assert.match(error.message, /broken/);
    assert.ok(logged.some((line) => line.includes('still running: "stuck"')));
    await aborted.promise;
  });

  await t.test("a wait inside a part throws at once", async () => {
    for (const wait of [(task) => task.sleep(1), (task) => task.signal("go"), (task) => task.renew(1)]) {
      assert.equal((await run((task) => task.run("poll", () => wait(task)))).error.code, "wait_in_part");
    }
  });

  await t.test("a time that is over is no error, and later waits keep their results", async () => {
    let runs = 0;
    const sent = deferred();
    handler = async (task) => {
      await sent.promise;
      await task.sleep(++runs === 1 ? 5 : -5);
      await task.sleep(0);
      return { first: await task.signal("go", 0), second: await task.signal("go", -1) };
    };
    const session = await client.start("once");
    await client.signal(session, "go", "early");
    sent.resolve();
    assert.deepEqual((await client.wait(session, limited())).output, { first: "early" });
    assert.match((await run((task) => task.sleep(Number.NaN))).error.message, /RangeError/);
  });

  await t.test("a handler has the context of its worker, and leaves none behind", async () => {
    const entering = (task) => {
      const before = context.getStore();
      context.enterWith("task");
      return task.run("part", () => [before, context.getStore()]);
    };
    for (const _ of [1, 2]) assert.deepEqual((await run(entering)).output, ["worker", "task"]);
  });

  await t.test("many calls and workers cause no warning", async () => {
    const warnings = [];
    process.on("warning", (warning) => warnings.push(warning.message));
    const fresh = new Client(urls);
    await Promise.all(Array.from({ length: 300 }, () => fresh.delete("ses_00000_00000000000000000000")));
    fresh.close();
    const listen = (task) => Array.from({ length: 20 }, () => task.canceled.addEventListener("abort", () => {}));
    assert.equal((await run(listen)).status, "completed");
    const workers = Array.from({ length: 12 }, () => new Worker(urls, { log() {} }).task("idle", () => {}));
    const running = workers.map((worker) => worker.run());
    process.emit("SIGTERM");
    await Promise.all(running);
    assert.deepEqual([warnings, process.listenerCount("SIGTERM")], [[], 0]);
  });

  await t.test("a bundle needs no other file", async (t) => {
    const directory = mkdtempSync(join(tmpdir(), "orchestra-bundle-"));
    t.after(() => rmSync(directory, { recursive: true }));
    const contents = `
      import { Client } from "orchestra-sdk";
      const client = new Client(${JSON.stringify(urls)});
      client.startTask("idle").then(console.log).finally(() => client.close());`;
    const js = 'import { createRequire } from "node:module"; const require = createRequire(import.meta.url);';
    for (const [file, form] of Object.entries({ "a.cjs": {}, "a.mjs": { format: "esm", banner: { js } } })) {
      const [outfile, stdin] = [join(directory, file), { contents, resolveDir: process.cwd() }];
      await build({ stdin, outfile, bundle: true, minify: true, platform: "node", ...form });
      assert.match((await promisify(execFile)(process.execPath, [outfile], { cwd: directory })).stdout, /^ses_/);
    }
  });

  await stop();
});
