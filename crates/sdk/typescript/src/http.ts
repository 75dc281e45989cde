/** The requests that only the HTTP API has. They travel over the gRPC connection. */

import { status } from "@grpc/grpc-js";
import { asCallError } from "./connection.js";
import type * as documents from "./generated/documents.js";
import type * as messages from "./generated/messages.js";
import { parse, stringify, type Value } from "./json.js";
import { required } from "./names.js";
import type { Nodes } from "./nodes.js";
import { toMessage } from "./plain.js";

const RETRYABLE: Record<number, status> = { 429: status.RESOURCE_EXHAUSTED, 503: status.UNAVAILABLE };

export interface HttpOptions {
  body?: unknown;
  /** The header `Idempotency-Key`. Without one, a `POST` that may have arrived is not repeated. */
  key?: string;
  signal?: AbortSignal;
}

export async function callHttp(nodes: Nodes, method: string, path: string, options: HttpOptions = {}): Promise<Value> {
  const { body, key, signal } = options;
  const body_json = body === undefined ? "" : await stringify(body, "the body");
  const check = (response: messages.CallHttpResponse) => {
    if (response.status < 400) return;
    const { code = "internal", detail = `status ${response.status}` } = parse(response.body_json || "{}");
    throw asCallError(RETRYABLE[response.status] ?? status.UNKNOWN, code, detail, response.retry_after_ms);
  };
  const request = { method: method.toUpperCase(), path, body_json, idempotency_key: key };
  const response = await nodes.call("CallHttp", request, { signal, check, isOnce: request.method === "POST" && !key });
  return parse(response.body_json || "null");
}

/** What all sessions of a tenant may use in a month. */
export interface TenantBudget {
  tokens?: number;
  costUsd?: number;
  onExceeded?: "stop" | "pause";
}

function keyPath(key: string): string {
  return `/v1/budget-keys?key=${encodeURIComponent(required(key, "key"))}`;
}

export class Budgets {
  readonly #nodes: Nodes;

  constructor(nodes: Nodes) {
    this.#nodes = nodes;
  }

  /** The budget of the caller's tenant and what it has used, or those of all tenants. */
  list(options: { allTenants?: boolean } = {}): Promise<documents.BudgetList> {
    return callHttp(this.#nodes, "GET", `/v1/budgets${options.allTenants ? "?all_tenants=true" : ""}`);
  }

  /** Sets what a tenant may spend in a month. What is not given stays as it is. */
  async set(tenant: string, budget: TenantBudget): Promise<void> {
    const body = toMessage<messages.Budget>("Budget", budget);
    await callHttp(this.#nodes, "PUT", `/v1/budgets/${encodeURIComponent(required(tenant, "tenant"))}`, { body });
  }

  /** The budget keys that have spent something in their periods, in the order of their names. */
  async *keys(): AsyncGenerator<documents.KeyBalance> {
    const query = new URLSearchParams({ limit: "500" });
    for (;;) {
      const page: documents.BudgetKeyPage = await callHttp(this.#nodes, "GET", `/v1/budget-keys?${query}`);
      yield* page.keys;
      if (page.next_cursor === null) return;
      query.set("cursor", page.next_cursor);
    }
  }

  /** What a budget key has spent in its period, which may be nothing. */
  async key(key: string): Promise<documents.KeyBalance> {
    return (await callHttp(this.#nodes, "GET", keyPath(key))).keys[0];
  }

  /** Removes what a budget key has spent. The sessions that it has paused go on. */
  async resetKey(key: string): Promise<void> {
    await callHttp(this.#nodes, "DELETE", keyPath(key));
  }

  async remove(tenant: string): Promise<void> {
    await callHttp(this.#nodes, "DELETE", `/v1/budgets/${encodeURIComponent(required(tenant, "tenant"))}`);
  }
}
