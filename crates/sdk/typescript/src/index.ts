/**
 * TypeScript SDK of Orchestra.
 *
 * {@link Client} starts sessions, reads them and sends them signals and decisions. {@link Worker} runs the `task` steps
 * of workflows. Both survive the loss of nodes.
 */

export { Client, type ClientOptions } from "./client.js";
export { OrchestraError } from "./connection.js";
export { TaskFailed } from "./failure.js";
export { File, type FileObject, type FileOptions } from "./files.js";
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
  StartOptions,
} from "./sessions.js";
export { type PrintOptions, type StreamItem, type StreamKind, StreamText } from "./stream.js";
export type { Handler, Resources, Task } from "./task.js";
export { Worker, type WorkerOptions } from "./worker.js";
