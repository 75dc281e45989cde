// The SDK against scripted nodes, for what real ones do only after faults.

import assert from "node:assert/strict";
import { EventEmitter, on, once } from "node:events";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { promisify } from "node:util";
import { Server, ServerCredentials, status } from "@grpc/grpc-js";
import { generateText, jsonSchema, stepCountIs, tool } from "ai";
import { Client, File, StreamText, Worker } from "orchestra-sdk";
import { durable } from "orchestra-sdk/ai";
import { Cache } from "../dist/cache.js";
import { method } from "../dist/connection.js";
import { parse, stringify } from "../dist/json.js";
import { parseInSlices } from "../dist/slices.js";
import { Tools } from "../dist/tools.js";
import { scripted as scriptedModel, told } from "./models.js";
import { limited } from "./support.js";

const MIB = 1 << 20;
const WORK = method("Work");

/** Serves methods of a service, and returns the URL. */
async function scripted(t, handlers) {
  const server = new Server();
  const methods = Object.keys(handlers).map((name) => [name, method(name)]);
  server.addService(Object.fromEntries(methods), handlers);
  t.after(() => server.forceShutdown());
  const port = await promisify(server.bindAsync).call(server, "127.0.0.1:0", ServerCredentials.createInsecure());
  return `http://127.0.0.1:${port}`;
}

async function clientOf(t, handlers) {
  const client = new Client(await scripted(t, handlers));
  t.after(() => client.close());
  return client;
}

const json = (value) => (_, answer) => answer(null, { json: JSON.stringify(value) });
const lose = (call) => call.emit("error", { code: status.UNAVAILABLE, details: "the node is stopping" });

/** Runs a worker. Returns a function that waits for its next connection, and greets it. */
async function workerOf(t, handler, options = {}) {
  const calls = new EventEmitter();
  const arrivals = on(calls, "call", limited());
  let [latest, running, isOver] = [];
  // A worker that is refused ends, whatever it has in hand.
  const refuse = (call) => call?.emit("error", { code: status.PERMISSION_DENIED });
  t.after(() => {
    isOver = true;
    refuse(latest);
    return running;
  });
  const Work = (call) => {
    latest = call;
    if (isOver) refuse(call);
    else calls.emit("call", call, on(call, "data", limited()));
  };
  const worker = new Worker(await scripted(t, { Work }), { log() {}, ...options }).task("q", handler);
  running = assert.rejects(worker.run({ handleSignals: false }), { code: "refused" });
  return async () => {
    const [call, messages] = (await arrivals.next()).value;
    const node = { call, heartbeats: 0 };
    node.receive = async () => {
      for (const pieces = []; ; ) {
        const [message] = (await messages.next()).value;
        if (message.heartbeat) node.heartbeats++;
        else if (!message.piece) return message;
        else if (pieces.push(message.piece.data) * MIB >= message.piece.total) {
          assert(pieces.every((data) => data.length <= MIB));
          return WORK.requestDeserialize(Buffer.concat(pieces));
        }
      }
    };
    node.outcome = async () => {
      const { outcome } = await node.receive();
      call.write({ recorded: outcome.task });
      return outcome;
    };
    node.hello = (await node.receive()).hello;
    call.write({ welcome: { lease_ms: 100, large_values: true } });
    return node;
  };
}

test("long messages travel in pieces, and begin again with a new connection", async (t) => {
  const connected = await workerOf(t, (task) => [task.input, task.resources]);
  const input = "é".repeat(MIB);
  const resources = { memory_bytes: 2 ** 33, millicpus: 500 };
  const encoded = WORK.responseSerialize({ task: { id: "1", queue: "q", input_json: `"${input}"`, resources } });
  const piece = (at) => ({ piece: { data: encoded.subarray(at * MIB, (at + 1) * MIB), total: encoded.length } });
  const first = await connected();
  assert(first.hello.large_values);
  for (const message of [piece(0), { leave: {} }]) first.call.write(message);
  const second = await connected();
  for (const message of [piece(0), { recorded: "0" }, piece(1), piece(2)]) second.call.write(message);
  assert((await second.receive()).outcome);
  lose(second.call);
  const { output_json } = await (await connected()).outcome();
  assert.deepEqual(JSON.parse(output_json), [input, { memoryBytes: 2 ** 33, cpus: 0.5 }]);
});

test("a fetch is repeated after a lost connection, and what is saved is kept", async (t) => {
  const connected = await workerOf(t, async (task) => {
    const results = [];
    for (const name of "abc") results.push(await task.run(name, () => "new"));
    await task.sleep(1);
    return results;
  });
  const assign = (node, id, result, journal) =>
    node.call.write({ task: { id, queue: "q", saved: [result], journal: { key: "k", ...journal } } });
  const first = await connected();
  assign(first, "1", { name: "b", output_json: "2" }, { mark: "b", earlier: 1, earlier_mark: "a" });
  const { fetch } = await first.receive();
  lose(first.call);
  const node = await connected();
  assert.deepEqual([node.hello.in_hand, (await node.receive()).fetch], [["1"], fetch]);
  node.call.write({ fetched: { task: "1", results: [{ name: "a", output_json: "1" }], journal: {} } });
  assert.equal((await node.receive()).save.after, 2);
  node.call.write({ saved: { task: "1", journal: { key: "k", mark: "c" } } });
  const woken = [
    { name: (await node.outcome()).waits.waits[0].name, elapsed: true },
    { mark: "d", earlier: 3, earlier_mark: "c" },
  ];
  assign(node, "2", ...woken);
  assert.equal((await node.outcome()).output_json, '[1,2,"new"]');
  // The results of a completed task are forgotten.
  assign(node, "3", ...woken);
  assert.equal((await node.receive()).fetch.known, 0);
  node.call.write({ fetched: { task: "3", refused: { code: "journal_unavailable", message: "behind" } } });
  assert.deepEqual((await node.outcome()).failure, {
    code: "journal_unavailable",
    message: "behind",
    permanent: false,
  });
});

test("the calls of a revoked task are sent until they are answered", async (t) => {
  // However slow the machine is, the worker must not give up on an answer.
  const now = performance.now();
  t.mock.method(performance, "now", () => now);
  const events = new EventEmitter();
  const [isSaving, hasReported] = [once(events, "saving"), once(events, "reported")];
  const connected = await workerOf(t, (task) => {
    const call = (inputTokens) => task.reportUsage({ model: "m", inputTokens });
    const behind = async () => {
      await isSaving;
      call(2);
      events.emit("reported");
    };
    const heedless = async () => {
      call(4);
      await once(task.canceled, "abort");
      call(8);
    };
    return Promise.all([task.run("sent", () => call(1)), task.run("behind", behind), task.run("heedless", heedless)]);
  });
  const first = await connected();
  first.call.write({ task: { id: "1", queue: "q" } });
  const next = async (node) => (await node.receive()).save;
  const saves = [await next(first)];
  events.emit("saving");
  await hasReported;
  first.call.write({ revoked: "1" });
  saves.push(await next(first), await next(first));
  const calls = ({ results }) => results.flatMap(({ part }) => part?.usage.input_tokens ?? []).sort();
  assert.deepEqual(saves.map(calls), [[1], [2, 4], [8]]);
  assert.equal(saves[2].after, saves[1].after + 2, "each call has a position of its own");
  assert(saves[1].results.every(({ output_json }) => output_json === undefined));

  lose(first.call);
  const second = await connected();
  assert.deepEqual([second.hello.in_hand, await next(second), await next(second), await next(second)], [[], ...saves]);
  for (const _ of saves) second.call.write({ saved: { task: "1", refused: { code: "revoked" } } });
  second.call.write({ leave: {} });
  const third = await connected();
  third.call.write({ task: { id: "2", queue: "q" } });
  assert.equal((await next(third)).task, "2");
});

test("each call of a part is saved once, with its own model and response", async (t) => {
  const connected = await workerOf(t, (task) =>
    task.run("both", () => {
      for (const model of ["a", "b"]) task.reportUsage({ model, responseId: `of-${model}`, inputTokens: 1 });
    }),
  );
  const node = await connected();
  node.call.write({ task: { id: "1", queue: "q" } });
  const { results } = (await node.receive()).save;
  const calls = results.flatMap(({ part }) => (part ? `${part.usage.model} ${part.usage.response_id}` : []));
  assert.deepEqual([calls, results.at(-1).name], [["a of-a", "b of-b"], "both"]);
  node.call.write({ saved: { task: "1" } });
  assert.ok((await node.receive()).outcome);
});

test("only what the cache lacks is fetched", async () => {
  const cache = new Cache(2_000);
  // Each result is a letter, a mark is all letters so far, and a page has two results.
  const fetchedFor = async (history, key = "key") => {
    const page = (earlier, count) => ({
      results: [...history.slice(earlier, count)].map((name) => ({ name })),
      journal: { key, mark: history.slice(0, count), earlier, earlier_mark: history.slice(0, earlier) },
    });
    const { results: saved, journal } = page(history.length - 1, history.length);
    let sent = 0;
    const results = await cache.load({ id: history, saved, journal }, async ({ count, known }) => {
      const fetched = page(Math.max(count - 2, known), count);
      sent += fetched.results.length;
      return fetched;
    });
    assert.equal(results.map(({ name }) => name).join(""), history);
    return sent;
  };
  assert.equal(await fetchedFor("abcd"), 3);
  assert.equal(await fetchedFor("abcd"), 0, "another attempt");
  assert.equal(await fetchedFor("abcdefghij"), 5, "another worker went on");
  assert.equal(await fetchedFor("abcdefghiXYZ"), 11, "a takeover lost a result");
  assert.equal(await fetchedFor("mnopqr", "other"), 5);
  assert.equal(await fetchedFor("abcdefghiXYZ"), 11, "it gave way to the other task");
  assert.equal(await fetchedFor("xy"), 1, "a renewal");
});

test("output precedes the outcome, and what cannot be sent in time is dropped", async (t) => {
  const connected = await workerOf(t, (task) => {
    task.output("\ud800");
    for (let count = 0; count < 1_000; count++) task.output("é".repeat(1_000));
  });
  const node = await connected();
  node.call.write({ task: { id: "1", queue: "q" } });
  let text = "";
  for (let message = await node.receive(); !message.outcome; message = await node.receive()) {
    assert(Buffer.byteLength(message.output.text) <= 256 << 10);
    text += message.output.text;
  }
  node.call.write({ recorded: "1" });
  assert.match(text, /^\ufffdé{130000,}\n\[output dropped\]\n$/);
});

test("heartbeats go on while a large output is written", async (t) => {
  const slow = {
    toJSON() {
      for (const until = performance.now() + 5; performance.now() < until; );
      return "x".repeat(50_000);
    },
  };
  const node = await (await workerOf(t, () => Array(100).fill(slow)))();
  node.call.write({ task: { id: "1", queue: "q" } });
  assert.equal(JSON.parse((await node.outcome()).output_json).length, 100);
  assert(node.heartbeats >= 3, `${node.heartbeats} heartbeats`);
});

test("large values are written and read like small ones", async () => {
  const rows = Array.from({ length: 20_000 }, (_, index) => ({ index, id: 2n ** 62n, text: '\\"1234567890123456789' }));
  assert.deepEqual(await parseInSlices(await stringify(rows, "it")), rows);
  const text = ` { "a\\\\" : [1,-2.5e+3 , [ ] , { } , "],\\"{" , 12345678901234567890 ] ,"__proto__":{"b":[[null]]}} `;
  for (let length = 1; length <= text.length; length++)
    assert.deepEqual(await parseInSlices(text, length), parse(text));
  await assert.rejects(parseInSlices('{"a":[1,"b', 3), SyntaxError);
  await assert.rejects(stringify([...rows, { a: Number.NaN }], "it"), /\$\[20000\]\.a is NaN/);
});

test("a value is read in the place of its URL, from its beginning after a lost node", async (t) => {
  let reads = 0;
  const client = await clientOf(t, {
    GetSession: json({ id: "s", status: "completed", input: null, input_url: "in", output: null, output_url: "out" }),
    ListInbox: json({ approvals: [{ session: "s", value_url: "shown" }] }),
    StreamEvents: (call) => call.write({ data_json: '{"name":"go","payload":null,"value_url":"sent"}' }),
    ReadValue(call) {
      const text = Buffer.from(`"é ${call.request.url}"`);
      call.write({ data: text.subarray(0, 2) });
      if (reads++ === 0) return lose(call);
      call.write({ data: text.subarray(2) });
      call.end();
    },
  });
  assert.deepEqual((await client.wait("s")).details, { id: "s", status: "completed", input: "é in", output: "é out" });
  assert.deepEqual((await client.inbox()).approvals, [{ session: "s", value: "é shown" }]);
  assert.deepEqual((await client.events("s").next()).value.data, { name: "go", payload: "é sent" });
  assert.equal((await client.get("s", { largeValues: false })).output, null);
  await assert.rejects(client.signal("s", "go", "x".repeat(64 * MIB)), { code: "too_large" });
});

test("a budget is checked before it is sent", async (t) => {
  const client = await clientOf(t, { StartSession: (_, answer) => answer(null, { id: "s" }) });
  await assert.rejects(client.start("w", 1, { budget: { cost: 1 } }), /cost: expected one of/);
  await assert.rejects(client.start("w", 1, { budget: { tokens: -1 } }), RangeError);
  assert.equal(await client.start("w", 1, { budget: { tokens: 1 } }), "s");
});

test("a stream resumes behind its last item, and resets take text back", async (t) => {
  const delta = (step, text, kind = "text") => ({ type: "delta", step, dispatch: 1, kind, offset: 0, text });
  const items = [
    delta("gone", "lost"),
    { type: "reset", reason: "takeover" },
    delta("a", "one"),
    { type: "committed", step: "a", dispatch: 1, seq: 2, turn: 0 },
    delta("a", "wrong"),
    { type: "reset", step: "a", reason: "restarted" },
    { type: "later" },
    delta("a", "unknown", "later"),
    delta("a", "hm", "reasoning"),
    delta("a", " 2"),
    { type: "reset", step: "a", kind: "text", reason: "revised" },
    delta("a", " t"),
    delta("a", "wo\x1b"),
    { type: "paused", seq: 3, reason: "key_cost" },
    { type: "resumed", seq: 4 },
    { type: "ended", status: "completed" },
  ].map((item, index) => ({ id: String(index + 1), ...item }));
  const StreamSession = (call) => {
    const from = Number(call.request.after);
    for (const item of items.slice(from, from + 5)) call.write(item);
    if (from === 0) lose(call);
    else call.end();
  };
  const GetSession = json({ status: "completed" });
  const client = await clientOf(t, { GetSession, StreamSession });
  const [seen, texts] = [[], new StreamText()];
  for await (const item of client.stream("s", limited())) {
    seen.push(item);
    texts.add(item);
    if (item.reason === "restarted") assert.equal(texts.get("a"), "one");
  }
  assert.deepEqual(seen, items.toSpliced(6, 2));
  assert.deepEqual([texts.steps, texts.get("a"), texts.get("a", "reasoning")], [["a"], " two\x1b", "hm"]);
  assert((await client.stream("s", { after: seen.at(-1).id, ...limited() }).next()).done);
  let printed = "";
  await client.printStream("s", { to: { write: (text) => (printed += text) } });
  const discarded = (step, reason) => `${step} | [${reason}: the text above is discarded]`;
  assert.deepEqual(printed.split("\n"), [
    ...["gone | lost", discarded("gone", "takeover"), "a | one", "a | wrong", discarded("a", "restarted")],
    ...["a (reasoning) | hm", "a |  2", discarded("a", "revised"), "a |  two\\u{1b}", ""],
  ]);
});

test("a file has the media type of its content or name, and only valid ones are read", async () => {
  const typeOf = (text, name) => new File(Buffer.from(text, "latin1"), { name }).mediaType;
  assert.deepEqual(
    [typeOf("%PDF-1.7", "a.md"), typeOf("a", "a.CSV"), typeOf("a"), typeOf("\xff")],
    ["application/pdf", "text/csv", "text/plain", "application/octet-stream"],
  );
  assert.deepEqual([typeOf("\xff", "a.HEIC"), typeOf("\xff", "a.txt")], ["image/heic", "text/plain"]);
  assert.equal(
    await stringify(new File(Uint8Array.of(0, 97).subarray(1)), "it"),
    '{"media_type":"text/plain","base64":"YQ=="}',
  );
  for (const base64 of [undefined, "Y Q=", "YQ==YQ=="]) {
    assert.throws(() => File.fromJSON({ media_type: "text/plain", base64 }), TypeError);
  }
  assert.throws(() => new File("report.pdf"), /fromPath/);
  assert.throws(() => new File(Buffer.alloc(49 * MIB)), RangeError);
});

/** Answers the questions of a trial in their order. Returns those, and its outcome. */
async function tryOut(t, handler, answers, input = null) {
  const [node, asked] = [await (await workerOf(t, handler, { trials: true }))(), []];
  assert(node.hello.trials);
  node.call.write({ task: { id: "1", queue: "q", input_json: JSON.stringify(input), trial: true } });
  for (;;) {
    const { save, outcome } = await node.receive();
    if (outcome) return [asked, outcome];
    if (save) node.call.write({ saved: { task: "1", ...(save.recorded && answers[asked.push(save.recorded) - 1]) } });
  }
}

test("a worker takes no trials by default", async (t) => {
  const node = await (await workerOf(t, () => null))();
  assert(!node.hello.trials);
});

test("a trial runs only models and what the node allows", async (t) => {
  const { parts } = JSON.parse(readFileSync(new URL("../../conformance.json", import.meta.url))).trial;
  const [made, questions] = [[], parts.filter(({ asks }) => asks)];
  const handler = async (task) => {
    const outputs = [];
    for (const { name, kind, input } of parts) {
      outputs.push(await task.run(name, () => made.push(name) && "real", { kind, input }).catch(({ code }) => code));
    }
    await task.score("trial", task.isTrial);
    assert.throws(() => task.score("cost", Number.NaN), TypeError);
    return outputs;
  };
  const [asked, outcome] = await tryOut(
    t,
    handler,
    questions.map(({ answer }) => answer),
  );
  assert.deepEqual(
    JSON.parse(outcome.output_json),
    parts.map(({ gets }) => gets),
  );
  assert.deepEqual(made, ["think", "search"]);
  assert.partialDeepStrictEqual(
    asked,
    questions.map(({ asks }) => asks),
  );
});

test("an agent in a trial calls its model, and its tools get what is recorded", async (t) => {
  const inputSchema = jsonSchema({ type: "object" });
  const refund = tool({ inputSchema, needsApproval: () => false, execute: () => assert.fail("the tool has run") });
  const model = scriptedModel([[["refund", { order: 7 }]], [["refund", { order: 8 }]], told]);
  const handler = async () => {
    const { steps, text } = await generateText(
      durable({ model, prompt: "Help.", tools: { refund }, stopWhen: stepCountIs(3) }),
    );
    return [steps[0].toolResults[0].output, text];
  };
  const [asked, outcome] = await tryOut(t, handler, [{ recorded: { output_json: '"paid"' } }, {}]);
  const [first, text] = JSON.parse(outcome.output_json);
  assert.equal(first, "paid");
  assert.match(text, /was not run/);
  assert.deepEqual(
    asked.map(({ tool, input_json }) => tool + input_json),
    ['refund{"order":7}', 'refund{"order":8}'],
  );
});

for (const [runs, expected] of [
  [false, "not_recorded"],
  [true, undefined],
]) {
  test(`a trial ${runs ? "offers" : "refuses"} a tool of the vendor`, async (t) => {
    const [calls, inputSchema] = [[], jsonSchema({ type: "object" })];
    const search = { type: "provider", id: "vendor.search", args: {}, isProviderExecuted: true, inputSchema };
    const model = scriptedModel(["Found."], (step) => calls.push(step));
    const handler = async () => (await generateText(durable({ model, prompt: "Look.", tools: { search } }))).text;
    const [asked, outcome] = await tryOut(t, handler, [{ runs }]);
    assert.deepEqual([asked[0].given_name, outcome.failure?.code, calls.length], ["search", expected, Number(runs)]);
  });
}

test("the tools of a worker refuse a trial", async (t) => {
  const [, outcome] = await tryOut(t, (task) => new Tools().serve(task), [], { tool: "refund" });
  assert.equal(outcome.failure.code, "not_recorded");
});
