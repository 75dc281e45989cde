// Loading and refreshing. What is shown is read again when the node reports a change, and every few seconds anyway.

import { useEffect, useRef, useState } from 'preact/hooks';
import { may, messages, pause } from './api';

const REFRESH_MS = 5000;
// Minimum time between two refreshes that the user has not caused.
const REFRESH_MIN_MS = 1500;

export type Loaded<T> = { data?: T; error?: Error };
export type Action = { run: (work: () => Promise<unknown>) => Promise<void>; isBusy: boolean; error: string };

const changes = new EventTarget();

// Reads again at once all that is shown.
export function refresh(): void {
  changes.dispatchEvent(new Event('refresh'));
}

document.addEventListener('visibilitychange', refresh);

// Follows the changes of the node until `signal` aborts. While that stream is broken, only the timer refreshes.
export async function listen(signal: AbortSignal): Promise<void> {
  while (!signal.aborted && may('cluster.read')) {
    await whileVisible(signal, async (visible) => {
      for await (const _ of messages('/v1/changes', visible)) changes.dispatchEvent(new Event('change'));
    }).catch(() => {});
    await pause(REFRESH_MS);
  }
}

// A browser has only six connections to a node for all its tabs, so one that is hidden lets go of its streams.
export async function whileVisible(signal: AbortSignal, follow: (signal: AbortSignal) => Promise<void>): Promise<void> {
  if (document.hidden) return;
  const visible = new AbortController();
  document.addEventListener('visibilitychange', () => visible.abort(), { signal: visible.signal });
  await follow(AbortSignal.any([signal, visible.signal])).finally(() => visible.abort());
}

// Calls `read` now, and then whenever its result may be out of date. Calls never overlap.
export async function keepReading(signal: AbortSignal, read: () => Promise<void>, everyMs?: number): Promise<void> {
  for (let isFirst = true; !signal.aborted; isFirst = false) {
    const round = new AbortController();
    const next = (type: string) =>
      new Promise((resolve) => changes.addEventListener(type, resolve, { signal: round.signal }));
    const [asked, change] = [next('refresh'), next('change')];
    if (isFirst || !document.hidden) await read();
    const due = everyMs ? pause(everyMs) : Promise.race([pause(REFRESH_MS), pause(REFRESH_MIN_MS).then(() => change)]);
    await Promise.race([asked, due]);
    round.abort();
  }
}

// The result of `load` for this `key`. After a failure, the last result stays beside the error.
export function useLoad<T>(
  key: string,
  load: (signal: AbortSignal) => Promise<T>,
  { everyMs, once = false }: { everyMs?: number; once?: boolean } = {},
): Loaded<T> {
  const [state, setState] = useState<Loaded<T> & { key?: string }>({});
  const latest = useRef(load);
  latest.current = load;
  useEffect(() => {
    const shown = new AbortController();
    const { signal } = shown;
    const read = async () => {
      try {
        const data = await latest.current(signal);
        if (!signal.aborted) setState({ key, data });
      } catch (error) {
        if (!signal.aborted) setState((last) => ({ ...(last.key === key && last), key, error: error as Error }));
      }
    };
    if (once) read();
    else keepReading(signal, read, everyMs);
    return () => shown.abort();
  }, [key, everyMs, once]);
  return state.key === key ? state : {};
}

// Runs what a user has asked for, one request at a time, and then refreshes the page.
export function useAction(): Action {
  const [state, setState] = useState({ isBusy: false, error: '' });
  const isRunning = useRef(false);
  const run = async (work: () => Promise<unknown>) => {
    if (isRunning.current) return;
    isRunning.current = true;
    setState({ isBusy: true, error: '' });
    let error = '';
    try {
      await work();
    } catch (thrown) {
      error = (thrown as Error).message;
    }
    isRunning.current = false;
    setState({ isBusy: false, error });
    refresh();
  };
  return { run, ...state };
}
