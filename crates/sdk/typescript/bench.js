// Measures what the adapter for the Vercel AI SDK adds to a call of a model that answers at once, on a node of its own.
// `bench.sh` runs it. Fails if the p50 exceeds the target.

import { generateText } from "ai";
import { Worker } from "orchestra-sdk";
import { durable } from "orchestra-sdk/ai";
import { TestNode } from "orchestra-sdk/testing";
import { scripted } from "./tests/models.js";

const TARGET_MS = 3;
const CALLS_PER_TASK = 20;
const calls = Number(process.argv[2] ?? 1_000);
const options = { model: scripted(["word ".repeat(200)]), prompt: "Hello." };
const times = { plain: [], durable: [] };

async function measure(name, wrap) {
  const began = performance.now();
  await generateText(wrap(options));
  times[name].push(performance.now() - began);
}

const node = await TestNode.start();
try {
  const handler = async () => {
    for (let count = 0; count < CALLS_PER_TASK; count++) await measure("durable", durable);
  };
  node.serve(new Worker(node.url, { log() {} }).task("bench", handler));
  // In alternation, so that both see the same machine. The plain calls run outside of any task.
  while (times.durable.length < calls) {
    await node.client.run({ queue: "bench" });
    for (let count = 0; count < CALLS_PER_TASK; count++) await measure("plain", (given) => given);
  }
} finally {
  await node.stop();
}
const [plain, saved] = Object.values(times).map((all) => all.sort((a, b) => a - b)[all.length >> 1]);
const ms = (time) => `${time.toFixed(2)} ms`;
console.log(
  `Vercel AI SDK: adds ${ms(saved - plain)} at p50 (${ms(plain)} without, ${ms(saved)} with; target ${TARGET_MS} ms)`,
);
process.exitCode = saved - plain > TARGET_MS ? 1 : 0;
