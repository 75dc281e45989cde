/** The memory of agents: records in namespaces. */

import type * as messages from "./generated/messages.js";
import { callHttp } from "./http.js";
import { required } from "./names.js";
import type { Nodes } from "./nodes.js";
import { fromMessage, type Given, type Received, toMessage } from "./plain.js";

export type MemoryRecord = Received<messages.Record>;
export type NewRecord = Given<messages.NewRecord>;
export type Namespace = Received<messages.Namespace>;
export type MemorySettings = Given<messages.MemorySettings>;
export type SearchOptions = Omit<Given<messages.SearchRecordsRequest>, "namespace" | "text">;

export interface DocumentOptions {
  /** By default, a name such as `faq.md` means Markdown. */
  format?: "text" | "markdown";
  /** Maximum number of characters of a piece: 100 to 8,000, by default 1,500. */
  pieceChars?: number;
  /** How many characters a piece may repeat from the one before; by default none. */
  overlapChars?: number;
  /** For every piece, which also gets `document`, the name, and `piece`, its number. */
  metadata?: Record<string, unknown>;
}

/** How many pieces a document has, how many of them were written, and how many earlier ones were removed. */
export type ImportedDocument = { pieces: number; written: number; removed: number };

/**
 * A write without a `key` or with `ifVersion` is not repeated once it may have arrived: it fails with `unavailable`.
 */
export class Memory {
  readonly #nodes: Nodes;

  constructor(nodes: Nodes) {
    this.#nodes = nodes;
  }

  /** Writes up to 64 records, all or none, and returns their keys. Creates the namespace if necessary. */
  async write(namespace: string, records: readonly NewRecord[]): Promise<string[]> {
    const request = toMessage<messages.WriteRecordsRequest>("WriteRecordsRequest", { namespace, records });
    const isOnce = records.some(({ key, ifVersion }) => !key || ifVersion !== undefined);
    return (await this.#nodes.call("WriteRecords", request, { isOnce })).keys;
  }

  /**
   * Splits a text into the records `NAME#00001` and so on, which replace those of its earlier import. An empty text
   * removes them. The request may have 1 MiB; `orchestra memory import-documents` takes 8.
   */
  async importDocument(
    namespace: string,
    name: string,
    text: string,
    options: DocumentOptions = {},
  ): Promise<ImportedDocument> {
    const { format, pieceChars, overlapChars, metadata } = options;
    const body = { name, text, format, piece_chars: pieceChars, overlap_chars: overlapChars, metadata };
    const path = `/v1/memory/${encodeURIComponent(required(namespace, "namespace"))}/document`;
    return callHttp(this.#nodes, "PUT", path, { body });
  }

  /** Throws `errors.NotFound` if there is no such record. */
  async get(namespace: string, key: string): Promise<MemoryRecord> {
    return fromMessage("Record", await this.#nodes.call("GetRecord", { namespace, key }));
  }

  /** All records, by key. */
  async *records(namespace: string, options: { prefix?: string } = {}): AsyncGenerator<MemoryRecord> {
    for await (const page of this.#nodes.pages("ListRecords", { namespace, prefix: options.prefix, limit: 100 })) {
      yield* fromMessage("ListRecordsResponse", page).records;
    }
  }

  /** Deletes a record, if it exists. */
  async delete(namespace: string, key: string, options: { ifVersion?: number } = {}): Promise<void> {
    const request = toMessage<messages.DeleteRecordRequest>("DeleteRecordRequest", { ...options, namespace, key });
    await this.#nodes.call("DeleteRecord", request, { isOnce: options.ifVersion !== undefined });
  }

  /** The records that match a text best. Without a text, the newest. */
  async search(
    namespace: string,
    text = "",
    options: SearchOptions = {},
  ): Promise<Received<messages.SearchRecordsResponse>> {
    const request = toMessage<messages.SearchRecordsRequest>("SearchRecordsRequest", { ...options, namespace, text });
    return fromMessage("SearchRecordsResponse", await this.#nodes.call("SearchRecords", request));
  }

  /** What has changed behind `after`, which is the `next` of the previous response. */
  async changes(
    namespace: string,
    options: Omit<Given<messages.ListChangesRequest>, "namespace"> = {},
  ): Promise<Received<messages.ListChangesResponse>> {
    const request = toMessage<messages.ListChangesRequest>("ListChangesRequest", { ...options, namespace });
    return fromMessage("ListChangesResponse", await this.#nodes.call("ListChanges", request));
  }

  /** How many records were written, deleted and expired in the last 90 days. */
  async usage(namespace: string, by: "hour" | "day" = "day"): Promise<Received<messages.GetUsageResponsePeriod>[]> {
    return fromMessage("GetUsageResponse", await this.#nodes.call("GetUsage", { namespace, by })).periods;
  }

  /** All namespaces, by name. */
  async *namespaces(): AsyncGenerator<Namespace> {
    for await (const page of this.#nodes.pages("ListNamespaces", { limit: 500 })) {
      yield* fromMessage("ListNamespacesResponse", page).namespaces;
    }
  }

  async namespace(name: string): Promise<Namespace> {
    return fromMessage("Namespace", await this.#nodes.call("GetNamespace", { name }));
  }

  /** Changes the given settings of a namespace. Creates it if necessary. */
  async configure(name: string, given: MemorySettings): Promise<Namespace> {
    const settings = toMessage<messages.MemorySettings>("MemorySettings", given);
    return fromMessage("Namespace", await this.#nodes.call("ConfigureNamespace", { name, settings }));
  }

  /** Copies a namespace as it is now into a new one. */
  async copy(name: string, to: string): Promise<Received<messages.CopyNamespaceResponse>> {
    return fromMessage(
      "CopyNamespaceResponse",
      await this.#nodes.call("CopyNamespace", { name, to }, { isOnce: true }),
    );
  }

  /** Deletes a namespace with all its records, if it exists. */
  async deleteNamespace(name: string): Promise<void> {
    await this.#nodes.call("DeleteNamespace", { name });
  }
}
