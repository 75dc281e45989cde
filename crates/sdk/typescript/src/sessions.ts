/** What a client takes and returns. */

import type { Message } from "./connection.js";

export interface StartOptions {
  /**
   * Equal starts with the same key are one session, for as long as the cluster remembers it: by default until 7 days
   * after its end. Without a key, only the client's own repetitions are recognized, and a router starts the session in
   * the nearest region.
   */
  key?: string;
  labels?: Record<string, string>;
  /** Sessions with the same lock run one at a time, or as many at once as `lockLimit` says. */
  lock?: string;
  lockLimit?: number;
  /** How long the session holds the lock at least, in milliseconds: no more than `lockLimit` begin within that time. */
  lockHold?: number;
  /** `replace` cancels the previous such session; `replace_queued` only if that has not begun. By default, `wait`. */
  ifLocked?: "wait" | "refuse" | "replace" | "replace_queued";
  /** Who goes first among those that wait for a lock or a worker. */
  priority?: "highest" | "high" | "normal" | "low" | "lowest";
  /** While tasks wait for a worker, those of sessions with different keys take turns, whatever their priority. */
  fairnessKey?: string;
  /** How many tasks the fairness key gets per turn: 1 to 100, by default 1. */
  fairnessWeight?: number;
  /** How long the session waits before it begins, in milliseconds. */
  delay?: number;
  /** By default what the workflow says. */
  durability?: "local" | "geo";
  /** Bounds the session and its descendants together. The workflow's `limits` apply too: the tighter one counts. */
  budget?: Budget;
}

/** Amounts that a session may use. */
export interface Limits {
  steps?: number;
  iterations?: number;
  tokens?: number;
  /** In US dollars. */
  costUsd?: number;
  /** In milliseconds. */
  duration?: number;
}

/** A limit that is missing or 0 does not apply. */
export interface Budget extends Limits {
  /**
   * At a limit, `stop` fails the session, and `pause` asks for more in the inbox. By default what the workflow says.
   */
  onExceeded?: "stop" | "pause";
  /**
   * How long a pause may last before the session fails, in milliseconds. By default what the workflow says, or 7 days.
   */
  decideWithin?: number;
}

/** Why a session gets no new work, as in the HTTP API. */
export interface Pause {
  /** Identifies this pause for `Client.resume`. */
  pause: number;
  /** Such as `steps`, `iterations`, `tokens`, `cost` or `duration`. With `parent`, it goes on when its parent does. */
  reason: string;
  /** A cost is in millionths of a US dollar, and a duration in milliseconds. */
  limit: number;
  spent: number;
  /** RFC 3339. */
  since: string;
  until: string | null;
}

/** A session that waits for a decision about its budget. */
export interface PausedSession extends Pause {
  session: string;
  workflow: string;
  usage: Message;
}

export interface ReadOptions {
  /** Ends the call. */
  signal?: AbortSignal;
  /** With `false`, values of more than 1 MiB may be null instead of being downloaded, which suits polling. */
  largeValues?: boolean;
}

/** With neither, the session keeps its workflow. */
export interface RetryOptions {
  /** The source of a corrected workflow to go on with. The session keeps what it has completed. */
  workflowSource?: string;
  /** Goes on with the latest version that was applied under the name of the session's workflow. */
  latest?: boolean;
}

export interface Session {
  id: string;
  status: "queued" | "running" | "waiting" | "completed" | "failed" | "canceled";
  /** Output of a completed session. A node of release 0.3 gives only `details.output_url` for one above 8 MiB. */
  output: unknown;
  /** Why it failed. */
  error?: { class: string; code: string; message: string };
  /** The session that started it, if it is a child. */
  parent?: string;
  /** How many children it has started, if any. */
  children?: number;
  /** While it is paused. Its status is `waiting` then. */
  paused?: Pause;
  /** The session with its steps, as in the HTTP API. */
  details: Message;
}

/** An event in the history of a session. */
export interface Event {
  /** Its number in the session, from 0; -1 for `reset`. */
  seq: number;
  /** Such as `step_completed`, or `reset`: see `Client.events`. */
  type: string;
  /** The step that it is about. */
  step?: string;
  /** Its details, which depend on the type. */
  data: Message;
  /** RFC 3339; empty for `reset`. */
  at: string;
}

/** A step that waits for a person, as in the HTTP API. */
export interface Approval {
  session: string;
  workflow: string;
  step: string;
  /** RFC 3339. */
  since: string;
  until: string | null;
  /** Who may decide, and who has approved so far. Absent if anybody may. */
  by?: { role: string | null; not_starter: boolean; count: number; approved: string[] };
  /** What is to be approved. With `largeValues: false`, one above 2 MiB has only its `value_url`. */
  value?: unknown;
  value_url?: string;
  digest: string;
}

/** A page of approvals and paused sessions, oldest first. */
export interface Inbox {
  approvals: Approval[];
  /** Missing if there are none. */
  paused?: PausedSession[];
  next_cursor: string | null;
  /** Sessions that are left out until another region has their state. */
  geo_pending?: string[];
  /** At a router: the regions that take no requests, whose approvals are left out. */
  missing_regions?: string[];
}

export interface DecisionOptions {
  /** May be missing if only one step waits. */
  step?: string;
  /** The digest that was shown with the value. If the value has another, the decision fails with `approval_changed`. */
  digest?: string;
  reason?: string;
}

/** One attempt of an agent to get an answer, as in the HTTP API. It has only what was new in it. */
export interface Call {
  /** The number of the event that records it. */
  seq: number;
  /** RFC 3339. */
  at: string;
  step: string;
  attempt: number;
  /** Without a transcript, `request`, `correction` and `reasoning` are not known. */
  has_transcript: boolean;
  /**
   * Its `prompt`, `system`, `messages`, `files`, `tools` and so on; null if they are as in the step's earlier calls.
   */
  request: Message | null;
  /** What the model was told about its last answer, which could not be used. */
  correction: string | null;
  reasoning: string | null;
  answer: string | null;
  tool_calls: { tool: string; arguments: string; result: string | null; failed: boolean }[];
  error: Session["error"] | null;
  /** The models that were tried, in order. */
  models: Message[];
  from_cache: boolean;
  usage: Message;
  cost_microusd: number;
}
