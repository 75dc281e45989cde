// What the agents and workers of a running session write, as it arrives.

import { messages, type Position, pause } from '../api';
import { refresh, whileVisible } from '../load';

type Kind = 'reasoning' | 'text' | 'output';
type Item = { type: string; step?: string; kind?: Kind; text?: string; seq?: number; call?: string };
// `committed` is the event that has made the texts final.
export type Written = Partial<Record<Kind, string>> & { committed?: number; call?: string };

// How many characters are kept of the end of each text, and how many steps whose text is final.
const TAIL_MAX = 16_000;
const FINAL_STEPS_MAX = 100;
// A browser has six connections to a node. Children beyond these streams show their answers once they are final.
const STREAMS_MAX = 3;
const RESUME_MS = 1000;
const REFRESH_MS = 200;

let streams = 0;
let isRefreshDue = false;

// Several items often come together.
function refreshSoon(): void {
  if (isRefreshDue) return;
  isRefreshDue = true;
  setTimeout(() => {
    isRefreshDue = false;
    refresh();
  }, REFRESH_MS);
}

export class LiveText {
  // By the path of the step.
  readonly steps = new Map<string, Written>();
  error = '';
  private position: Position = {};
  private isFollowing = false;

  constructor(
    private readonly url: string,
    private readonly signal: AbortSignal,
    private readonly changed: () => void,
  ) {}

  // Follows the stream until the session ends, the page is hidden or the connection fails. It may be called any time.
  async follow(): Promise<void> {
    if (this.isFollowing || streams >= STREAMS_MAX) return;
    this.isFollowing = true;
    streams += 1;
    try {
      await whileVisible(this.signal, (signal) => this.read(signal));
    } catch (error) {
      if ((error as Error).name !== 'AbortError') this.error = (error as Error).message;
    }
    this.isFollowing = false;
    streams -= 1;
    this.changed();
  }

  private async read(signal: AbortSignal): Promise<void> {
    while (!this.position.isOver) {
      for await (const data of messages(`${this.url}/stream`, signal, this.position)) {
        this.error = '';
        this.apply(JSON.parse(data));
        this.changed();
      }
      // Only the next request tells whether the node is stopping, or the connection was lost.
      if (!this.position.isOver) await pause(RESUME_MS);
    }
    // Nothing follows the id of the end, so the stream of a session that is retried is read from its beginning.
    this.position = {};
  }

  private apply({ type, step: path, kind, text, seq, call }: Item): void {
    if (type === 'ended') this.position.isOver = true;
    if (type === 'ended' || type === 'committed') refreshSoon();
    if (path === undefined) {
      if (type === 'reset') this.steps.clear();
      return;
    }
    const step = this.steps.get(path);
    // The next turn of an agent takes the place of the last.
    const open = step?.committed === undefined ? step : undefined;
    if (type === 'delta' && kind) {
      const joined = (open?.[kind] ?? '') + text;
      const tail = joined.length > TAIL_MAX ? `…${joined.slice(-TAIL_MAX)}` : joined;
      this.steps.set(path, { ...open, call, [kind]: tail });
    } else if (type === 'reset' && open) {
      if (kind) delete open[kind];
      else this.steps.delete(path);
    } else if (type === 'committed' && open) {
      open.committed = seq;
      const final = [...this.steps].filter(([, { committed }]) => committed !== undefined);
      for (const [other] of final.slice(0, -FINAL_STEPS_MAX)) this.steps.delete(other);
    }
  }
}
