// How a page shows what it has loaded, and that this may no longer be true.

import { type ComponentChildren, createContext, type JSX } from 'preact';
import { useContext } from 'preact/hooks';
import { ApiError } from '../api';
import { time } from '../format';
import type { Loaded } from '../load';

// Within it, nothing is green: `State`, `Stat` and `Meter` turn grey, because nobody knows whether they still hold.
export const Stale = createContext(false);

export const useIsStale = (): boolean => useContext(Stale);

function trouble({ error, readAt, isStale }: Loaded<unknown>): string | undefined {
  if (!isStale || readAt === undefined)
    return error && (error instanceof ApiError ? error.message : `Cannot load: ${error.message}`);
  return `Not refreshed since ${time(readAt)}: ${error?.message ?? 'the answer is overdue'}`;
}

type Props<T> = { loaded: Loaded<T>; children: (data: T, isStale: boolean) => ComponentChildren };

// Draws what has been loaded, below the reason why it is missing or old.
export function Await<T>({ loaded, children }: Props<T>): JSX.Element {
  const { data, error } = loaded;
  const isWithinStale = useIsStale();
  const isStale = isWithinStale || loaded.isStale === true;
  // What surrounds it has given the reason already.
  const text = isWithinStale && data !== undefined ? undefined : trouble(loaded);
  return (
    <Stale.Provider value={isStale}>
      {text && (
        <p class="notice bad" role="alert">
          {text}
        </p>
      )}
      {data !== undefined ? children(data, isStale) : !error && <p class="empty loading">Loading …</p>}
    </Stale.Provider>
  );
}
