// Tests against real nodes of the program that the environment names as BINARY.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { Client, TaskFailed } from "orchestra-sdk";
import { cluster, deferred, LIMIT_MS, limited, serve, until } from "./support.js";

test("sessions are started, followed and steered", async (t) => {
  const { urls, client } = await cluster(t, 1);
  const attempts = [];
  const { stop } = serve(urls, async (task) => {
    attempts.push(task.attempt);
    task.progress("charging");
    if (task.attempt === 1) throw new TaskFailed("the bank does not answer", { code: "no_bank" });
    return { paid: task.input.price, key: task.idempotencyKey.length > 8 };
  });
  const start = () => client.start("order", { price: "5 €" }, { key: "order-1", labels: { shop: "north" } });
  const session = await start();
  assert.equal(await start(), session);
  const seen = [];
  for await (const event of client.events(session, limited())) {
    seen.push(event.type);
    if (event.type === "wait_started") await client.signal(session, "shipped");
  }
  const found = await client.wait(session, limited());
  assert.deepEqual([found.status, found.output], ["completed", { paid: "5 €", key: true }]);
  assert.deepEqual(found.details.labels, { shop: "north" });
  assert.deepEqual([attempts, seen[0], seen.at(-1)], [[1, 2], "session_started", "session_completed"]);
  assert(seen.includes("step_failed"));
  await stop();
});

test("tasks go on with what they have saved", async (t) => {
  const { urls, client } = await cluster(t, 1);
  const calls = [];
  const part = (name) => () => {
    calls.push(name);
    if (name === "broken") throw new Error("no such part");
    return name.toUpperCase();
  };
  const ship = async (task) => {
    const both = await Promise.all(["a", "b"].map((name) => task.run(name, part(name))));
    await task.run("broken", part("broken")).catch((failed) => both.push(failed.message));
    await task.sleep(10);
    if (task.attempt === 1) throw new TaskFailed("unlucky");
    if ((await task.signal("never", 10)) === undefined) both.push(await task.signal("go"));
    assert.deepEqual(both, ["A", "B", "Error: no such part", "now"]);
    return Promise.all([task.signal("x"), task.signal("y")]);
  };
  const run = async (status) => {
    const { stop } = serve(urls, ship);
    let found = await client.get(session);
    for (; found.status !== status; found = await client.get(session)) await sleep(20);
    await stop();
    return found;
  };
  const session = await client.start("order", 1);
  await run("waiting");
  await client.signal(session, "go", "now");
  assert.equal((await run("failed")).error.code, "concurrent_waits");
  assert.deepEqual(calls.sort(), ["a", "b", "broken"]);
  const saved = [];
  for await (const event of client.events(session, limited())) {
    if (event.type === "result_saved") saved.push(event.data.name);
  }
  assert.deepEqual([saved.slice(0, 2).sort(), saved[2]], [["a", "b"], "broken"]);
});

test("a failed part runs again with the next attempt", async (t) => {
  const { urls, client } = await cluster(t, 1);
  const { stop } = serve(urls, (task) => {
    const flight = () => {
      if (task.attempt === 1) throw new TaskFailed("no seats");
      return "flight";
    };
    // It ends after the handler.
    const hotel = () => sleep(100, "hotel");
    return Promise.all([task.run("flight", flight), task.run("hotel", hotel)]);
  });
  const session = await client.start("order");
  await client.signal(session, "shipped");
  assert.deepEqual((await client.wait(session, limited())).output, ["flight", "hotel"]);
  await stop();
});

test("no outcome is lost, whatever a handler does", async (t) => {
  const { urls, client } = await cluster(t, 1);
  const { worker, stop } = serve(urls, (task) => {
    const outputs = { function: () => {}, large: "x".repeat(64 << 20), surrogate: "\ud800", bigint: 1n };
    if (task.input === "long") throw new TaskFailed("€".repeat(1 << 20), { permanent: true });
    if (task.input === "half") throw new TaskFailed("\ud800", { code: 404, permanent: true });
    if (task.input === "name") return task.run("\ud800", () => 1);
    if (task.input === "object") throw Object.create(null);
    return outputs[task.input];
  });
  const codes = {
    ...{ long: "failed", half: "404", name: "invalid_name", object: "exception" },
    ...{ function: "malformed_output", large: "output_too_large" },
    ...{ surrogate: "malformed_output", bigint: "malformed_output" },
  };
  for (const [kind, code] of Object.entries(codes)) {
    const failed = await client.wait(await client.start("order", kind), limited());
    assert.deepEqual([failed.status, failed.error?.code], ["failed", code], kind);
  }
  const nothing = await client.start("order", "nothing");
  await client.signal(nothing, "shipped");
  assert.equal((await client.wait(nothing, limited())).output, null);
  await stop();
  await assert.rejects(worker.run(), /make a new one/);
  const stopped = serve(urls, () => {});
  await stopped.stop();
});

test("workers and clients survive the loss of their node", async (t) => {
  const { nodes, urls, client } = await cluster(t, 3);
  let runs = 0;
  let finish;
  const started = deferred();
  // The worker knows only the node that is about to die.
  const { worker, stop } = serve(urls.slice(0, 1), async (task) => {
    runs++;
    started.resolve();
    await new Promise((resolve) => {
      finish = resolve;
    });
    return task.input;
  });
  const session = await client.start("order", "kept");
  await started.promise;
  while (worker.urls.length < 3) await sleep(50);
  nodes[0].kill("SIGKILL");
  finish();
  await client.signal(session, "shipped");
  assert.equal((await client.wait(session, limited())).output, "kept");
  assert.equal(runs, 1);
  await stop();
});

test("canceled tasks are aborted, and tasks need no workflow", async (t) => {
  const { urls, client } = await cluster(t, 1);
  const { stop } = serve(urls, async (task) => {
    if (task.input === "declined" && task.attempt === 1) throw new TaskFailed("no", { permanent: true });
    if (task.input === "forever") await sleep(LIMIT_MS, null, { signal: task.canceled });
    return task.input;
  });
  const session = await client.startTask("payments", "forever", { fairnessKey: "a", priority: "high", delay: 1 });
  while ((await client.get(session)).status !== "running") await sleep(20);
  await client.cancel(session, "no longer needed");
  assert.equal((await client.wait(session, limited())).status, "canceled");
  const declined = await client.startTask("payments", "declined");
  assert.equal((await client.wait(declined, limited())).status, "failed");
  await client.delete(declined);
  await client.delete(declined);
  await assert.rejects(client.get(declined), { code: "not_found" });
  // Only if the first task has ended.
  await stop();
});

test("a decision is about the value that the inbox has shown", async (t) => {
  const { client } = await cluster(t, 1);
  await client.applyWorkflow("{name: pay, steps: [{id: ask, value: input}, {id: allow, wait: {approval: ask}}]}");
  const inputs = [1234567890123456789n, 9000];
  for (const [index, input] of inputs.entries()) {
    await client.start("pay", input);
    while ((await client.inbox()).approvals.length <= index) await sleep(20);
  }
  const page = await client.inbox({ limit: 1 });
  const [first, second] = [...page.approvals, ...(await client.inbox({ cursor: page.next_cursor })).approvals];
  assert.deepEqual([first.value, second.value], inputs);
  await assert.rejects(client.approve(second.session, { digest: first.digest }), { code: "approval_changed" });
  await assert.rejects(client.reject(second.session, { digest: first.digest }), { code: "approval_changed" });
  await client.approve(first.session, { step: first.step, digest: first.digest });
  assert.equal((await client.wait(first.session, limited())).output, inputs[0]);
});

test("refusals have a code", async (t) => {
  const { urls, client } = await cluster(t, 1);
  await assert.rejects(client.get("ses_00000_00000000000000000000"), { code: "not_found" });
  await assert.rejects(client.start("unknown"), { code: "unknown_workflow" });
  await assert.rejects(client.applyWorkflow("name: x"), { code: "invalid_workflow" });
  // Only a router could take the session to its region.
  const elsewhere = new Client(urls, { region: "eu" });
  await assert.rejects(elsewhere.start("unknown"), { code: "not_supported" });
  const calls = Array.from({ length: 50 }, () => elsewhere.wait("ses_00000_00000000000000000000"));
  const ended = Promise.allSettled(calls);
  elsewhere.close();
  for (const { reason } of await ended) assert.equal(reason.code, "closed");
  const waiting = await client.start("order");
  await assert.rejects(client.wait(waiting, { signal: AbortSignal.timeout(100) }), { name: "TimeoutError" });
  for (const urls of [[], "127.0.0.1:7101", "localhost:7101"]) {
    assert.throws(() => new Client(urls), /http:\/\/127.0.0.1:7101/);
  }
});

test("conformance suite", async (t) => {
  const suite = JSON.parse(readFileSync(new URL("../../conformance.json", import.meta.url)));
  const { urls, client } = await cluster(t, 1);
  await client.applyWorkflow(suite.workflow);
  const calls = [];
  const part = async (task, op) => {
    const number = calls.push(op.run);
    const isBroken = calls.filter((call) => call === op.run).length <= (op.fails ?? 0);
    if (op.takes) await sleep(op.takes);
    if (op.usage) {
      const { provider, model, input_tokens: inputTokens, output_tokens: outputTokens, cost_microusd } = op.usage;
      task.reportUsage({ provider, model, inputTokens, outputTokens, costUsd: cost_microusd / 1e6 });
    }
    if (isBroken) throw new TaskFailed("as the case wants it", { code: "broken", data: op.data });
    return op.inside ? interpret(task, op.inside) : (op.returns ?? number);
  };
  const branches = async (task, programs) => {
    const order = [];
    const branch = (program, index) => interpret(task, program).finally(() => order.push(index));
    const results = await Promise.all(programs.map(branch));
    return [...results, String(await task.run("order", () => order)) === String(order)];
  };
  const wait = (task, op) => {
    if (op.call) return task.call({ queue: "payments" }, op.call);
    if (op.ask) return task.ask(op.ask, op.value, { timeout: op.timeout });
    return op.signal ? task.signal(op.signal, op.timeout) : task.sleep(op.sleep);
  };
  const shown = (op, result) => (op.ask && result ? [result.decision, result.value, result.reason] : (result ?? null));
  const any = async (task, ops) => {
    const { name, value } = await task.waitAny({ ...ops.map((op) => wait(task, op)) });
    return [Number(name), shown(ops[name], value)];
  };
  const interpret = async (task, program) => {
    const results = [];
    for (const op of program.filter((op) => (op.attempt ?? task.attempt) === task.attempt)) {
      const caught = (error) => (op.catch ? error[op.data ? "data" : "code"] : Promise.reject(error));
      if (op.run) results.push(await task.run(op.run, () => part(task, op), { kind: op.kind }).catch(caught));
      else if (op.branches) results.push(await branches(task, op.branches));
      else if (op.any) results.push(await any(task, op.any));
      else if (op.signal || op.call || op.ask) results.push(shown(op, await wait(task, op).catch(caught)));
      else if (op.renew) await task.renew(op.renew);
      else await task.sleep(op.sleep);
    }
    return results;
  };
  const { stop } = serve(urls, (task) => interpret(task, task.input), { concurrentWaits: true });
  try {
    for (const expected of suite.cases) {
      const session = await client.start("case", expected.program);
      for (const payload of expected.signals) await client.signal(session, "go", payload);
      for (const { prompt, decision, value, reason } of expected.decisions ?? []) {
        const isAsked = (open) => open.session === session && open.prompt === prompt;
        const { step, digest } = await until(async () => (await client.inbox()).approvals.find(isAsked));
        await (decision === "reject"
          ? client.reject(session, { step, digest, reason })
          : client.approve(session, { step, digest, value }));
      }
      const { output, error, details } = await client.wait(session, limited());
      assert.equal(error?.code, expected.error, expected.name);
      if (expected.usage) {
        const { tokens_in: input_tokens, tokens_out: output_tokens, cost_microusd } = details.usage;
        assert.deepEqual({ input_tokens, output_tokens, cost_microusd }, expected.usage, expected.name);
      }
      const children = await Promise.all((await client.children(session)).map((id) => client.wait(id, limited())));
      assert.deepEqual(children.map(({ status }) => status).sort(), expected.children ?? [], expected.name);
      if (expected.sorted) calls.sort();
      assert.deepEqual([output, calls.splice(0)], [expected.output, expected.calls], expected.name);
    }
  } finally {
    await stop();
  }
});
