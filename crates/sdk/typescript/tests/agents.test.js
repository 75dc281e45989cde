// Large values, streams, budgets, children and calls, against real nodes.

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { connect, createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { File, StreamText, TaskFailed } from "orchestra-sdk";
import { cluster, deferred, limited, serve } from "./support.js";

/** Passes connections on to a node, and counts the bytes that it sends. */
async function meter(t, url) {
  const counted = { bytes: 0 };
  const server = createServer({ noDelay: true }, (near) => {
    const far = connect({ port: Number(new URL(url).port), host: "127.0.0.1", noDelay: true });
    far.on("data", (data) => (counted.bytes += data.length));
    near.pipe(far).pipe(near);
    near.on("error", () => far.destroy());
    far.on("error", () => near.destroy());
  }).listen(0, "127.0.0.1");
  t.after(() => server.close());
  await once(server, "listening");
  counted.url = `http://127.0.0.1:${server.address().port}`;
  return counted;
}

async function eventually(read) {
  for (const { signal } = limited(); ; await sleep(20, null, { signal })) {
    const found = await read();
    if (found) return found;
  }
}

async function all(items) {
  const list = [];
  for await (const item of items) list.push(item);
  return list;
}

/** Runs a worker while `use` lasts. */
async function serving(urls, handler, use) {
  const { stop } = serve(urls, handler);
  try {
    return await use();
  } finally {
    await stop();
  }
}

test("the work of agents", async (t) => {
  const { urls, client } = await cluster(t, 1);
  const ended = async (session, status = "completed") => {
    const found = await client.wait(session, limited());
    assert.equal(found.status, status, found.error?.message);
    return found;
  };

  await t.test("a file of 20 MiB is an input, a saved part and an output", async (t) => {
    const directory = mkdtempSync(join(tmpdir(), "orchestra-"));
    t.after(() => rmSync(directory, { recursive: true }));
    const bytes = Buffer.concat([Buffer.from("%PDF-"), randomBytes(20 << 20)]);
    writeFileSync(join(directory, "in.pdf"), bytes);
    const session = await client.startTask("payments", { file: await File.fromPath(join(directory, "in.pdf")) });
    const copy = (task) => task.run("copy", () => File.fromJSON(task.input.file));
    const { output, details } = await serving(urls, copy, () => ended(session));
    const file = File.fromJSON(output);
    await file.save(join(directory, "out.pdf"));
    assert.deepEqual([file.name, file.mediaType, details.output_url], ["in.pdf", "application/pdf", undefined]);
    assert(readFileSync(join(directory, "out.pdf")).equals(bytes));
    assert(details.input.file.base64 === output.base64);
  });

  await t.test("signals, approvals and events have large values", async () => {
    await client.applyWorkflow("{name: ask, steps: [{id: a, wait: {signal: go}}, {id: b, wait: {approval: a}}]}");
    const [sent, edited] = ["é".repeat(1_100_000), "x".repeat(2_200_000)];
    const session = await client.start("ask");
    await client.signal(session, "go", sent);
    const { value, digest } = await eventually(async () => (await client.inbox()).approvals[0]);
    assert(value === sent);
    await client.approve(session, { digest, value: edited });
    assert((await ended(session)).output === edited);
    const events = await all(client.events(session, limited()));
    assert(events.some(({ data }) => data.payload === sent) && events.some(({ data }) => data.value === edited));
    assert(!events.some(({ data }) => data.value_url));
  });

  await t.test("a worker is not sent the results that it has", async (t) => {
    const [count, size] = [200, 20_000];
    const page = (number) => String(number).padEnd(size, "x");
    const last = deferred();
    let runs = 0;
    const read = async (task) => {
      for (let number = 0; number < count; number++) {
        assert((await task.run("page", () => ++runs && page(number))) === page(number));
        if (number % 10 === 9) await task.sleep(1);
      }
      last.resolve();
      return task.signal("go");
    };
    const session = await client.startTask("payments");
    const [first, second] = [await meter(t, urls[0]), await meter(t, urls[0])];
    await serving(first.url, read, () => Promise.race([last.promise, client.wait(session, limited())]));
    // Sent with each of the 20 waits, they would take 42 MB.
    assert(first.bytes < (count * size) / 4, `${first.bytes} bytes`);
    await client.signal(session, "go", "done");
    assert.deepEqual([(await serving(second.url, read, () => ended(session))).output, runs], ["done", count]);
    assert(second.bytes > count * size && second.bytes < 1.5 * count * size, `${second.bytes} bytes`);
  });

  await t.test("an agent's stream and calls have its answer", async () => {
    await client.applyWorkflow("{name: greet, steps: [{id: say, agent: {role: writer, prompt: Say hello}}]}");
    const session = await client.start("greet");
    const [items, texts] = [await all(client.stream(session, limited())), new StreamText()];
    for (const item of items) texts.add(item);
    const { output } = await ended(session);
    assert.deepEqual([texts.get("say"), items.at(-1).status], [output, "completed"]);
    assert.deepEqual(await all(client.stream(session, { after: items.at(-1).id, ...limited() })), []);
    const calls = (await all(client.calls(session))).map(({ step, request, answer }) => [step, request.prompt, answer]);
    assert.deepEqual(calls, [["say", "Say hello", output]]);
  });

  await t.test("a session pauses at its budget, and goes on with more", async () => {
    await client.applyWorkflow("{name: two, steps: [{id: a, value: '1'}, {id: b, value: 'steps.a.output'}]}");
    const session = await client.start("two", null, { budget: { steps: 1, onExceeded: "pause", decideWithin: 3e6 } });
    const paused = await eventually(async () => (await client.get(session)).paused);
    assert.deepEqual([paused.reason, Date.parse(paused.until) - Date.parse(paused.since)], ["steps", 3e6]);
    assert.equal((await client.inbox()).paused[0].session, session);
    await assert.rejects(client.resume(session), { code: "still_exceeded" });
    await client.resume(session, { steps: 5 }, { pause: paused.pause });
    assert.equal((await ended(session)).paused, undefined);
  });

  await t.test("parents and children name each other", async () => {
    await client.applyWorkflow("{name: leaf, steps: [{id: a, value: input}]}");
    await client.applyWorkflow("{name: root, steps: [{id: a, child: {workflow: leaf, input: input}}]}");
    const parent = await ended(await client.start("root", 7));
    const children = await Promise.all((await client.children(parent.id)).map((id) => client.get(id)));
    assert.deepEqual([parent.children, children.map((child) => [child.parent, child.output])], [1, [[parent.id, 7]]]);
  });

  await t.test("a failed session goes on with a corrected workflow", async () => {
    const source = (resources) => `{name: fit, steps: [{id: a, task: {queue: payments, resources: ${resources}}}]}`;
    const fit = ({ resources }) =>
      resources.cpus ? resources : Promise.reject(new TaskFailed("no", { permanent: true }));
    await client.applyWorkflow(source("{memory: 1GiB}"));
    await serving(urls, fit, async () => {
      const { id } = await ended(await client.start("fit"), "failed");
      await client.retry(id, { workflowSource: source("{memory: 1GiB, cpus: 0.5}") });
      assert.deepEqual((await ended(id)).output, { memoryBytes: 1 << 30, cpus: 0.5 });
    });
  });
});

test("a stream goes on at another node, and doubles nothing", async (t) => {
  const { nodes, urls, client } = await cluster(t, 3);
  const session = await client.startTask("payments");
  let isDone = false;
  const count = async (task) => {
    for (let number = 0; !isDone; number++) {
      task.output(`${number}\n`);
      await sleep(10);
    }
  };
  const texts = new StreamText();
  let last;
  await serving(urls.slice(1), count, async () => {
    try {
      for await (const item of client.stream(session, limited())) {
        texts.add(item);
        last = item;
        nodes[0].kill("SIGKILL");
        // More than can have been on its way when the node was lost.
        isDone ||= item.offset > 300;
      }
    } finally {
      isDone = true;
    }
  });
  const numbers = texts.get(texts.steps[0], "output").trim().split("\n").map(Number);
  assert.equal(last.status, "completed");
  assert(numbers.length > 1 && numbers.every((number, index) => number > (numbers[index - 1] ?? -1)), String(numbers));
});
