/** Tokens that a page in a browser may hold. */

import { randomUUID } from "node:crypto";
import type { Request } from "./connection.js";
import { type Duration, milliseconds } from "./duration.js";
import { callHttp } from "./http.js";
import type { Nodes } from "./nodes.js";
import type { StartOptions } from "./sessions.js";

export type TokenRight = "stream" | "read" | "signal" | "approve" | "cancel" | "send" | "history" | "score";

export interface TokenOptions {
  /** By default `stream`, and for a conversation with a `queue` or a `workflow` also `send`. */
  rights?: readonly TokenRight[];
  /** By default an hour, and at most a day. */
  ttl?: Duration;
}

export interface ConversationTokenOptions extends TokenOptions, Omit<StartOptions, "key" | "conversation"> {
  /** Each message starts a task on this queue. */
  queue?: string;
  /** Each message starts this workflow. */
  workflow?: string;
  /** The fields of the input that a message cannot choose, such as the customer. The page can read them. */
  input?: Record<string, unknown>;
}

export async function makeToken(nodes: Nodes, of: string, options: TokenOptions, start?: object): Promise<string> {
  const ttl = options.ttl === undefined ? undefined : `${Math.ceil(milliseconds(options.ttl, "ttl"))}ms`;
  const body = { rights: options.rights, ttl, start };
  // With a key, it is repeated at another node.
  return (await callHttp(nodes, "POST", `${of}/token`, { body, key: randomUUID() })).token;
}

/** A start as the HTTP API takes it, unless nothing is given. */
export function startOfMessages(
  request: Request<"StartSession">,
  options: ConversationTokenOptions,
): object | undefined {
  const { workflow, queue, input, labels } = options;
  const fields = Object.entries({ ...request, workflow, queue, input, labels }).filter(([, value]) => value);
  return fields.length > 0 ? Object.fromEntries(fields) : undefined;
}
