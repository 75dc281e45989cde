// What concerns every page, above it and always in view: no connection, no quorum, or a suspended tenant.

import type { JSX } from 'preact';
import { isRouted, may, Unreachable } from '../api';
import type { Connection } from '../connection';
import { time } from '../format';
import { link } from '../location';
import type { Children, Tone } from './layout';

function Banner({ tone, title, children }: Children & { tone: Tone; title: string }): JSX.Element {
  return (
    <p class={`banner ${tone}`} role="alert">
      <strong>{title}.</strong> {children}
    </p>
  );
}

function Outage({ error, since, isOfRegions }: NonNullable<Connection['outage']>): JSX.Element {
  const title = `No connection${isOfRegions ? ' to any region' : ''}${since ? ` since ${time(since)}` : ''}`;
  const server = isRouted() ? 'router' : 'node';
  const failure = error instanceof Unreachable ? 'does not answer' : `cannot serve this page: ${error.message}`;
  return (
    <Banner tone="bad" title={title}>
      {isOfRegions ? 'The regions are down, or have lost their quorum.' : `The ${server} ${failure}.`}{' '}
      {since && 'What you see may be out of date.'} The page keeps trying.
    </Banner>
  );
}

export function Banners({ connection: { caller, outage, hasLostQuorum } }: { connection: Connection }): JSX.Element {
  return (
    <div class="banners">
      {outage && <Outage {...outage} />}
      {hasLostQuorum && !outage && (
        <Banner tone="bad" title="No quorum">
          Too few nodes reach each other. Some or all sessions stand still, and requests fail, until they are back.{' '}
          {may('cluster.read') && <a href={link('/cluster')}>See the nodes.</a>}
        </Banner>
      )}
      {caller?.suspended_at && (
        <Banner tone="wait" title={`The tenant ${caller.tenant} has been suspended since ${time(caller.suspended_at)}`}>
          Sessions under way go on. It can only read, cancel or delete sessions, and revoke tokens, until an
          administrator resumes it.
        </Banner>
      )}
    </div>
  );
}
