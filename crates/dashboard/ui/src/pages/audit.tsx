// The audit log: who did what, and who was refused.

import type { JSX } from 'preact';
import { useState } from 'preact/hooks';
import { get, hasStatus, withQuery } from '../api';
import type * as Api from '../api.generated';
import { useRegions } from '../cluster';
import { Act } from '../components/actions';
import { type Entries, Field, Search } from '../components/forms';
import { Empty, Facts, Head, Notice, Pager, State, Tabs, Time } from '../components/layout';
import { Await } from '../components/loaded';
import { Table } from '../components/table';
import { count, plural, words } from '../format';
import { useLoad } from '../load';
import { changed, go, type PageProps } from '../location';

const HOUR_MS = 3_600_000;
const PAGE_SIZE = 50;
// A node compares only so many rows with the filters for one answer, so a page may take several.
const ANSWERS_MAX = 10;
const PERIODS: [string, string][] = [
  ['', 'All'],
  ['1', 'Last hour'],
  ['24', 'Last day'],
  ['168', 'Last week'],
];
const DECISIONS: Record<string, string> = {
  approve: 'Approve step',
  edit: 'Edit and approve step',
  reject: 'Reject step',
};
const OUTCOMES: [string, string][] = [
  ['', 'Any'],
  ['true', 'Denied'],
];

// The log has `CreateToken` for what people call "Create token".
const spoken = (action: string) => action.replace(/(?<=.)[A-Z]/g, (letter) => ` ${letter.toLowerCase()}`);
const recorded = (text = '') => text.trim().replace(/(?:^|\s+)(.)/g, (_, letter) => letter.toUpperCase());

// One operation makes all decisions about approvals. An entry without the decision may stand for any of them.
function titleOf({ action = '', request = '' }: Api.AuditEntry): string {
  const decision = /^\{"decision":"(\w+)"/.exec(request)?.[1] ?? '';
  return action === 'ApproveStep' ? (DECISIONS[decision] ?? 'Decide step') : spoken(action);
}

// Null if the cluster keeps no log.
async function readPage(query: URLSearchParams, signal: AbortSignal): Promise<Api.AuditPage | null> {
  const { subject, tenant, action, object, denied, hours, cursor, region } = Object.fromEntries(query);
  const since = Number(hours) ? new Date(Date.now() - Number(hours) * HOUR_MS).toISOString() : null;
  const filters = { subject, tenant, action, object, denied, since, newest_first: true };
  const read = (before: string | number | undefined, limit: number) =>
    get<Api.AuditPage>(withQuery('/v1/audit', { ...filters, before, limit }), signal, region);
  const page = await read(cursor, PAGE_SIZE).catch((error) => (hasStatus(error, 404) ? null : Promise.reject(error)));
  for (let answers = 1; page?.more && page.entries.length < PAGE_SIZE && answers < ANSWERS_MAX; answers += 1) {
    const { entries, next, more } = await read(page.next, PAGE_SIZE - page.entries.length);
    Object.assign(page, { entries: [...page.entries, ...entries], next, more });
  }
  return page;
}

function describe({ intact, rows, node, findings, more_findings: hasMore, stale }: Api.AuditVerdict): string {
  const found = findings.map(({ fault, from, to }) => `${words(fault)} from row ${from} to ${to}`).join('; ');
  if (!intact) return `The chain on ${node} is broken: ${found}${hasMore ? '; and more' : ''}.`;
  return `The chain of ${plural(rows, 'row')} on ${node} is intact${stale ? ', but may lack the latest ones' : ''}.`;
}

function Details({ entry }: { entry: Api.AuditEntry }): JSX.Element {
  const { request, roles, credential, address, protocol, request_id: requestId, node, seq } = entry;
  return (
    <details class="fold">
      <summary>Details</summary>
      <Facts
        facts={[
          ['Roles', roles?.join(', ')],
          ['Credential', credential],
          ['From', address && `${address}${protocol ? `, over ${protocol === 'grpc' ? 'gRPC' : 'HTTP'}` : ''}`],
          ['At the node', node],
          ['Request id', requestId],
          ['Row', seq ? count(seq) : 'not chained yet'],
        ]}
      />
      {request && <pre>{request}</pre>}
    </details>
  );
}

function EntryTable({ entries, empty }: { entries: Api.AuditEntry[]; empty: string }): JSX.Element {
  const who = ({ subject, tenant, address, node }: Api.AuditEntry) => (
    <>
      {subject ? (
        <a href={changed({ subject })}>{subject}</a>
      ) : address ? (
        `Unknown, from ${address}`
      ) : (
        `The node ${node}`
      )}
      <small>{tenant}</small>
    </>
  );
  const what = (entry: Api.AuditEntry) => (
    <>
      <a href={changed({ action: entry.action })}>{titleOf(entry)}</a>{' '}
      {Number(entry.count) > 1 && `${count(entry.count)} times`}
      <small>{entry.object}</small>
      <Details entry={entry} />
    </>
  );
  const outcome = ({ outcome = 'unknown', suspect, error }: Api.AuditEntry) => (
    <>
      <State name={outcome} /> {suspect && <State name="suspect" tone="bad" />}
      <small>{error && words(error)}</small>
    </>
  );
  return (
    <Table
      rows={entries}
      keyOf={({ id, seq }) => id || String(seq)}
      empty={empty}
      columns={[
        ['Time', ({ at }) => <Time at={at} />],
        ['Who', who, 'text'],
        ['Action', what, 'text'],
        ['Outcome', outcome],
      ]}
    />
  );
}

// Each region has a log of its own.
function RegionTabs({ current = '' }: { current?: string }): JSX.Element {
  const loaded = useRegions();
  const names = loaded.data?.regions.map(({ name }): [string, string] => [name, name]);
  if (!names) return <Notice>{loaded.error && `Cannot list the regions: ${loaded.error.message}`}</Notice>;
  return <Tabs compact label="Regions" parameter="region" current={current} options={[['', 'Nearest'], ...names]} />;
}

export function Audit({ query }: PageProps): JSX.Element {
  const { subject, tenant, action = '', object, denied, hours, region } = Object.fromEntries(query);
  const loaded = useLoad(['audit', String(query)], (signal) => readPage(query, signal));
  const [verdict, setVerdict] = useState<Api.AuditVerdict & { at: string; region?: string }>();
  const verify = async () => {
    setVerdict(undefined);
    const found = await get<Api.AuditVerdict>('/v1/audit/verify', undefined, region);
    setVerdict({ ...found, at: new Date().toISOString(), region });
    if (!found.intact) throw new Error('The chain is broken.');
    return 'Verified the chain.';
  };
  const search = (entries: Entries) => go(changed({ ...entries, action: recorded(entries.action) }));
  return (
    <>
      <Head title="Audit log" about="Newest first.">
        <RegionTabs current={region} />
        {loaded.data && (
          <Act subject="Verify the chain" action={verify}>
            Verify the chain
          </Act>
        )}
      </Head>
      {verdict && verdict.region === region && (
        <Notice tone={verdict.intact ? (verdict.stale ? 'wait' : 'good') : 'bad'}>
          <Time at={verdict.at} />: {describe(verdict)}
        </Notice>
      )}
      {loaded.data !== null && (
        <Search query={query} onSearch={search}>
          <Field label="Who" name="subject" value={subject} />
          <Field label="Tenant" name="tenant" value={tenant} />
          <Field label="Action" name="action" value={spoken(action)} placeholder="Create token" />
          <Field label="Concerning" name="object" value={object} placeholder="a name or an id" />
          <Field label="Outcome" name="denied" value={denied} options={OUTCOMES} />
          <Field label="Period" name="hours" value={hours} options={PERIODS} />
        </Search>
      )}
      <Await loaded={loaded}>
        {(page) =>
          page === null ? (
            <div class="panel">
              <Empty>
                This cluster keeps no audit log. Add <code>[audit]</code> to the configuration of its nodes.
              </Empty>
            </div>
          ) : (
            <>
              <Notice tone="wait">{page.stale && 'This node may lack the latest entries.'}</Notice>
              <Notice tone="wait">{page.more_waiting && 'Earlier entries that wait for a quorum are left out.'}</Notice>
              <div class="panel">
                <EntryTable
                  entries={[...page.waiting, ...page.entries]}
                  empty={page.more ? 'None so far: the next page looks further back.' : 'No entry matches.'}
                />
              </div>
              <Pager query={query} next={page.more ? String(page.next) : null} />
            </>
          )
        }
      </Await>
    </>
  );
}
