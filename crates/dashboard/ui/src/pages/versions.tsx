// Versions of workers, and whether sessions still need them.

import type { JSX } from 'preact';
import { get } from '../api';
import type * as Api from '../api.generated';
import { Missing, Panel, State } from '../components/layout';
import { Await } from '../components/loaded';
import { Table } from '../components/table';
import { count } from '../format';
import { useLoad } from '../load';

/** Without `isWhole`, the sessions of a region are missing. */
function state({ is_newest: isNewest, sessions, workers }: Api.WorkerVersion, isWhole: boolean): JSX.Element {
  if (isNewest) return <State name="newest" tone="good" />;
  if (sessions === 0) return <State name={isWhole ? 'no longer needed' : 'unknown'} tone="quiet" />;
  return workers === 0 ? <State name="needed, but has no worker" tone="bad" /> : <State name="needed" tone="good" />;
}

/** Nothing unless there are versions. */
export function Versions(): JSX.Element | null {
  const loaded = useLoad(['versions'], (signal) => get<Api.VersionList>('/v1/versions', signal));
  if (!loaded.data?.versions.length) return null;
  return (
    <Panel title="Versions">
      <Await loaded={loaded}>
        {(list) => (
          <>
            <Missing what="sessions" from={[list]} />
            <Table
              rows={list.versions}
              keyOf={({ queue, version }) => JSON.stringify([queue, version])}
              empty="No worker has a version."
              columns={[
                ['Queue', (of) => of.queue, 'text'],
                ['Version', (of) => <strong>{of.version}</strong>, 'text'],
                ['State', (of) => state(of, !list.missing_regions?.length)],
                ['Workers', (of) => count(of.workers), 'number'],
                ['Sessions', (of) => `${count(of.sessions)}${of.has_more ? '+' : ''}`, 'number'],
              ]}
            />
          </>
        )}
      </Await>
    </Panel>
  );
}
