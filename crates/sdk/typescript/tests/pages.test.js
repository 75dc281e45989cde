// Tokens for pages, and documents.

import assert from "node:assert/strict";
import { test } from "node:test";
import { testNode } from "./support.js";

const node = await testNode();
const { client } = node;

function fromPage(token, path, body) {
  const headers = {
    authorization: `Bearer ${token}`,
    origin: "https://shop.example",
    "content-type": "application/json",
  };
  return fetch(node.httpUrl + path, { method: body ? "POST" : "GET", headers, body: JSON.stringify(body) });
}

test("a page sends a message, and may do with its turn what its tokens say", async () => {
  const options = { queue: "nobody", input: { customer: "ann" }, labels: { shop: "a" }, budget: { costUsd: 1 } };
  const chat = await client.conversationToken("ann+1", options);
  const { id } = await (await fromPage(chat, "/v1/conversations/ann%2B1/messages", { input: { text: "Hi" } })).json();
  assert.equal((await fromPage(chat, `/v1/sessions/${id}`)).status, 403);

  const reader = await client.sessionToken(id, { rights: ["read"], ttl: "1h30m" });
  const { input, labels } = await (await fromPage(reader, `/v1/sessions/${id}`)).json();
  assert.deepEqual([input, labels], [{ text: "Hi", customer: "ann" }, { shop: "a" }]);
  await assert.rejects(client.sessionToken(id, { ttl: "2d" }), /up to 24h/);
});

test("a document replaces its earlier pieces", async () => {
  const long = "Parcels take four days.\n\n".repeat(20);
  const { pieces } = await client.memory.importDocument("documents", "faq.md", long, { pieceChars: 100 });
  assert.ok(pieces > 1);
  const second = await client.memory.importDocument("documents", "faq.md", "Returns are free.");
  assert.deepEqual(second, { pieces: 1, written: 1, removed: pieces - 1 });
});
