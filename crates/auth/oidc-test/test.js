// A node accepts the tokens of a real OpenID Connect issuer: by discovery, through a router, while the issuer rotates
// its keys, and while it is away.
// BINARY=path/to/orchestra node test.js

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtemp, rm, writeFile } from "node:fs/promises";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { newKey, startIssuer } from "./issuer.js";

const CLIENTS = 8;
const CALLS_PER_KEY = 100;

const directory = await mkdtemp(join(tmpdir(), "orchestra-oidc-"));
const children = [];
let log = "";

async function until(what, look) {
  const end = Date.now() + 60_000;
  while (!(await look())) {
    assert.ok(Date.now() < end, `timed out waiting for ${what}`);
    await sleep(20);
  }
}

async function freeAddress() {
  const server = createServer().listen(0, "127.0.0.1");
  await once(server, "listening");
  const { port } = server.address();
  await once(server.close(), "close");
  return `127.0.0.1:${port}`;
}

// Starts a node or a router, and returns its URL once it is ready.
async function start(command, address, config) {
  const file = join(directory, `${command}.toml`);
  await writeFile(file, config);
  const child = spawn(process.env.BINARY, [command, "--until-stdin-closes", "--config", file]);
  children.push({ child, closed: once(child, "close") });
  for (const stream of [child.stdout, child.stderr]) {
    stream.on("data", (data) => {
      log += data;
    });
  }
  const url = `http://${address}`;
  await until(`the ${command}`, async () => {
    assert.equal(child.exitCode, null);
    return (await fetch(`${url}/health/ready`).catch(() => ({}))).ok;
  });
  return url;
}

async function ask(url, token) {
  const answer = await fetch(`${url}/v1/status`, { headers: { authorization: `Bearer ${token}` } });
  return { status: answer.status, body: await answer.json() };
}

// Every call has a new token, so that each is verified.
async function rotateUnderLoad(issuer, urls, keys) {
  const statuses = [];
  const client = async (url) => {
    while (statuses.length < 2 * CALLS_PER_KEY) {
      const { status } = await ask(url, await issuer.token());
      if (statuses.push(status) === CALLS_PER_KEY) issuer.rotate(keys);
    }
  };
  await Promise.all(Array.from({ length: CLIENTS }, (_, number) => client(urls[number % urls.length])));
  return statuses;
}

const [first, second, third] = [newKey("RS256", "first"), newKey("EdDSA", "second"), newKey("ES256", "third")];
const issuer = await startIssuer([first]);
try {
  const http = await freeAddress();
  const node = await start(
    "node",
    http,
    `[node]
    found = true
    region = 1
    shards = 1
    disk_free_min_mib = 1
    data_dir = "${directory}/data"
    http = "${http}"
    grpc = "${await freeAddress()}"
    peer = "${await freeAddress()}"
    [auth.jwt.corp]
    issuer = "${issuer.url}"
    audience = "orchestra"
    claims = {tenant = "org", roles = "scope"}
    roles = {sessions = ["developer"]}`,
  );
  const front = await freeAddress();
  const routing = `region = "eu"\nlisten = "${front}"\nregions.eu = {number = 1, urls = ["${node}"]}`;
  const urls = [node, await start("router", front, routing)];

  const early = await issuer.token();
  for (const url of urls) {
    const { body } = await ask(url, early);
    assert.deepEqual([body.tenant, body.subject, body.roles], ["shop", "corp:billing", ["developer"]]);
    assert.equal((await ask(url, await issuer.token("urn:another-service"))).status, 401);
  }
  console.log("ok: discovery, claims and audience");

  // The issuer signs with a key at the moment at which it publishes it.
  const fetches = issuer.fetches();
  const statuses = await rotateUnderLoad(issuer, urls, [second, first, third]);
  assert.deepEqual([...new Set(statuses)], [200]);
  assert.equal(issuer.fetches(), fetches + 1);
  assert.equal((await ask(node, early)).status, 200);
  console.log(`ok: ${statuses.length} calls during a rotation, none failed`);

  issuer.rotate([third, second]);
  const unused = await issuer.token();
  issuer.stop();
  assert.equal((await ask(urls[1], unused)).status, 200);
  console.log("ok: a new token is accepted while its issuer is away");
} catch (error) {
  console.error(log.split("\n").slice(-30).join("\n"));
  throw error;
} finally {
  issuer.stop();
  for (const { child, closed } of children) {
    child.kill("SIGKILL");
    await closed;
  }
  await rm(directory, { recursive: true, force: true });
}
