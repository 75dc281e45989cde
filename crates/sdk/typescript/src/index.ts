/**
 * TypeScript SDK of Orchestra.
 *
 * {@link Client} starts sessions, reads them and sends them signals and decisions. {@link Worker} runs the `task` steps
 * of workflows. Both survive the loss of nodes.
 */

export { Client, type ClientOptions } from "./client.js";
export type { ChatMessage, Conversation, WaitingApproval } from "./conversation.js";
export type { Duration } from "./duration.js";
export { OrchestraError } from "./error.js";
export { TaskFailed } from "./failure.js";
export { File, type FileObject, type FileOptions } from "./files.js";
export type * as documents from "./generated/documents.js";
export * as errors from "./generated/errors.js";
export { SessionFailed, SessionHandle } from "./handle.js";
export { currentTask } from "./handler.js";
export type { Budgets, HttpOptions, TenantBudget } from "./http.js";
export type {
  DocumentOptions,
  ImportedDocument,
  Memory,
  MemoryRecord,
  MemorySettings,
  Namespace,
  NewRecord,
  SearchOptions,
} from "./memory.js";
export { type Repeat, replay } from "./replays.js";
export type { Schedule, ScheduleSettings, Schedules } from "./schedules.js";
export type { ConversationTokenOptions, TokenOptions, TokenRight } from "./session-tokens.js";
export type {
  Approval,
  Budget,
  Call,
  DecisionOptions,
  Event,
  Inbox,
  Limits,
  Pause,
  PausedSession,
  ReadOptions,
  RetryOptions,
  Session,
  SessionFilter,
  Start,
  StartOptions,
  WaitOptions,
} from "./sessions.js";
export type { OpenQuestion } from "./strands.js";
export { type PrintOptions, type StreamItem, type StreamKind, StreamText } from "./stream.js";
export type { Arrival, Decision, Group, Handler, PartOptions, Resources, Retry, Target, Task, Usage } from "./task.js";
export type { StandardSchema, ToolDefinition, ToolFunction } from "./tools.js";
export type { Update } from "./updates.js";
export { Worker, type WorkerOptions } from "./worker.js";
