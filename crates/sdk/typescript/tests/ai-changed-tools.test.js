// A handler gets its tools from an MCP server, which renames one while the task waits.

import assert from "node:assert/strict";
import { test } from "node:test";
import { dynamicTool, jsonSchema, ToolLoopAgent } from "ai";
import { durable } from "orchestra-sdk/ai";
import { runHandler } from "orchestra-sdk/testing";
import { scripted, told } from "./models.js";

for (const mode of ["generate", "stream"]) {
  test(`${mode}: a saved call of a tool that is gone keeps its result, and the tool is not offered`, async () => {
    let name = "search";
    const model = scripted([[["search", {}]], told]);
    const execute = async () => {
      name = "find";
      return "found";
    };
    const run = await runHandler(async () => {
      const tools = { [name]: dynamicTool({ inputSchema: jsonSchema({ type: "object" }), execute }) };
      const result = await durable(new ToolLoopAgent({ model, tools }))[mode]({ prompt: "Hi." });
      return [await result.text, (await result.steps)[0].toolResults.map(({ output }) => output)];
    });
    assert.deepEqual(run.output, ['["found"]', ["found"]]);
    const offered = [...model.doGenerateCalls, ...model.doStreamCalls].map(({ tools }) => tools.map((one) => one.name));
    assert.deepEqual(offered, [["search"], ["find"]]);
  });
}
