// The official clients for TypeScript: `clients.ts URL TOKEN`. The calls that the vendor holds and the forms outlast a
// node, which the test kills after the line `waiting`. It then closes the standard input.
import assert from "node:assert/strict";
import { once } from "node:events";
import { Client, StreamableHTTPClientTransport } from "@modelcontextprotocol/client";
import OpenAI from "openai";

const [url, token] = process.argv.slice(2);
const openai = new OpenAI({ baseURL: `${url}/v1`, apiKey: token });
const say = (content: string) => ({ model: "default", messages: [{ role: "user" as const, content }] });

async function chat(): Promise<void> {
  assert.ok((await openai.models.list()).data.some((model) => model.id === "workflow:desk"));
  const streamed = await openai.chat.completions.stream(say("a\u0085b")).finalChatCompletion();
  assert.deepEqual([streamed.choices[0].message.content, streamed.usage?.total_tokens], ["echo: a\u0085b", 18]);
  const weather = {
    name: "weather",
    description: "The weather in a city.",
    parameters: { type: "object", properties: { city: { type: "string" } } },
    parse: JSON.parse,
    function: ({ city }: { city: string }) => `rain in ${city}`,
  };
  const tools = [{ type: "function" as const, function: weather }];
  const loop = openai.chat.completions.runTools({ ...say("Weather?"), tools, stream: true });
  assert.equal(await loop.finalContent(), "echo: rain in Oslo");
  const vectors = await openai.embeddings.create({ model: "vectors", input: "abc" });
  assert.equal(vectors.data[0].embedding[0], 3);
  const refused = openai.chat.completions.create({ ...say("a"), n: 2, stream: true });
  await assert.rejects(refused, { status: 400, code: "unsupported_parameter", param: "n" });
}

/** Calls a tool that needs an approval, and approves once `shown` has returned. */
async function refund(revision: string, shown: () => Promise<unknown>): Promise<void> {
  const versionNegotiation = revision === "2026-07-28" ? { mode: "auto" as const } : undefined;
  const client = new Client({ name: "test", version: "1" }, { capabilities: { elicitation: {} }, versionNegotiation });
  client.setRequestHandler("elicitation/create", async ({ params }) => {
    assert.match(params.message, /"amount": 80/);
    await shown();
    return { action: "accept", content: { confirm: true } };
  });
  const requestInit = { headers: { authorization: `Bearer ${token}` } };
  await client.connect(new StreamableHTTPClientTransport(new URL(`${url}/mcp`), { requestInit }));
  assert.equal(client.getNegotiatedProtocolVersion(), revision);
  assert.ok((await client.listTools()).tools.some((tool) => tool.name === "refund"));
  const result = await client.callTool({ name: "refund", arguments: { amount: 80 } }, { timeout: 120_000 });
  assert.deepEqual(result.structuredContent, { amount: 80 });
  await client.close();
}

async function everything(): Promise<void> {
  await Promise.all([chat(), refund("2025-11-25", async () => {}), refund("2026-07-28", async () => {})]);
}

await everything();
const held = [0, 1, 2].map(async (number) => {
  const answer = await openai.chat.completions.create(say(`hold typescript ${number}`));
  assert.equal(answer.choices[0].message.content, `echo: hold typescript ${number}`);
});
const approved = refund("2026-07-28", () => {
  console.log("waiting");
  return once(process.stdin.resume(), "end");
});
await Promise.all([...held, approved]);
await everything();
