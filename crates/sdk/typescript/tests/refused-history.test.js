// Conversations whose history the model refuses.

import assert from "node:assert/strict";
import { test } from "node:test";
import { APICallError, generateText, streamText } from "ai";
import { durable } from "orchestra-sdk/ai";
import { scripted } from "./models.js";
import { cluster, serve } from "./support.js";

function answer(prompt) {
  const said = prompt.map(({ content }) => content[0].text);
  if (said.includes("poison")) throw new APICallError({ message: "no", url: "", statusCode: 400 });
  return said.at(-1) === "b" ? "poison" : said.filter((_, index) => index % 2 === 0).join("/");
}

for (const call of [generateText, streamText]) {
  test(`an exchange that the model refuses fails no later turn: ${call.name}`, async (t) => {
    const { urls, client } = await cluster(t, 1);
    const model = scripted([answer, answer, answer, answer]);
    t.after(serve(urls, async (task) => (await call(durable({ model, prompt: task.input, onError() {} }))).text).abort);
    const answers = [];
    for (const text of "abcd") {
      const session = await client.submit({ queue: "payments" }, text, { conversation: "c" });
      answers.push(await session.result());
    }
    assert.deepEqual(answers, ["a", "poison", "a/c", "a/c/d"]);
  });
}
