// Loading and refreshing, on TanStack Query. What is shown is read again when the node reports a change, after every
// action, and every few seconds anyway.

import { QueryClient, type QueryFilters, type QueryKey, useQuery } from '@tanstack/preact-query';
import { useRef } from 'preact/hooks';
import { isRefusal, may, messages, pause } from './api';

const REFRESH_MS = 5000;
// Minimum time between two refreshes for changes that the node reports.
const REFRESH_MIN_MS = 1500;
// A node that hangs gives no error, so a result also counts as stale when the next one is this late.
const OVERDUE_MS = 10_000;

export type Loaded<T> = {
  data?: T;
  // That of the last attempt. `data` is then from an earlier one.
  error?: Error;
  // When `data` was read.
  readAt?: number;
  // Whether `data` may no longer be true.
  isStale?: boolean;
};

type Options = {
  // Reads at this interval, whatever the node reports.
  everyMs?: number;
  // For what never changes, or costs money to read.
  once?: boolean;
};

export const client = new QueryClient({
  defaultOptions: {
    // The browser's idea of being offline says nothing about a node on the same machine.
    mutations: { networkMode: 'always', gcTime: 0 },
    // Nothing is kept for a page that was left: on return it would show an old state as the present one.
    queries: {
      networkMode: 'always',
      gcTime: 0,
      retry: false,
      structuralSharing: false,
      refetchOnWindowFocus: 'always',
    },
  },
});

// The result of `load`. `key` names all that it depends on, and components with the same key share one request.
export function useLoad<T>(
  key: QueryKey,
  load: (signal: AbortSignal) => Promise<T>,
  { everyMs, once = false }: Options = {},
): Loaded<T> {
  const interval = everyMs ?? REFRESH_MS;
  const { data, error, dataUpdatedAt, errorUpdateCount, isStale } = useQuery({
    queryKey: key,
    queryFn: ({ signal }) => load(signal),
    staleTime: once ? 'static' : interval + OVERDUE_MS,
    refetchInterval: ({ state }) => (!once || (state.error && !isRefusal(state.error)) ? interval : false),
    meta: { isTimed: everyMs !== undefined },
  });
  // Until there is data, each new attempt clears the error, although it may hang as the last one did.
  const lastError = useRef<Error>(undefined);
  lastError.current = error ?? (errorUpdateCount > 0 ? lastError.current : undefined);
  if (data === undefined) return { error: lastError.current };
  return { data, error: error ?? undefined, readAt: dataUpdatedAt, isStale: isStale || error !== null };
}

// Reads again all that is shown. A read that is under way may have missed the change, so another follows it.
export function refresh(): void {
  if (document.hidden) return;
  for (const { queryKey, state } of client.getQueryCache().findAll({ type: 'active' })) {
    const read = () => refetch({ queryKey, exact: true });
    read().then(state.fetchStatus === 'fetching' ? read : undefined);
  }
}

// Reads never overlap, and a slow one is not given up for the next.
const refetch = (filters: QueryFilters) =>
  client.refetchQueries({ ...filters, type: 'active' }, { cancelRefetch: false });

// Follows the changes of the node until `signal` aborts. While that stream is broken, only the timers refresh.
export async function listen(signal: AbortSignal): Promise<void> {
  let [isDue, earliest] = [false, 0];
  const changed = async () => {
    if (isDue) return;
    isDue = true;
    await pause(earliest - performance.now());
    [isDue, earliest] = [false, performance.now() + REFRESH_MIN_MS];
    refetch({ predicate: ({ meta }) => !meta?.isTimed });
  };
  while (!signal.aborted && may('cluster.read')) {
    await whileVisible(signal, async (visible) => {
      for await (const _ of messages('/v1/changes', visible)) changed();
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
