/** Makes agents of the Vercel AI SDK durable. `docs/guides/frameworks.md` describes it. */

import { AsyncLocalStorage } from "node:async_hooks";
import { type LanguageModel, ToolLoopAgent, type ToolLoopAgentSettings, type ToolSet } from "ai";
import type { Duration } from "../duration.js";
import { TaskFailed } from "../failure.js";
import { currentTask } from "../handler.js";
import type { Value } from "../json.js";
import { withHidden } from "../transcript.js";
import { ALWAYS } from "../trials.js";
import { continued } from "./conversation.js";
import { durableModel } from "./model.js";
import { Run } from "./run.js";
import { durableTools } from "./tools.js";
import type { StreamOptions } from "./watch.js";

export { ToolCallDenied } from "./tools.js";

export interface DurableOptions {
  /** Begins the names of its parts; by default the agent's `id`, or `agent`. */
  name?: string;
  /** How long a call of a tool waits for approval before it is denied; by default without limit. */
  approvalTimeout?: Duration;
  /** The access role of those who may approve a call. */
  approvalBy?: string;
  /**
   * The session's stream gets text while a model writes, but the handler gets the chunks once the answer is saved, and
   * the same ones in every run. With this it gets them at once. It must then only pass them on: if the worker dies, the
   * model answers anew, and what the handler has saved is about another text.
   */
  liveEvents?: boolean;
}

type Settings = ToolLoopAgentSettings<Value, ToolSet, Value, Value>;

/** The functions `prepareStep` and `prepareCall` that are made here. A second wrapper would count usage twice. */
const wrappers = new WeakSet<object>();
/** The `timeout` of a call of `agent.stream`, which the AI SDK does not show to `prepareCall`. */
const callTimeout = new AsyncLocalStorage<Pick<Settings, "timeout">>();

/**
 * Returns a copy of a `ToolLoopAgent`, or of the options of one call of `generateText` or `streamText`, whose calls of
 * models and tools are saved as parts of the current task. Outside of a handler, it behaves like the original.
 */
export function durable<T extends { settings: { model: LanguageModel } } | { model: LanguageModel }>(
  given: T,
  options: DurableOptions = {},
): T {
  if (given instanceof ToolLoopAgent) return durableAgent(given, options);
  if (!given || !("model" in given)) {
    throw new TypeError("durable: expected a `ToolLoopAgent`, or the options of `generateText` or `streamText`");
  }
  return durableCall(given as Settings, options) as T;
}

function durableAgent<T extends object>(agent: T, options: DurableOptions): T {
  const settings = Reflect.get(agent, "settings") as Settings;
  if (settings.prepareCall && wrappers.has(settings.prepareCall)) return agent;
  const prepareCall = async (call: Value) => {
    // Runs of an agent take their numbers in the order in which they are started, however long they prepare.
    const run = begin(options.name ?? settings.id);
    const given = callTimeout.getStore() ?? {};
    const { timeout } = given;
    // Agents that this one runs have their own.
    delete given.timeout;
    const prepared = (await withHidden(true, () => settings.prepareCall?.(call))) ?? call;
    return run ? recorded({ ...prepared, timeout: timeout ?? prepared.timeout }, run, options) : prepared;
  };
  function stream(this: T, call: Value) {
    const original = Reflect.get(agent, "stream") as (call: Value) => unknown;
    if (!currentTask()) return original.call(this, call);
    return callTimeout.run({ timeout: call.timeout }, () => original.call(this, { ...call, timeout: undefined }));
  }
  wrappers.add(prepareCall);
  // Unlike a new agent, this keeps what a subclass has added.
  return Object.create(agent, {
    settings: { value: { ...settings, prepareCall } },
    stream: { value: stream, writable: true },
  });
}

function durableCall(settings: Settings, options: DurableOptions): Settings {
  if (settings.prepareStep && wrappers.has(settings.prepareStep)) return settings;
  const run = begin(options.name);
  if (run) return recorded(settings, run, options);
  const prepareStep: Settings["prepareStep"] = (step) => {
    if (!currentTask()) return settings.prepareStep?.(step);
    const message = "these options were made durable outside of the handler: call `durable` in it, for each call";
    throw new TaskFailed(message, { code: "not_durable", permanent: true });
  };
  return { ...settings, prepareStep };
}

function begin(name = "agent"): Run | undefined {
  const task = currentTask();
  return task && new Run(task, name);
}

function recorded(given: Settings, run: Run, options: DurableOptions): Settings {
  const settings = continued(given, run);
  const { tools, toolApproval, maxRetries, experimental_refineToolInput: refine } = settings;
  const { streamRetries, onError } = settings as StreamOptions;
  const { firstChunkMs, chunkMs, ...timeout } = typeof settings.timeout === "object" ? (settings.timeout ?? {}) : {};
  const streams = { liveEvents: options.liveEvents, firstChunkMs, chunkMs, streamRetries, onError };
  const terms = { timeout: options.approvalTimeout, by: options.approvalBy };
  const { dropStandIns, ...saving } = tools ? durableTools(tools, toolApproval, refine, run, terms) : {};
  // A step may choose another model.
  const prepareStep: Settings["prepareStep"] = async (step) => {
    dropStandIns?.();
    // An agent that it runs, such as a guardrail, does not speak to the user.
    const prepared = await withHidden(true, () => settings.prepareStep?.(step));
    const model = durableModel(prepared?.model ?? step.model, run, maxRetries, step.stepNumber, streams);
    return { ...prepared, model };
  };
  wrappers.add(prepareStep);
  // A repair usually asks a model.
  const repair = settings.repairToolCall ?? settings.experimental_repairToolCall;
  const repairToolCall: Settings["repairToolCall"] =
    repair &&
    ((broken) =>
      run.part(`${broken.toolCall.toolName}:${broken.toolCall.toolCallId}:repair`, () => repair(broken), ALWAYS));
  return {
    ...settings,
    ...saving,
    prepareStep,
    repairToolCall,
    // They happen inside the part, so that no replay repeats their pauses.
    maxRetries: 0,
    // The AI SDK would count the time that saving takes, and that of a slow reader.
    ...((firstChunkMs ?? chunkMs) !== undefined && { timeout }),
  };
}
