// The TypeScript SDK. `sdk.mjs work GRPC-URL` runs the handlers of worker.py. `sdk.mjs call GRPC-URL` reads a method of
// `Interface` and its arguments from each line of its input, and prints a line with the result.

import { createInterface } from "node:readline";
import { Client, Worker } from "../../crates/sdk/typescript/dist/index.js";

const [role, url] = process.argv.slice(2);

async function handle(task) {
  const numbers = Array.from({ length: task.input.count }, (_, number) => number);
  if (task.input.prompt === "children") {
    await Promise.all(numbers.map((count) => task.call("plain", { count })));
    return numbers.length;
  }
  for (const number of numbers) {
    await task.run(`part-${number}`, async () => "text ".repeat(200));
    if (task.input.prompt === "sleeps") await task.sleep(1);
  }
  return numbers.length;
}

if (role === "work") {
  const worker = new Worker(url, { capacity: 32 });
  worker.task("typescript", handle);
  await worker.run();
} else {
  const client = new Client(url);
  const lists = {
    sessions: () => client.sessions(),
    workflows: () => client.workflows(),
    schedules: () => client.schedules.list(),
  };
  const methods = {
    run: async (workflow, input) => void (await client.run(workflow, input)),
    follow: async (workflow, input) => void (await Array.fromAsync(client.stream(await client.start(workflow, input)))),
    count: async (kind) => (await Array.fromAsync(await lists[kind]())).length,
    search: async (namespace, text) => void (await client.memory.search(namespace, text)),
  };
  for await (const line of createInterface({ input: process.stdin })) {
    const [method, ...given] = JSON.parse(line);
    const reply = await methods[method](...given).then(
      (result) => ({ result }),
      (error) => ({ error: String(error) }),
    );
    console.log(JSON.stringify(reply));
  }
  client.close();
}
