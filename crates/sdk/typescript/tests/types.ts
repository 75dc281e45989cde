// Compiled and never run: the types that users see.

import { generateText, ToolLoopAgent, tool } from "ai";
import { Client, type Task, Worker } from "orchestra-sdk";
import { durable } from "orchestra-sdk/ai";
import { z } from "zod";

const client = new Client("http://127.0.0.1:7101");
const tools = { add: tool({ inputSchema: z.object({ n: z.number() }), execute: ({ n }) => n + 1 }) };
const agent = durable(new ToolLoopAgent({ model: "vendor/model", tools }));

export async function handler(task: Task<{ city: string }>): Promise<void> {
  (await task.run("when", () => ({ at: new Date(), city: task.input.city }))) satisfies { at: string; city: string };
  const first = await task.waitAny({ paid: task.signal<number>("paid"), late: task.sleep("1h30m") });
  if (first.name === "paid") first.value satisfies number;
  const decided = await task.ask("Pay?", { amount: 5 });
  if (decided.approved) decided.value.amount satisfies number;
  // @ts-expect-error: nobody may have decided
  (await task.ask("Pay?", 5, { timeout: "1d" })).approved;
  // @ts-expect-error: no such unit
  await task.sleep("5 minutes");
  (await agent.generate({ prompt: "?" })).staticToolResults[0]?.output satisfies number | undefined;
  const result = await generateText(durable({ model: "vendor/model", tools, prompt: "?" }));
  result.staticToolResults[0]?.output satisfies number | undefined;
}

new Worker("http://127.0.0.1:7101")
  .task("trips", handler)
  .tool("shop", { name: "price", description: "", arguments: z.object({ n: z.number() }) }, ({ n }) => {
    // @ts-expect-error: it is a number
    n satisfies string;
  });

(await (await client.submit<string>("name")).result()) satisfies string;
(await client.get("id")).details.usage.tokens_in satisfies number;
(await client.schedules.set("a", { cron: "", workflow: "", budget: { costUsd: 1, duration: "1h" } }))
  .nextSlot satisfies string;
// @ts-expect-error: the field is `content`
await client.memory.write("notes", [{ text: "a" }]);
