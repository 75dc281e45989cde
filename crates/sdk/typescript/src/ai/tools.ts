/** Makes each call of a tool a part, and takes those that need approval to the inbox. */

import {
  asSchema,
  type GenericToolApprovalFunction,
  type Tool,
  type ToolApprovalConfiguration,
  type ToolExecutionOptions,
  type ToolSet,
} from "ai";
import { resolveToolApproval } from "ai/internal";
import type { Duration } from "../duration.js";
import type { Value } from "../json.js";
import type { Run } from "./run.js";
import { pack, unpack } from "./values.js";

/** The error of a tool whose call was not approved. The model reads it, and goes on. */
export class ToolCallDenied extends Error {
  override readonly name = "ToolCallDenied";
}

type Policy = ToolApprovalConfiguration<ToolSet, Value> | undefined;
type Approver = GenericToolApprovalFunction<ToolSet, Value, Value>;
type Execution = ToolExecutionOptions<Value>;

export function durableTools(
  tools: ToolSet,
  policy: Policy,
  run: Run,
  timeout?: Duration,
): { tools: ToolSet; toolApproval: Approver } {
  /**
   * The prompts of the calls that need approval. The AI SDK decides about one call after the other, but executes them
   * together. So they ask when they are executed, and are all in the inbox at once.
   */
  const prompts = new Map<string, string>();

  const toolApproval: Approver = async (request) => {
    const { toolName, toolCallId, providerExecuted } = request.toolCall;
    const tool = Object.hasOwn(tools, toolName) ? tools[toolName] : undefined;
    const resolve = () => resolveToolApproval({ ...request, tools, toolApproval: policy });
    const rule = typeof policy === "function" ? policy : (policy?.[toolName] ?? tool?.needsApproval);
    const name = `${toolName}:${toolCallId}`;
    // In a replay, a function might let a call pass that a person has rejected.
    const status: Awaited<ReturnType<typeof resolve>> = await (typeof rule === "function"
      ? run.part(`${name}:policy`, resolve)
      : resolve());
    if (status.type !== "user-approval" || providerExecuted || !tool?.execute) return status;
    prompts.set(name, `Call the tool ${toolName}?${status.reason ? ` ${status.reason.slice(0, 1_000)}` : ""}`);
    return "not-applicable";
  };

  /** The input as it was approved or edited. */
  const approved = async (tool: Tool, name: string, input: unknown): Promise<unknown> => {
    const prompt = prompts.get(name);
    if (!prompt) return input;
    prompts.delete(name);
    const decided = await run.group.ask(prompt, await pack(input), { name: run.unique(`${name}:approval`), timeout });
    if (!decided) throw new ToolCallDenied("nobody has approved the call in time");
    if (!decided.approved) throw new ToolCallDenied(decided.reason || "a person has rejected the call");
    if (decided.decision === "approve") return input;
    const checked = (await asSchema(tool.inputSchema).validate?.(decided.value)) ?? {
      success: true,
      value: decided.value,
    };
    if (checked.success) return checked.value;
    throw new ToolCallDenied(`a person has edited the arguments, which are now invalid: ${checked.error.message}`);
  };

  const durable = (toolName: string, tool: Tool): Tool => {
    const { execute } = tool;
    if (!execute) return tool;
    const call = async (given: unknown, execution: Execution, preliminary?: (output: unknown) => void) => {
      const name = `${toolName}:${execution.toolCallId}`;
      const input = await approved(tool, name, given);
      const work = async () => {
        let output: Value = await execute.call(tool, input, {
          ...execution,
          abortSignal: run.signal(execution.abortSignal),
        });
        if (output?.[Symbol.asyncIterator]) {
          const outputs: AsyncIterable<unknown> = output;
          output = undefined;
          for await (output of outputs) preliminary?.(output);
        }
        return pack(output);
      };
      return unpack(await run.part(name, work, { kind: "tool", input, canWait: true }));
    };
    const streamed = (input: unknown, execution: Execution) =>
      new ReadableStream({
        start(controller) {
          call(input, execution, (output) => controller.enqueue(output))
            .then((output) => {
              controller.enqueue(output);
              controller.close();
            })
            .catch((error) => controller.error(error));
        },
      });
    const isGenerator = Reflect.get(execute, Symbol.toStringTag) === "AsyncGeneratorFunction";
    return {
      ...tool,
      execute: isGenerator ? streamed : (input: unknown, execution: Execution) => call(input, execution),
    } as Tool;
  };

  return {
    tools: Object.fromEntries(Object.entries(tools).map(([name, tool]) => [name, durable(name, tool)])),
    toolApproval,
  };
}
