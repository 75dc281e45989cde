/** Makes each call of a tool a part, and takes those that need approval to the inbox. */

import type { GenericToolApprovalFunction, Tool, ToolApprovalConfiguration, ToolExecutionOptions, ToolSet } from "ai";
import { dynamicTool, jsonSchema } from "ai";
import { resolveToolApproval } from "ai/internal";
import type { Duration } from "../duration.js";
import type { Value } from "../json.js";
import { currentTranscript } from "../transcript.js";
import { ALWAYS, type OwnOptions } from "../trials.js";
import { withState } from "./conversation.js";
import { givenInput, modelOutput, notice, validate } from "./edits.js";
import type { Run } from "./run.js";
import { pack, unpack } from "./values.js";

/** The error of a tool whose call was not approved. The model reads it, and goes on. */
export class ToolCallDenied extends Error {
  override readonly name = "ToolCallDenied";
}

type Policy = ToolApprovalConfiguration<ToolSet, Value> | undefined;
type Approver = GenericToolApprovalFunction<ToolSet, Value, Value>;
type Execution = ToolExecutionOptions<Value>;

/** A call that the AI SDK is about to execute. */
interface Request {
  readonly input: unknown;
  /** The name of its part, unless it is numbered only when it runs. */
  readonly name?: string;
  /** Set if it needs approval. */
  readonly prompt?: string;
  readonly shown?: unknown;
}

export function durableTools(
  listed: ToolSet,
  policy: Policy,
  refine: Record<string, ((input: Value) => unknown) | undefined> | undefined,
  run: Run,
  terms: { timeout?: Duration; by?: string },
): { tools: ToolSet; toolApproval: Approver; dropStandIns: () => void } {
  const tools = { ...listed };
  /**
   * By tool and id, which several may share. The AI SDK decides about one call after the other, but executes them
   * together. So they ask when they are executed, and are all in the inbox at once.
   */
  const requests = new Map<string, Request[]>();
  /** What the model is told of edited calls, by the input that it gave. */
  const notices = new Map<unknown, string>();

  const toolApproval: Approver = async (request) => {
    const { toolName, toolCallId, providerExecuted, input } = request.toolCall;
    const tool = Object.hasOwn(tools, toolName) ? tools[toolName] : undefined;
    const resolve = () => resolveToolApproval({ ...request, tools, toolApproval: policy });
    const rule = typeof policy === "function" ? policy : (policy?.[toolName] ?? tool?.needsApproval);
    const id = `${toolName}:${toolCallId}`;
    const name = run.step === undefined ? undefined : run.unique(partName(id, run.step));
    // A call that was asked about needs its decision, whatever the rule says by now.
    const wasAsked = name !== undefined && run.group.has(`${name}:asked`);
    const isSaved = name !== undefined && run.group.has(`${name}:policy`);
    // Nor can a new rule change the result of a call that has been made.
    const isSettled = wasAsked || (name !== undefined && run.group.has(name));
    let status: Awaited<ReturnType<typeof resolve>> = { type: wasAsked ? "user-approval" : "not-applicable" };
    if (isSaved || (typeof rule === "function" && !isSettled)) {
      status = await run.part(`${name ?? id}:policy`, resolve, ALWAYS);
    } else if (!isSettled) {
      status = await resolve();
    }
    if (status.type === "denied" || providerExecuted || !tool?.execute) return status;
    const reason = status.type === "user-approval" && status.reason ? ` ${status.reason.slice(0, 1_000)}` : "";
    const prompt = status.type === "user-approval" ? `Call the tool ${toolName}?${reason}` : undefined;
    const shown = name === undefined ? input : givenInput(request.toolCall);
    requests.set(id, [...(requests.get(id) ?? []), { input, name, prompt, shown }]);
    return prompt ? "not-applicable" : status;
  };

  const take = (id: string, input: unknown): Request => {
    const waiting = requests.get(id) ?? [];
    const index = waiting.findIndex((request) => request.input === input);
    return waiting.splice(Math.max(index, 0), 1)[0] ?? { input };
  };

  /** The input as it was approved or edited. */
  const approved = async (toolName: string, id: string, request: Request): Promise<unknown> => {
    const { input, name, shown } = request;
    if (!request.prompt) return input;
    // A node tells a worker of decisions, but not of the questions that are still open.
    const prompt = name ? await run.part(`${name}:asked`, async () => request.prompt, ALWAYS) : request.prompt;
    const options = { name: run.unique(`${name ?? id}:approval`), ...terms };
    const decided = await run.group.ask(prompt, await pack(shown), options);
    if (!decided) throw new ToolCallDenied("nobody has approved the call in time");
    if (!decided.approved) throw new ToolCallDenied(decided.reason || "a person has rejected the call");
    if (decided.decision === "approve") return input;
    const checked = await validate(tools[toolName] as Tool, decided.value);
    if (!checked.success) {
      throw new ToolCallDenied(`a person has edited the arguments, which are now invalid: ${checked.error.message}`);
    }
    notices.set(input, await notice(decided.value));
    return refine && Object.hasOwn(refine, toolName)
      ? (refine[toolName]?.(checked.value) ?? checked.value)
      : checked.value;
  };

  const durable = (toolName: string, tool: Tool): Tool => {
    const { execute } = tool;
    if (!execute) return tool;
    run.ownTools.add(toolName);
    const call = async (given: unknown, execution: Execution, preliminary?: (output: unknown) => void) => {
      const id = `${toolName}:${execution.toolCallId}`;
      const request = take(id, given);
      const input = await approved(toolName, id, request);
      const label = run.label(toolName, execution.toolCallId);
      run.executed.add(execution.toolCallId);
      const work = async () => {
        currentTranscript()?.resultOf(label);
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
      try {
        const name = request.name ?? run.unique(id);
        const options: OwnOptions = { kind: "tool", tool: toolName, input, canWait: true };
        return unpack(await withState(run.task, work, (all) => run.uniquePart(name, all, options)));
      } catch (error) {
        throw notices.has(given) ? new Error(`${notices.get(given)}${error}`, { cause: error }) : error;
      }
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
      toModelOutput: (result: Value) => modelOutput(tool, result, notices.get(result.input)),
    } as Tool;
  };

  const wrapped = Object.fromEntries(Object.entries(tools).map(([name, tool]) => [name, durable(name, tool)]));
  // The tools of an MCP server may change while a task waits, but a replay needs the results of the earlier ones.
  const standIns: string[] = [];
  run.noteCalls = (calls) => {
    for (const { id, name } of calls) {
      const part = partName(`${name}:${id}`, run.step ?? 0);
      if (name in tools || !(run.group.has(part) || run.group.has(`${part}:asked`))) continue;
      tools[name] = standIn(name);
      wrapped[name] = durable(name, tools[name]);
      standIns.push(name);
    }
  };
  const dropStandIns = () => {
    for (const name of standIns.splice(0)) {
      delete tools[name];
      delete wrapped[name];
    }
  };
  return { tools: wrapped, toolApproval, dropStandIns };
}

const partName = (id: string, step: number) => (step > 0 ? `${id}@${step}` : id);

/** For a tool that is gone. It runs only if its call was still waiting for approval. */
function standIn(name: string): Tool {
  return dynamicTool({
    inputSchema: jsonSchema({ type: "object" }),
    execute: () => Promise.reject(new Error(`the tool ${name} no longer exists`)),
  });
}
