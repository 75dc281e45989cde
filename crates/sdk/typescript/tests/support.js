// Real nodes of the program that the environment names as BINARY, and workers for them.

import assert from "node:assert/strict";
import { spawn, spawnSync } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, openSync, readFileSync, rmSync } from "node:fs";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { Client, Worker } from "orchestra-sdk";
import { TestNode } from "orchestra-sdk/testing";

// Far longer than anything here takes.
export const LIMIT_MS = 60_000;

const WORKFLOW = `
name: order
steps:
  - {id: charge, timeout: 1m, retry: {max_attempts: 3, delay: 10ms}, task: {queue: payments, input: input}}
  - {id: shipped, wait: {signal: shipped}}
  - {id: thanks, value: "steps.charge.output"}
`;

const givenAddresses = new Set();

/** Never the same twice: the kernel may offer a port again before its node listens on it. */
export async function freeAddress() {
  const server = createServer().listen(0, "127.0.0.1");
  await once(server, "listening");
  const address = `127.0.0.1:${server.address().port}`;
  await new Promise((closed) => server.close(closed));
  if (givenAddresses.has(address)) return freeAddress();
  givenAddresses.add(address);
  return address;
}

/** Starts nodes in processes of their own, which end with the test. */
export async function cluster(t, size) {
  const { BINARY } = process.env;
  const directory = mkdtempSync(join(tmpdir(), "orchestra-"));
  const nodes = [];
  t.after(async () => {
    for (const node of nodes) {
      if (node.kill("SIGKILL")) await once(node, "exit");
    }
    rmSync(directory, { recursive: true });
  });
  const addresses = () => Promise.all(Array.from({ length: size }, freeAddress));
  const [http, grpc, peer] = [await addresses(), await addresses(), await addresses()];
  const log = join(directory, "log");
  for (let number = 0; number < size; number++) {
    const own = ["--http", http[number], "--grpc", grpc[number], "--peer", peer[number]];
    const data = ["--data-dir", `node-${number}`, "--join", peer.join()];
    const output = openSync(log, "a");
    const env = { ...process.env, ORCHESTRA_SIMULATED: "true" };
    nodes.push(spawn(BINARY, ["node", ...data, ...own], { cwd: directory, env, stdio: ["ignore", output, output] }));
  }
  const until = Date.now() + LIMIT_MS;
  const init = ["cluster", "init", "--url", `http://${http[0]}`];
  while (spawnSync(BINARY, init).status !== 0 || !(await isReady(http))) {
    assert(Date.now() < until, `no cluster:\n${readFileSync(log)}`);
    await sleep(100);
  }
  const urls = grpc.map((address) => `http://${address}`);
  const client = new Client(urls);
  t.after(() => client.close());
  await client.applyWorkflow(WORKFLOW);
  return { nodes, urls, client, http: `http://${http[0]}` };
}

async function isReady(http) {
  const ready = await Promise.all(http.map((address) => fetch(`http://${address}/health/ready`).catch(() => null)));
  return ready.every((response) => response?.ok);
}

/** Runs a worker for the queue `payments`. Once its nodes are gone, only `abort` ends it for certain. */
export function serve(urls, handler, options = {}) {
  const worker = new Worker(urls, { log: () => {}, ...options }).task("payments", handler);
  const running = worker.run({ handleSignals: false });
  const end = async (how) => {
    worker.stop(how);
    await running;
  };
  return { worker, stop: () => end(), abort: () => end({ abort: true }) };
}

export const limited = () => ({ signal: AbortSignal.timeout(LIMIT_MS) });

/** A node for all tests of a file. */
export async function testNode(options) {
  const node = await TestNode.start({ binary: process.env.BINARY, ...options });
  after(() => node.stop());
  return node;
}

/** Waits until a function returns something, and returns that. */
export async function until(look) {
  for (const end = Date.now() + LIMIT_MS; Date.now() < end; await sleep(20)) {
    const found = await look();
    if (found) return found;
  }
  assert.fail(`never true: ${look}`);
}

/** Waits until the inbox has so many questions of a session. */
export function questionsOf(client, { id }, count) {
  return until(async () => {
    const open = (await client.inbox()).approvals.filter(({ session }) => session === id);
    return open.length === count && open;
  });
}

/** The parts that a session has saved so far. */
export async function partsOf({ client }, { id }) {
  const { events } = await client.request("GET", `/v1/sessions/${id}/events?limit=500`);
  return events.filter(({ type }) => type === "result_saved").map(({ data }) => data);
}

export function deferred() {
  const made = {};
  made.promise = new Promise((resolve) => {
    made.resolve = resolve;
  });
  return made;
}
