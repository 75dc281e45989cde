/** The stream of a session: what its agents and workers write, while they write it. */

import type * as messages from "./generated/messages.js";

/** An agent writes `text` and `reasoning`, and a worker `output`. */
export type StreamKind = "text" | "reasoning" | "output";

/** Who writes. `call` identifies a call of a model; in a handler, each has a `step` of its own. */
type Writer = { id: string; step: string; dispatch: number; agent?: string; call?: string };
/** What an event says. It is final. */
type Fact = { id: string; step: string; seq: number };
/** `toolCall` pairs a result with the latest call that has it. */
type ToolUse = { agent?: string; tool: string; toolCall: string };

/** An item of a session's stream. Its `id` is opaque, and serves to resume after it. */
export type StreamItem =
  /** Append `text` to what the step has of this kind. `offset` counts bytes of UTF-8. */
  | (Writer & { type: "delta"; kind: StreamKind; offset: number; text: string })
  /**
   * Discard what the step has got since its last `committed`, or only one `kind`. Without `step`, discard everything.
   */
  | { id: string; type: "reset"; step?: string; call?: string; kind?: StreamKind; reason: string }
  /** What the step has got is final, and `seq` is its event. An agent with `turn` has called tools, and goes on. */
  | (Writer & { type: "committed"; seq: number; turn?: number })
  /** `arguments` are JSON, shortened above 16 KiB. */
  | (Fact & ToolUse & { type: "tool_called"; call?: string; arguments: string })
  /** `result` is a text or JSON, shortened above 16 KiB. */
  | (Fact & ToolUse & { type: "tool_result"; result: string; failed: boolean })
  /** Decide with `step` and `digest`. `value` is JSON, and absent above 64 KiB. */
  | (Fact &
      Partial<ToolUse> & {
        type: "approval_requested";
        digest: string;
        prompt?: string;
        value?: string;
        until?: string;
      })
  /** Ends each `approval_requested`, also one that nobody has decided. */
  | (Fact & { type: "approval_decided"; decision: "approve" | "edit" | "reject" | "expired" | "canceled" })
  /** The session waits at a limit, such as `key_cost`, and fails at `until`. */
  | { id: string; type: "paused"; seq: number; reason: string; until?: string }
  /** It goes on after a limit. */
  | { id: string; type: "resumed"; seq: number }
  /** The last item. `reason` is the code of the error, if the session has failed. */
  | { id: string; type: "ended"; status: "completed" | "failed" | "canceled"; reason?: string };

const TYPES = [
  "delta",
  "reset",
  "committed",
  "tool_called",
  "tool_result",
  "approval_requested",
  "approval_decided",
  "paused",
  "resumed",
  "ended",
];
const KINDS = ["text", "reasoning", "output"];

/** The item in a message; none if its type or kind is of a later release. */
export function toItem(message: messages.StreamItem): StreamItem | undefined {
  // Names with `_` say which optional fields are set.
  const fields = Object.entries(message).filter(([name, value]) => !name.startsWith("_") && value !== null);
  const item = Object.fromEntries(fields.map(([name, value]) => [name === "tool_call" ? "toolCall" : name, value]));
  return TYPES.includes(item.type) && KINDS.includes(item.kind ?? "text") ? (item as StreamItem) : undefined;
}

type Texts = Partial<Record<StreamKind, string>>;

/** What the steps of a session have written. Give it all items of a stream: it applies the resets. */
export class StreamText {
  readonly #steps = new Map<string, { committed?: Texts; open?: Texts }>();

  add(item: StreamItem): void {
    if (item.type !== "delta" && item.type !== "reset" && item.type !== "committed") return;
    if (item.step === undefined) {
      this.#steps.clear();
      return;
    }
    const step = this.#steps.get(item.step) ?? {};
    this.#steps.set(item.step, step);
    if (item.type === "delta") {
      step.open ??= {};
      step.open[item.kind] = (step.open[item.kind] ?? "") + item.text;
    } else if (item.type === "committed") {
      [step.committed, step.open] = [step.open, undefined];
    } else if (item.kind) {
      delete step.open?.[item.kind];
    } else {
      step.open = undefined;
    }
  }

  /** The paths of the steps, in the order of their first items. */
  get steps(): string[] {
    return [...this.#steps.keys()];
  }

  /** What a step is writing, or else what it has last committed. */
  get(step: string, kind: StreamKind = "text"): string {
    const found = this.#steps.get(step);
    return (found?.open ?? found?.committed)?.[kind] ?? "";
  }
}

export interface PrintOptions {
  /** By default `process.stdout`. */
  to?: { write(text: string): unknown };
  /** By default all. */
  kinds?: readonly StreamKind[];
}

/** Prints items as `Client.printStream` describes. */
export async function printStream(items: AsyncIterable<StreamItem>, options: PrintOptions = {}): Promise<void> {
  const { to = process.stdout, kinds = KINDS } = options;
  /** The kinds that each step has shown since its last `committed`. */
  const shown = new Map<string, Set<StreamKind>>();
  /** The label of the line that is not finished. */
  let current: string | undefined;
  const endLine = () => {
    if (current !== undefined) to.write("\n");
    current = undefined;
  };
  const print = (label: string, text: string) => {
    if (current !== label) endLine();
    for (const line of text.split(/(?<=\n)/)) {
      to.write(printable(current === undefined ? `${label} | ${line}` : line));
      current = line.endsWith("\n") ? undefined : label;
    }
  };
  try {
    for await (const item of items) {
      if (item.type === "delta" && item.text && kinds.includes(item.kind)) {
        shown.set(item.step, (shown.get(item.step) ?? new Set<StreamKind>()).add(item.kind));
        // The path of a handler's call does not tell its agent.
        const agent = item.step.split("/").at(-1) === item.agent ? undefined : item.agent?.replaceAll("\n", " ");
        const note = item.kind === "reasoning" ? "reasoning" : agent;
        print(note ? `${item.step} (${note})` : item.step, item.text);
      } else if (item.type === "committed") {
        if (shown.get(item.step)?.size) endLine();
        shown.get(item.step)?.clear();
      } else if (item.type === "reset") {
        for (const step of item.step === undefined ? shown.keys() : [item.step]) {
          const open = shown.get(step);
          if (item.step !== undefined && !(item.kind ? open?.delete(item.kind) : open?.size)) continue;
          if (!item.kind) open?.clear();
          endLine();
          print(step, `[${item.reason}: the text above is discarded]\n`);
        }
        if (item.step === undefined) shown.clear();
      }
    }
  } finally {
    endLine();
  }
}

/** Text of models and workers must not steer a terminal. */
function printable(text: string): string {
  const escaped = (character: string) => `\\u{${character.charCodeAt(0).toString(16)}}`;
  return text.replaceAll("\r\n", "\n").replace(/(?![\n\t])[\p{Cc}\u202a-\u202e\u2066-\u2069]/gu, escaped);
}
