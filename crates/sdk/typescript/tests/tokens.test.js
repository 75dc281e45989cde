// Tokens that expire, against scripted nodes.

import assert from "node:assert/strict";
import { EventEmitter, on, once } from "node:events";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { promisify } from "node:util";
import { Server, ServerCredentials, status } from "@grpc/grpc-js";
import { Client, Worker } from "orchestra-sdk";
import { method } from "../dist/connection.js";
import { limited } from "./support.js";

const REFUSAL = { code: status.UNAUTHENTICATED, details: "the request has no valid token" };

/** A node that accepts the tokens in `valid`, and records all in `seen`. */
async function scripted(t, ...valid) {
  const node = Object.assign(new EventEmitter(), { valid, seen: [] });
  const admits = (call) => {
    const token = call.metadata.get("authorization")[0].replace("Bearer ", "");
    node.seen.push(token);
    return node.valid.includes(token);
  };
  const unary = (response) => (call, answer) => (admits(call) ? answer(null, response) : answer(REFUSAL));
  const handlers = {
    StartSession: unary({ id: "ses_1" }),
    StartSessions: (call) => call.emit("error", REFUSAL),
    CallHttp: unary({ status: 200, body_json: "1" }),
    StreamSession(call) {
      const number = Number(call.request.after) + 1;
      if (admits(call)) call.write({ id: String(number), type: number === 4 ? "ended" : "delta" });
      call.emit("error", REFUSAL);
    },
    Work: (call) => (admits(call) ? node.emit("call", call, on(call, "data", limited())) : call.emit("error", REFUSAL)),
  };
  const server = new Server();
  server.addService(Object.fromEntries(Object.keys(handlers).map((name) => [name, method(name)])), handlers);
  t.after(() => server.forceShutdown());
  const port = await promisify(server.bindAsync).call(server, "127.0.0.1:0", ServerCredentials.createInsecure());
  return Object.assign(node, { url: `http://127.0.0.1:${port}` });
}

function clientOf(t, node, options) {
  const client = new Client(node.url, options);
  t.after(() => client.close());
  return client;
}

test("requests share one renewal, and a second refusal is final", async (t) => {
  const [node, tokens] = [await scripted(t, "b"), [..."abcde"]];
  const client = clientOf(t, node, { token: async () => tokens.shift() });
  const answers = await Promise.all(Array.from({ length: 8 }, () => client.request("POST", "/v1/tokens")));
  assert.deepEqual([answers, tokens], [Array(8).fill(1), [..."cde"]]);
  node.valid = ["c"];
  assert.equal(await client.start("order"), "ses_1");
  Object.assign(node, { valid: [], seen: [] });
  await assert.rejects(client.request("GET", "/v1/status"), { code: "unauthenticated" });
  await assert.rejects(clientOf(t, node, { token: "fixed" }).request("GET", "/v1/status"), { code: "unauthenticated" });
  assert.deepEqual(node.seen, ["c", "d", "fixed"]);
});

test("a file is read again", async (t) => {
  const directory = mkdtempSync(join(tmpdir(), "orchestra-token-"));
  t.after(() => rmSync(directory, { recursive: true }));
  const [node, tokenFile] = [await scripted(t), join(directory, "token")];
  const client = clientOf(t, node, { tokenFile });
  await assert.rejects(client.request("GET", "/v1/status"), /cannot get a token: ENOENT/);
  for (const token of "ab") {
    writeFileSync(tokenFile, `${token}\n`);
    node.valid = [token];
    assert.equal(await client.request("GET", "/v1/status"), 1);
  }
});

test("a stream outlives several tokens", async (t) => {
  const [node, tokens] = [await scripted(t, ..."abcd"), [..."abcd"]];
  const items = await Array.fromAsync(clientOf(t, node, { token: () => tokens.shift() }).stream("ses_1"));
  assert.deepEqual([items.map(({ id }) => id), node.seen], [[..."1234"], [..."abcd"]]);
});

test("a worker keeps its task, and has the next token ready", async (t) => {
  const first = `e30.${Buffer.from(JSON.stringify({ exp: Date.now() / 1_000 + 2 })).toString("base64url")}.c2ln`;
  const [node, tokens] = [await scripted(t, first, "second", "third"), [null, first, "second", "third", "wrong"]];
  const [arrivals, asked, finish] = [
    on(node, "call", limited()),
    once(node, "second", limited()),
    Promise.withResolvers(),
  ];
  const token = () => {
    node.emit(String(tokens[0]));
    return tokens.shift() ?? Promise.reject(new Error("the issuer is away"));
  };
  const worker = new Worker(node.url, { token, log() {} }).task("q", (task) => {
    task.progress("begun");
    return finish.promise;
  });
  t.after(() => worker.stop({ abort: true }));
  const running = assert.rejects(worker.run({ handleSignals: false }), { code: "refused" });
  const accept = async () => {
    const [call, messages] = (await arrivals.next()).value;
    const receive = async () => (await messages.next()).value[0];
    const { hello } = await receive();
    call.write({ welcome: { lease_ms: 3_600_000 } });
    return { call, hello, receive };
  };
  let link = await accept();
  link.call.write({ task: { id: "1", queue: "q" } });
  assert.equal((await link.receive()).progress.text, "begun");
  await asked;
  for (let count = 0; count < 2; count++) {
    link.call.emit("error", REFUSAL);
    link = await accept();
    assert.deepEqual(link.hello.in_hand, ["1"]);
  }
  finish.resolve("done");
  assert.equal((await link.receive()).outcome.output_json, '"done"');
  link.call.emit("error", REFUSAL);
  await running;
  assert.deepEqual(node.seen, [first, "second", "third", "wrong"]);
});
