/** A person's edit of a call: what they edit, whether the tool takes it, and what the model is told. */

import { type Schema, Validator } from "@cfworker/json-schema";
import { asSchema, type Tool } from "ai";
import { createToolModelOutput } from "ai/internal";
import { stringify, type Value } from "../json.js";

type Checked = { success: true; value: unknown } | { success: false; error: Error };

/** The arguments as the model gave them. An edit of what the schema has made of them would be transformed twice. */
export function givenInput(call: { input: unknown }): unknown {
  const isGiven = ({ description }: symbol) => description === "ai-sdk-tool-call-input-schema-input";
  const symbol = Object.getOwnPropertySymbols(call).find(isGiven);
  return symbol ? Reflect.get(call, symbol) : call.input;
}

export async function validate(tool: Tool, edit: unknown): Promise<Checked> {
  const schema = asSchema(tool.inputSchema);
  if (schema.validate) return schema.validate(edit);
  // The AI SDK checks nothing against a plain JSON Schema, such as that of an MCP server's tool.
  // The validator throws on a `$schema` that it does not know, such as draft 6. Its default reads those schemas too.
  const { $schema: _, ...rules } = await schema.jsonSchema;
  const { valid, errors } = new Validator(rules as Schema).validate(edit);
  if (valid) return { success: true, value: edit };
  return { success: false, error: new Error(errors.map(({ error }) => error).join(" ")) };
}

export async function notice(edit: unknown): Promise<string> {
  return `A person changed this call. The arguments that were used: ${await stringify(edit, "the edit")}\n`;
}

/** What the model is told of a result, after the notice of an edit if there is one. */
export async function modelOutput(
  tool: Tool,
  result: Value,
  notice?: string,
): ReturnType<typeof createToolModelOutput> {
  const output = await createToolModelOutput({ ...result, tool, errorMode: "none" });
  if (!notice || output.type === "execution-denied") return output;
  if (output.type === "content") return { ...output, value: [{ type: "text", text: notice }, ...output.value] };
  const value = notice + (output.type.endsWith("json") ? JSON.stringify(output.value) : output.value);
  return { ...output, type: output.type.startsWith("error") ? "error-text" : "text", value };
}
