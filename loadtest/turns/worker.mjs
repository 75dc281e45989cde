// A worker of `bench.py`: `worker.mjs URL QUEUE`.

import { Worker } from "../../crates/sdk/typescript/dist/index.js";

const [url, queue] = process.argv.slice(2);
const turn = (task) => {
  task.state.messages = (task.state.messages ?? 0) + 1;
  return task.run("answer", () => `${task.input} after ${task.history.length} messages`);
};
await new Worker(url).task(queue, turn).run();
