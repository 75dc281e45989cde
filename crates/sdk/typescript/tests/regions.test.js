// Tests of the client at routers: scripted ones, and real ones of the program that the environment names as BINARY.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, openSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";
import { Metadata, Server, ServerCredentials, status } from "@grpc/grpc-js";
import { Client } from "orchestra-sdk";
import { method } from "../dist/connection.js";
import { NearestKey } from "../dist/nearest.js";
import { freeAddress, LIMIT_MS, limited } from "./support.js";

// How a script answers a start: the code of an error, or "ok", the region that it names as the nearest, and a suffix.
const OK = ["ok", ""];
const UNKNOWN = ["unavailable", ""];
const refused = (nearest) => ["wrong_region", nearest];

/** A client of a server that gives prepared answers, and records the requests. `before` are URLs to try first. */
async function scripted(t, { starts = [], streams = [], before = [] }) {
  const [keys, resumed] = [[], []];
  const handlers = {
    StartSession(call, answer) {
      keys.push(call.request.idempotency_key);
      const [code, nearest, key_suffix] = starts.shift();
      const metadata = new Metadata();
      if (nearest) metadata.set("orchestra-nearest", nearest);
      if (code === "ok") {
        call.sendMetadata(metadata);
        return answer(null, { id: "ses_1", key_suffix });
      }
      metadata.set("orchestra-code", code);
      answer({ code: status.UNAVAILABLE, details: code, metadata });
    },
    // As a router does, this makes the client repeat each start as a call of its own.
    StartSessions(call) {
      call.on("data", ({ tag }) => call.write({ tag, error: { code: "wrong_region" } })).on("end", () => call.end());
    },
    GetSession(_, answer) {
      const session = streams.length ? { status: "running", events: 1 } : { status: "completed", events: 2 };
      answer(null, { json: JSON.stringify(session) });
    },
    StreamEvents(call) {
      resumed.push([call.request.from_seq, call.metadata.get("orchestra-after-hash")[0] ?? ""]);
      for (const event of streams.shift()) call.write(event);
      if (streams.length) call.emit("error", { code: status.UNAVAILABLE, details: "the node was replaced" });
      else call.end();
    },
  };
  const server = new Server();
  const methods = Object.keys(handlers).map((name) => [name, method(name)]);
  server.addService(Object.fromEntries(methods), handlers);
  const port = await promisify(server.bindAsync).call(server, "127.0.0.1:0", ServerCredentials.createInsecure());
  const client = new Client([...before, `http://127.0.0.1:${port}`]);
  t.after(() => {
    client.close();
    server.forceShutdown();
  });
  return { client, keys, resumed };
}

const regionsIn = (keys) => keys.map((key) => key.split("/")[1]);
const startsIn = (keys) => new Set(keys.map((key) => key.split("/")[2])).size;

test("a key moves only while no attempt can have started a session", async (t) => {
  // The answers before the success, the regions in the keys, and the number of pauses.
  for (const [failures, regions, pauses] of [
    [[], [""], 0],
    [[refused("eu"), refused("us")], ["", "eu", "us"], 0],
    [[UNKNOWN, refused("eu")], ["", "", "eu"], 1],
    [[refused("eu"), UNKNOWN, refused("us")], ["", "eu", "eu", "eu"], 2],
    [[refused("eu"), refused("eu"), refused(""), refused("us")], ["", "eu", "eu", "eu", "us"], 2],
    [[refused("eu"), refused("us"), refused("eu")], ["", "eu", "us", "eu"], 1],
  ]) {
    const { client, keys } = await scripted(t, { starts: [...failures, OK] });
    assert.equal(await client.start("order"), "ses_1");
    assert.deepEqual([regionsIn(keys), startsIn(keys)], [regions, 1]);
    const key = new NearestKey("");
    assert.equal(failures.filter((failure) => !key.redirect(...failure)).length, pauses);
  }
});

test("later starts name the region that was last the nearest", async (t) => {
  const starts = [refused("eu"), ["ok", "us"], UNKNOWN, refused("ap"), OK, OK];
  const { client, keys } = await scripted(t, { starts, before: [`http://${await freeAddress()}`] });
  for (let count = 0; count < 3; count++) await client.start("order");
  assert.deepEqual([regionsIn(keys), startsIn(keys)], [["", "eu", "us", "us", "us", "ap"], 3]);
});

test("a key moves after an attempt that was never sent", async (t) => {
  const starts = [refused("eu"), refused("eu"), refused("us"), OK];
  const { client, keys } = await scripted(t, { starts, before: [`http://${await freeAddress()}`] });
  await client.start("order");
  assert.deepEqual(regionsIn(keys), ["", "eu", "eu", "us"]);
});

test("keys that are made up end with the latest suffix, and keep it when they are repeated", async (t) => {
  const starts = [["ok", "", "~a"], refused("eu"), ["ok", "", "~b"], OK, OK];
  const { client, keys } = await scripted(t, { starts });
  for (const key of [undefined, undefined, "order-1", undefined]) await client.start("order", null, { key });
  const suffixes = keys.map((key) => key.split("~")[1] ?? "");
  assert.deepEqual([suffixes, keys[3]], [["", "a", "a", "", ""], "order-1"]);
});

test("a key of the user never changes", async (t) => {
  const { client, keys } = await scripted(t, { starts: [refused("eu"), OK] });
  await client.start("order", null, { key: "order-1" });
  assert.deepEqual(keys, ["order-1", "order-1"]);
});

test("events begin again after a reset", async (t) => {
  const event = (seq, type, hash) => ({ seq, type, hash, data_json: "{}" });
  const [first, lost] = [event(0, "session_started", "a"), event(1, "step_started", "b")];
  const rest = [[{ type: "reset" }], [first, event(1, "session_completed", "c")]];
  const following = await scripted(t, { streams: [[first, lost], ...rest] });
  const seen = [];
  for await (const { seq, type } of following.client.events("ses_1", limited())) seen.push(`${seq} ${type}`);
  assert.deepEqual(seen.slice(1), ["1 step_started", "-1 reset", "0 session_started", "1 session_completed"]);
  assert.deepEqual(following.resumed.flat(), [0, "", 2, "b", 0, ""]);

  const waiting = await scripted(t, { streams: [[lost], ...rest] });
  assert.equal((await waiting.client.wait("ses_1", limited())).status, "completed");
  assert.deepEqual(waiting.resumed.flat(), [1, "", 2, "b", 0, ""]);
});

test("a start without a key stays in the region of its router", async (t) => {
  const directory = mkdtempSync(join(tmpdir(), "orchestra-"));
  const log = join(directory, "log");
  const children = [];
  t.after(async () => {
    for (const child of children) {
      if (child.kill("SIGKILL")) await once(child, "exit");
    }
    rmSync(directory, { recursive: true });
  });
  const serve = (name, config, ...command) => {
    writeFileSync(join(directory, `${name}.toml`), config);
    const output = openSync(log, "a");
    const options = { cwd: directory, stdio: ["ignore", output, output] };
    children.push(spawn(process.env.BINARY, [...command, "--config", `${name}.toml`], options));
  };
  const numbers = Object.entries({ eu: 1, us: 2 });
  let regions = "";
  for (const [name, number] of numbers) {
    const [http, grpc, peer] = await Promise.all([freeAddress(), freeAddress(), freeAddress()]);
    const addresses = `http = "${http}"\ngrpc = "${grpc}"\npeer = "${peer}"\n`;
    serve(name, `[node]\ndata_dir = "${name}"\nshards = 1\nregion = ${number}\n${addresses}`, "node", "--found");
    regions += `[regions.${name}]\nnumber = ${number}\nurls = ["http://${http}"]\n`;
  }
  const until = Date.now() + LIMIT_MS;
  for (const [name, number] of numbers) {
    const router = await freeAddress();
    serve(`router-${name}`, `region = "${name}"\nlisten = "${router}"\n${regions}`, "router");
    const findsAll = async () => {
      const response = await fetch(`http://${router}/v1/regions`).catch(() => null);
      // A node that has just started may answer so late that the other region seems 10 ms nearer.
      const isMeasured = (region) => region.acting && region.round_trip_ms < 8;
      return response?.ok && (await response.json()).regions.every(isMeasured);
    };
    while (!(await findsAll())) {
      assert(Date.now() < until, `no regions:\n${readFileSync(log)}`);
      await sleep(100);
    }
    const client = new Client(`http://${router}`);
    t.after(() => client.close());
    // An id begins with the number of its region.
    for (let count = 0; count < 8; count++)
      assert.equal((await client.startTask("payments")).slice(0, 6), `ses_0${number}`);
  }
});
