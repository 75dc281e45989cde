/** What a client takes and returns. */

import type { Duration } from "./duration.js";
import type * as documents from "./generated/documents.js";
import type { Value } from "./json.js";
import type { Target } from "./task.js";

export interface StartOptions {
  /**
   * Equal starts with the same key are one session, for as long as the cluster remembers it: by default until 7 days
   * after its end. For 24 hours after that, a repetition fails with `idempotency_key_reused`. Without a key, only the
   * client's own repetitions are recognized, and a router starts the session in the nearest region.
   */
  key?: string;
  labels?: Record<string, string>;
  /**
   * The conversation in which the task of a queue takes a turn: its handler gets `task.history` and `task.state`. Turns
   * run one at a time, but none waits behind a question to a person.
   */
  conversation?: string;
  /** Sessions with the same lock run one at a time, or as many at once as `lockLimit` says. */
  lock?: string;
  lockLimit?: number;
  /** How long the session holds the lock at least: no more than `lockLimit` begin within that time. */
  lockHold?: Duration;
  /** `replace` cancels the previous such session; `replace_queued` only if that has not begun. By default, `wait`. */
  ifLocked?: "wait" | "refuse" | "replace" | "replace_queued";
  /** Who goes first among those that wait for a lock or a worker. */
  priority?: "highest" | "high" | "normal" | "low" | "lowest";
  /** While tasks wait for a worker, those of sessions with different keys take turns, whatever their priority. */
  fairnessKey?: string;
  /** How many tasks the fairness key gets per turn: 1 to 100, by default 1. */
  fairnessWeight?: number;
  /** How long the session waits before it begins. */
  delay?: Duration;
  /** When the session may begin, instead of a `delay`. */
  startAt?: Date;
  /** By default what the workflow says. */
  durability?: "local" | "geo";
  /** Bounds the session and its descendants together. The workflow's `limits` apply too: the tighter one counts. */
  budget?: Budget;
  /** Such as a customer. The tokens and cost of `budget` then limit what all sessions with this key spend together. */
  budgetKey?: string;
  /** For how long a call counts for the key; by default the workflow's `period`, or else the calendar month. */
  budgetPeriod?: Duration;
}

/** One start of a batch. */
export interface Start extends StartOptions {
  target: Target;
  input?: unknown;
}

export interface WaitOptions {
  /** Ends the wait, but not the session. */
  signal?: AbortSignal;
  /** Ends the wait with a `TimeoutError`, but not the session. */
  timeout?: Duration;
}

/** Which sessions to list. */
export interface SessionFilter {
  status?: Session["status"];
  workflow?: string;
  /** As `key=value`. */
  label?: string;
  parent?: string;
}

/** Amounts that a session may use. */
export interface Limits {
  steps?: number;
  iterations?: number;
  tokens?: number;
  /** In US dollars. */
  costUsd?: number;
  duration?: Duration;
}

/** A limit that is missing or 0 does not apply. */
export interface Budget extends Limits {
  /**
   * At a limit, `stop` fails the session, and `pause` asks for more in the inbox. By default what the workflow says.
   */
  onExceeded?: "stop" | "pause";
  /** How long a pause may last before the session fails. By default what the workflow says, or 7 days. */
  decideWithin?: Duration;
}

export type Pause = documents.Pause;

/** A session that waits for a decision about its budget. */
export type PausedSession = NonNullable<Inbox["paused"]>[number];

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

export interface Session<Output = unknown> {
  id: string;
  status: "queued" | "running" | "waiting" | "completed" | "failed" | "canceled";
  /** Output of a completed session. */
  output: Output;
  /** Why it failed. */
  error?: documents.Failure;
  /** The session that started it, if it is a child. */
  parent?: string;
  /** How many children it has started, if any. */
  children?: number;
  /** While it is paused. Its status is `waiting` then. */
  paused?: Pause;
  /** The session with its steps, as in the HTTP API. */
  details: documents.Session;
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
  data: Record<string, Value>;
  /** RFC 3339; empty for `reset`. */
  at: string;
}

/** A step or a question that waits for a person. */
export type Approval = Inbox["approvals"][number];

/** A page of approvals and paused sessions, oldest first. */
export type Inbox = documents.InboxPage;

export interface DecisionOptions {
  /** May be missing if only one step waits. */
  step?: string;
  /**
   * The digest that was shown with the value. If the value has another, the decision fails with `approval_changed`.
   * Without it, a decision that could be meant for an earlier approval of the session fails with `already_decided`.
   */
  digest?: string;
  reason?: string;
}

export type Call = documents.ModelCall;
