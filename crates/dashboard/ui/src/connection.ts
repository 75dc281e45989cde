// Who the caller is, and whether the node answers and can serve. The frame asks that all the time, for every page.

import { useEffect, useRef } from 'preact/hooks';
import { hasNoRegion, hasStatus, identify, isDenial } from './api';
import type { CallerStatus } from './api.generated';
import { client, listen, refresh, useLoad } from './load';

const KEY = 'caller';
const POLL_MS = 2000;

export type Connection = {
  // As of the last answer.
  caller?: CallerStatus;
  // Why the user has to sign in.
  denial?: Error;
  // Why there is no answer, and when the last one came.
  outage?: { error: Error; since?: number; isOfRegions: boolean };
  hasLostQuorum: boolean;
  // Whether anything that a page has read may no longer be true.
  isInDoubt: boolean;
};

export function useConnection(): Connection {
  const { data: caller, error, readAt } = useLoad([KEY], identify, { everyMs: POLL_MS });
  const denial = isDenial(error) ? error : undefined;
  // A node that refuses because of a rate limit is there.
  const isOut = error && !denial && !(caller && hasStatus(error, 429));
  const outage = isOut ? { error, since: readAt, isOfRegions: hasNoRegion(error) } : undefined;
  const hasLostQuorum = caller?.quorum_lost === true;
  return { caller, denial, outage, hasLostQuorum, isInDoubt: hasLostQuorum || Boolean(outage ?? denial) };
}

// For after a sign-in, which need not wait for the next poll.
export const askAgain = (): Promise<void> => client.refetchQueries({ queryKey: [KEY] });

// For the frame: also keeps what the pages have read in step with the connection. `identity` changes when somebody
// else signs in, and `grant` when the caller's rights do.
export function useFollowedConnection(): Connection & { identity?: string; grant?: string } {
  const connection = useConnection();
  const { caller, isInDoubt } = connection;
  const identity = caller && JSON.stringify([caller.tenant, caller.subject]);
  const grant = caller && JSON.stringify([caller.rights, caller.suspended_at]);
  const { current: last } = useRef<{ identity?: string }>({});
  useEffect(() => {
    // One region may refuse a token that it has yet to learn, so the status decides.
    addEventListener('unauthenticated', () => client.refetchQueries({ queryKey: [KEY] }, { cancelRefetch: false }));
  }, []);
  useEffect(() => {
    if (identity && last.identity === identity) refresh();
    else if (last.identity) client.resetQueries({ predicate: ({ queryKey }) => queryKey[0] !== KEY });
    last.identity = identity;
  }, [identity, grant, isInDoubt]);
  useEffect(() => {
    const changed = new AbortController();
    listen(changed.signal);
    return () => changed.abort();
  }, [identity, grant]);
  return { ...connection, identity, grant };
}
