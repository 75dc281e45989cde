// The audit log: who did what, and who was refused.

import type { JSX } from 'preact';
import { useState } from 'preact/hooks';
import { get, withQuery } from '../api';
import type * as Api from '../api.generated';
import { Act } from '../components/actions';
import { Field, Search } from '../components/forms';
import { Head, Notice, Pager, State, Time } from '../components/layout';
import { Await } from '../components/loaded';
import { Table } from '../components/table';
import { plural, words } from '../format';
import { useLoad } from '../load';
import type { PageProps } from '../location';

const HOUR_MS = 3_600_000;
const PERIODS: [string, string][] = [
  ['1', 'Last hour'],
  ['24', 'Last day'],
  ['168', 'Last week'],
  ['all', 'All'],
];

function Verdict({ intact, rows, node, findings }: Api.AuditVerdict): JSX.Element {
  const found = findings.map(({ fault, from, to }) => `${words(fault)} from row ${from} to ${to}`).join('; ');
  return (
    <Notice tone={intact ? 'good' : 'bad'}>
      {intact
        ? `The chain of ${plural(rows, 'row')} on ${node} is intact.`
        : `The chain on ${node} is broken: ${found}.`}
    </Notice>
  );
}

export function Audit({ query }: PageProps): JSX.Element {
  const [subject, tenant, action, denied, after] = ['subject', 'tenant', 'action', 'denied', 'cursor'].map((name) =>
    query.get(name),
  );
  const hours = query.get('hours') || '24';
  const loaded = useLoad(['audit', String(query)], (signal) => {
    const since = Number(hours) ? new Date(Date.now() - Number(hours) * HOUR_MS).toISOString() : null;
    return get<Api.AuditPage>(withQuery('/v1/audit', { subject, tenant, action, denied, after, since }), signal);
  });
  const [verdict, setVerdict] = useState<Api.AuditVerdict>();
  return (
    <>
      <Head title="Audit log" about="Oldest first.">
        {loaded.data && <Act action={async () => setVerdict(await get('/v1/audit/verify'))}>Verify the chain</Act>}
      </Head>
      {verdict && <Verdict {...verdict} />}
      <Search query={query}>
        <Field label="Subject" name="subject" value={subject} />
        <Field label="Tenant" name="tenant" value={tenant} />
        <Field label="Action" name="action" value={action} />
        <Field
          label="Outcome"
          name="denied"
          value={denied}
          options={[
            ['', 'Any'],
            ['true', 'Denied'],
          ]}
        />
        <Field label="Period" name="hours" value={hours} options={PERIODS} />
      </Search>
      <Await loaded={loaded}>
        {({ entries, waiting, stale, more, next }) => (
          <>
            <Notice tone="wait">{stale && 'This node may lack the latest entries.'}</Notice>
            <div class="panel">
              <Table
                rows={[...entries, ...waiting]}
                empty={more ? 'None on this page.' : 'No entry matches.'}
                columns={[
                  ['Time', (entry) => <Time at={entry.at} />],
                  [
                    'Who',
                    (entry) => (
                      <>
                        {entry.subject ?? (entry.address ? 'unknown' : `node ${entry.node}`)}
                        <small>{[entry.tenant, entry.address].filter(Boolean).join(' · ')}</small>
                      </>
                    ),
                    'text',
                  ],
                  [
                    'Action',
                    (entry) => (
                      <>
                        <strong>{entry.action}</strong> {entry.count > 1 && `${entry.count} ×`}
                        <small>{entry.object}</small>
                      </>
                    ),
                    'text',
                  ],
                  [
                    'Outcome',
                    (entry) => (
                      <>
                        <State name={entry.outcome} /> {entry.suspect && <State name="suspect" tone="bad" />}
                        <small>{entry.error}</small>
                      </>
                    ),
                  ],
                ]}
              />
            </div>
            <Pager query={query} next={more ? String(next) : null} />
          </>
        )}
      </Await>
    </>
  );
}
