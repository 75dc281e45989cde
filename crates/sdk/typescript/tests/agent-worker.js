// A worker with an agent of the AI SDK, for `ai.test.js` to kill. It tells its parent of every call of a model or tool.

import { once } from "node:events";
import { ToolLoopAgent, tool } from "ai";
import { Worker } from "orchestra-sdk";
import { durable } from "orchestra-sdk/ai";
import { z } from "zod";
import { scripted } from "./models.js";

const [url, holds] = process.argv.slice(2);
const called = (name) => new Promise((sent) => process.send(name, sent));
const counted = (name, result) =>
  tool({
    inputSchema: z.object({ city: z.string() }),
    async execute(input) {
      await called(`${name} ${input.city}`);
      if (name === holds) await once(process, "never");
      return result(input);
    },
  });

const guide = durable(
  new ToolLoopAgent({
    id: "guide",
    model: scripted([[["sights", { city: "Oslo" }]], [["tickets", { city: "Oslo" }]], "the fort"], (step) =>
      called(`guide ${step}`),
    ),
    tools: { sights: counted("sights", () => "fort"), tickets: counted("tickets", () => 2) },
  }),
);
const calls = [
  ["weather", { city: "Oslo" }],
  ["weather", { city: "Bergen" }],
  ["guide", { city: "Oslo" }],
];
const planner = durable(
  new ToolLoopAgent({
    model: scripted([calls, "Go to Oslo."], (step) => called(`planner ${step}`)),
    tools: {
      weather: counted("weather", ({ city }) => ({ city, at: new Date(0) })),
      guide: tool({
        inputSchema: z.object({ city: z.string() }),
        execute: async ({ city }) => (await guide.generate({ prompt: city })).text,
      }),
    },
  }),
);

await new Worker(url, { log() {} })
  .task("trips", async (task) => {
    const result = await planner[task.input]({ prompt: "Where to?" });
    const [oslo, , guided] = (await result.steps)[0].toolResults.toSorted((a, b) =>
      a.toolCallId.localeCompare(b.toolCallId),
    );
    return [await result.text, oslo.output.at.getTime(), guided.output];
  })
  .run();
