/** Lets a run continue the conversation of its task, with the AI SDK's own messages. */

import { generateText, jsonSchema, type ModelMessage, type StepResult, type ToolSet, tool } from "ai";
import { type AgentRun, type Changes, Turn, type UsedTool } from "../conversation.js";
import type { Value } from "../json.js";
import type { Task } from "../task.js";
import { currentTranscript, isHidden, withHidden } from "../transcript.js";
import { durableModel } from "./model.js";
import { Run } from "./run.js";
import { pack, unpack } from "./values.js";

/** Stored with the messages, so that only this adapter reads them. */
const FORMAT = "vercel-ai";
/** The node's note about waiting approvals has this name. */
const WITHDRAW = "withdraw_approval";
/** The property of a tool's error that has its changes to the state. */
const CHANGES = "orchestraChanges";

/** The settings of a run that takes part, unless it is a sub-agent or private. One with a history keeps that. */
export function continued<Settings>(given: Settings, run: Run): Settings {
  const [turn, settings]: [unknown, Value] = [run.task.conversation, given];
  const { prompt, messages = prompt, prepareStep, tools, activeTools } = settings;
  if (!(turn instanceof Turn) || turn.isInPart || isHidden() || messages == null) return given;
  const all: ModelMessage[] = typeof messages === "string" ? [{ role: "user", content: messages }] : messages;
  const from = all.findLastIndex(({ role }) => role === "assistant" || role === "tool") + 1;
  const added = all.slice(from).filter(({ role }) => role !== "system");
  const system = all.filter(({ role }) => role === "system");
  // The AI SDK adds to this list as the run goes on.
  let steps: readonly StepResult<ToolSet>[] = [];
  turn.runs.push(() => described(added, steps));
  turn.summarize = async (prompt) => {
    const model = () => durableModel(settings.model, new Run(run.task, "summary"), settings.maxRetries, 0);
    return (await withHidden(true, () => generateText({ model: model(), prompt, maxRetries: 0 }))).text;
  };
  const mayWithdraw = turn.waiting.length > 0 && !tools?.[WITHDRAW];
  return {
    ...settings,
    ...(from === 0 && { prompt: undefined, messages: [...system, ...turn.messages(FORMAT, unpack), ...added] }),
    ...(mayWithdraw && {
      tools: { ...tools, [WITHDRAW]: withdrawal(turn) },
      activeTools: activeTools && [...activeTools, WITHDRAW],
    }),
    prepareStep: (step: Value) => {
      steps = step.steps;
      return prepareStep?.(step);
    },
  };
}

function withdrawal(turn: Turn) {
  return tool({
    description: "Withdraws an earlier request that waits for approval, by its number.",
    inputSchema: jsonSchema<{ number: number }>({
      type: "object",
      properties: { number: { type: "integer" } },
      required: ["number"],
      additionalProperties: false,
    }),
    execute: async ({ number }) => {
      const approval = turn.waiting[number - 1];
      if (!approval) return "No approval has this number.";
      const isWithdrawn = await turn.withdraw(approval);
      return isWithdrawn ? "The request is withdrawn." : "It is too late: the request has been decided already.";
    },
  });
}

const asText = (value: unknown) => (typeof value === "string" ? value : JSON.stringify(value ?? null));

async function described(added: ModelMessage[], steps: readonly StepResult<ToolSet>[]): Promise<AgentRun | undefined> {
  const last = steps.at(-1);
  if (!last) return undefined;
  const items = (messages: ModelMessage[]): Value[] =>
    messages.flatMap(({ content }): Value => (typeof content === "string" ? { type: "text", text: content } : content));
  const answers = steps.flatMap(({ response }) => response.messages);
  const [open, tools] = [[] as Value[], [] as UsedTool[]];
  for (const item of items(answers)) {
    if (item.type === "tool-call") open.push(item);
    const index = item.type === "tool-result" ? open.findIndex(({ toolCallId }) => toolCallId === item.toolCallId) : -1;
    for (const { toolName, input } of index < 0 ? [] : open.splice(index, 1)) {
      const [args, result] = [await pack(input), await pack(item.output.value)].map(asText) as [string, string];
      tools.push({ name: toolName, arguments: args, result });
    }
  }
  const prompt = items(added).flatMap((item) => (item.type === "text" ? item.text : []));
  // No vendor takes a history with a call that has no result.
  const own = open.length === 0 && { format: FORMAT, messages: await pack([...added, ...answers]) };
  return { output: last.text, fields: { prompt: prompt.join("\n"), tools, ...own } };
}

/** Runs the part of a tool, which also saves what the tool changes in `task.state`. `work` returns packed values. */
export async function withState(
  task: Task,
  work: () => Promise<unknown>,
  record: (work: () => Promise<unknown>) => Promise<Value>,
): Promise<Value> {
  const turn = task.conversation;
  if (!(turn instanceof Turn)) return record(work);
  let hasRun = false;
  const watched = async () => {
    hasRun = true;
    const changed = turn.watch();
    const value = await work().catch((error: unknown) => {
      const changes = changed();
      throw changes && error instanceof Error ? Object.assign(error, { [CHANGES]: changes }) : error;
    });
    const changes = changed();
    if (!changes) return value;
    // Those who watch the stream get only the result.
    currentTranscript()?.endWith(value);
    return { $type: "changes", value, changes };
  };
  const restore = (changes?: Changes) => changes && !hasRun && turn.restore(changes);
  const saved = await record(watched).catch((error: unknown) => {
    restore(Object(error)[CHANGES]);
    throw error;
  });
  if (saved?.$type !== "changes") return saved;
  restore(saved.changes);
  return saved.value;
}
