// The items that parts save, and the pieces of their answers. No node is needed.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { ToolLoopAgent, tool } from "ai";
import { z } from "zod";
import { durable } from "../dist/ai/index.js";
import { TaskFailed } from "../dist/failure.js";
import { callHandler } from "../dist/handler.js";
import { Parts } from "../dist/parts.js";
import { scripted } from "./models.js";

const { items: vector } = JSON.parse(readFileSync(new URL("../../conformance.json", import.meta.url)));

/** Runs a handler once. `shown` has the kind, the agent or tool, and the text of what a client would get. */
async function said(handler, output = assert.fail) {
  const [saved, pieces, canceled] = [[], [], new AbortController().signal];
  const save = async (_, results) => void saved.push(...results);
  const parts = new Parts([], { save, report() {}, canceled, grace: 60_000 });
  const supplied = { canceled, output, writeAnswer: (piece) => pieces.push(piece) };
  assert.ifError((await callHandler(handler, { assigned: { id: "t" }, parts }, supplied)).error);
  const items = saved.flatMap(({ part }) => part?.items ?? []).filter(({ hidden, text }) => !hidden && text);
  return { saved, items, pieces, shown: items.map(({ kind, agent, tool, text }) => [kind, tool || agent, text]) };
}

test("parts save the items that all SDKs agree on", async () => {
  const [output, expanded] = [[], (text) => (typeof text === "string" ? text : text[1].repeat(text[0]))];
  const handler = async (task) => {
    for (const { name, kind, input, writes = [], returns, fails, private: isPrivate } of vector.parts) {
      const work = () => {
        for (const text of writes) task.output(expanded(text));
        if (fails) throw new TaskFailed(fails);
        return returns;
      };
      const call = () => task.run(name, work, { kind, input });
      await (isPrivate ? task.private(call) : call()).catch(() => {});
    }
  };
  const { saved } = await said(handler, (text) => output.push(text));
  for (const { name, items } of vector.parts) {
    const found = saved.find((result) => result.name === name).part?.items ?? [];
    assert.deepEqual(
      found.map(({ kind, text, hidden, failed }) => [kind, text, hidden ? "hidden" : failed ? "failed" : ""]),
      items.map(([kind, text, flag]) => [kind, expanded(text), flag]),
      name,
    );
  }
  assert.deepEqual(output, vector.output);
});

test("the text of a failed attempt is discarded", async () => {
  const attempts = [false, true];
  const { items, pieces, shown } = await said(async (task) => {
    const answer = () => {
      task.output("é\ud83d");
      assert(attempts.shift());
      task.output("\ude00");
    };
    await task.run("desk", answer, { kind: "model", retry: { delay: 1 } });
  });
  assert.deepEqual(shown, [["answer", "desk", "é😀"]]);
  assert.deepEqual(
    pieces.map(({ call, offset, text, discarded }) => [call === items[0].call, offset, discarded || text]),
    [
      [false, 0, "é"],
      [false, 2, true],
      [true, 0, "é"],
      [true, 2, "😀"],
    ],
  );
});

for (const mode of ["generate", "stream"]) {
  test(`${mode}: a guardrail is not heard, but a sub-agent and a denied call are`, async () => {
    const run = async (id, answers, settings) =>
      (await durable(new ToolLoopAgent({ id, model: scripted(answers), ...settings }))[mode]({ prompt: "Hi." })).text;
    const delegate = tool({ inputSchema: z.object({}), execute: () => run("expert", ["on Monday"]) });
    const prepareStep = async ({ stepNumber }) => void (await run(`screen${stepNumber}`, ["a fraud"]));
    const settings = { tools: { delegate, pay: delegate }, toolApproval: { pay: "denied" }, prepareStep };
    const { items, pieces, shown } = await said(() =>
      run("desk", [[["delegate", {}]], [["pay", {}]], "it ships"], settings),
    );
    assert.deepEqual(shown, [
      ["tool_called", "delegate", "{}"],
      ["answer", "expert", "on Monday"],
      ["tool_result", "delegate", "on Monday"],
      ["tool_called", "pay", "{}"],
      ["tool_result", "pay", "denied"],
      ["answer", "desk", "it ships"],
    ]);
    const ids = items.map(({ tool_call }) => tool_call);
    assert.deepEqual([ids[2], ids[4], ids[0] === ids[3], items[4].failed], [ids[0], ids[3], false, true]);
    assert.equal(pieces.map(({ text }) => text).join(""), mode === "stream" ? "on Mondayit ships" : "");
  });
}
