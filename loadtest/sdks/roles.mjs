// The handler and the clients in JavaScript, with the arguments and the output of roles.py.

import { randomBytes } from "node:crypto";
import { Agent, request } from "node:http";
import { createServer } from "node:http2";

const [system, role, url, phases] = process.argv.slice(2);

/** Both SDKs have a `run` that takes a name and a function. */
async function parts(context, input) {
  let value = input;
  for (const name of ["a", "b", "c"]) {
    const given = value;
    value = await context.run(name, async () => given);
  }
  return value;
}

/** Each client starts a session when its last one has ended. The time counts until all have. */
async function phase(call, [clients, payloadBytes, seconds]) {
  const now = () => performance.now() / 1000;
  const [latencies, began] = [[], now()];
  const client = async () => {
    while (now() < began + seconds) {
      const [value, sent] = [randomBytes(payloadBytes / 2).toString("hex"), now()];
      if ((await call(value)) !== value) throw new Error("a session has returned another output");
      latencies.push(now() - sent);
    }
  };
  await Promise.all(Array.from({ length: clients }, client));
  return { latencies, seconds: now() - began };
}

async function load(call) {
  const results = [];
  for (const numbers of JSON.parse(phases)) results.push(await phase(call, numbers));
  console.log(JSON.stringify(results));
}

const roles = {
  async "orchestra serve"() {
    const { Worker } = await import("orchestra-sdk");
    const worker = new Worker(url, { capacity: 10_000 });
    worker.task("bench", (task) => parts(task, task.input));
    await worker.run();
  },

  async "restate serve"() {
    const { createEndpointHandler, service } = await import("@restatedev/restate-sdk");
    const handler = createEndpointHandler({ services: [service({ name: "Bench", handlers: { parts } })] });
    createServer(handler).listen(new URL(url).port, "127.0.0.1");
  },

  async "orchestra load"() {
    const { Client } = await import("orchestra-sdk");
    const client = new Client(url);
    await load((value) => client.run({ queue: "bench" }, value));
    client.close();
  },

  async "restate load"() {
    const agent = new Agent({ keepAlive: true, maxFreeSockets: Infinity });
    const options = { agent, method: "POST", headers: { "content-type": "application/json" } };
    const post = (body) =>
      new Promise((resolve, reject) => {
        const read = (response) => {
          const chunks = [];
          response.on("data", (chunk) => chunks.push(chunk)).on("end", () => resolve(Buffer.concat(chunks)));
        };
        request(`${url}/Bench/parts`, options, read).on("error", reject).end(body);
      });
    await load(async (value) => JSON.parse(await post(JSON.stringify(value))));
    agent.destroy();
  },
};

await roles[`${system} ${role}`]();
