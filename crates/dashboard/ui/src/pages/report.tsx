// The service levels, outages and cost of a calendar month, and the files that a customer can be sent.

import type { JSX } from 'preact';
import { get, getBlob, getLocal, may, type Parameters, whoAmI, withQuery } from '../api';
import type * as Api from '../api.generated';
import { Act } from '../components/actions';
import { Field, Search } from '../components/forms';
import { Head, Panel, State } from '../components/layout';
import { Await } from '../components/loaded';
import { amount, CostTotals, measure } from '../components/series';
import { regionColumn, Table } from '../components/table';
import { save } from '../components/values';
import { count, percent, utcTime } from '../format';
import { useLoad } from '../load';
import { link, type PageProps } from '../location';
import { ByRegion, Gaps, promise } from './sla';

// The current month and 13 full ones.
const MONTHS_KEPT = 14;
const MONTH = new Intl.DateTimeFormat('en', { month: 'long', year: 'numeric', timeZone: 'UTC' });

const minutes = (value: number) => value.toFixed(2);

// The months that have records, newest first, by the clock of the cluster.
function keptMonths({ at, records_since: since }: Api.ServiceLevels): [string, string][] {
  const now = new Date(at);
  const [year, current] = [now.getUTCFullYear(), now.getUTCMonth()];
  return Array.from({ length: MONTHS_KEPT }, (_, back) => new Date(Date.UTC(year, current - back)))
    .map((first): [string, string] => [first.toJSON().slice(0, 7), MONTH.format(first)])
    .filter(([month]) => month >= (since ?? '').slice(0, 7));
}

// It loads by itself, so that another month can be chosen when one is refused.
function Choice({ query }: { query: URLSearchParams }): JSX.Element | null {
  const read = (signal: AbortSignal) =>
    Promise.all([
      get<Api.ServiceLevels>('/v1/sla?window=1m', signal),
      may('tenants.read') ? getLocal<Api.TenantList>('/v1/tenants', signal) : null,
    ]);
  const { data } = useLoad(['choice'], read, { everyMs: 60_000 });
  if (!data) return null;
  const [months, tenant] = [keptMonths(data[0]), query.get('tenant') ?? ''];
  const tenants = data[1] && [...new Set(['', ...data[1].tenants.map((of) => of.tenant), tenant])];
  return (
    <Search query={query} submit="Show">
      <Field label="Month" name="month" value={query.get('month') || months[0]?.[0]} options={months} />
      {tenants && (
        <Field label="Tenant" name="tenant" value={tenant} options={tenants.map((name) => [name, name || 'All'])} />
      )}
    </Search>
  );
}

// A link cannot send the token, so the page fetches each file.
function Downloads({ month, tenant }: { month: string; tenant: string | null }): JSX.Element {
  const download = (route: string, name: string, parameters: Parameters) => async () =>
    save(await getBlob(withQuery(route, { tenant, ...parameters })), `${name}-${month}.${parameters.format}`);
  // A statement is always one tenant's.
  const customer = tenant || whoAmI()?.tenant;
  const statement = (format: string) =>
    download('/v1/sla/statement', customer ? `statement-${customer}` : 'statement', { month, format });
  const table = { window: month, format: 'csv' };
  return (
    <div class="row actions">
      <Act action={statement('html')}>Statement{customer && ` of ${customer}`} as HTML</Act>
      <Act action={statement('csv')}>Statement{customer && ` of ${customer}`} as CSV</Act>
      <Act action={download('/v1/sla/calls', 'calls', table)}>Calls as CSV</Act>
      <Act action={download('/v1/sla', 'service-levels', table)}>Download as CSV</Act>
    </div>
  );
}

function Incidents({ outages, takeovers, downtime_minutes: downtime }: Api.ServiceLevels): JSX.Element {
  return (
    <>
      {downtime != null && (
        <Panel title="Outages" aside={<span class="quiet">{minutes(downtime)} minutes of downtime</span>}>
          <Table
            rows={outages}
            columns={[
              ['From', (of) => utcTime(of.from)],
              ['Until', (of) => (of.open ? <State name="open" /> : utcTime(of.until))],
              regionColumn(outages),
              ['Minutes', (of) => minutes(of.minutes), 'number'],
            ]}
          />
        </Panel>
      )}
      {takeovers.length > 0 && (
        <Panel title="Forced takeovers">
          <Table
            rows={takeovers}
            columns={[
              ['At', (of) => utcTime(of.at)],
              regionColumn(takeovers),
              ['Epoch', (of) => of.epoch, 'number'],
              ['Lost sessions', (of) => (of.lost_sessions === null ? 'not known' : count(of.lost_sessions)), 'number'],
            ]}
          />
        </Panel>
      )}
    </>
  );
}

function describe({ at, period, records_since: since }: Api.ServiceLevels): string {
  const month = MONTH.format(new Date(period?.since ?? at));
  const isPartial = since && period && Date.parse(since) > Date.parse(period.since);
  const bounds = [isPartial && `recorded since ${utcTime(since)}`, !period?.past && `until ${utcTime(at)}`];
  return `${[`Service levels and cost of ${month} in UTC`, ...bounds.filter(Boolean)].join(', ')}.`;
}

export function Report({ query }: PageProps): JSX.Element {
  const [window, tenant] = [query.get('month') || 'month', query.get('tenant')];
  const loaded = useLoad(['report', String(query)], (signal) =>
    get<Api.ServiceLevels>(withQuery('/v1/sla', { window, tenant }), signal),
  );
  return (
    <>
      <Head title={`Monthly report${tenant ? ` of ${tenant}` : ''}`} about={loaded.data && describe(loaded.data)}>
        <button type="button" onClick={() => print()}>
          Print
        </button>
      </Head>
      <Choice query={query} />
      <Await loaded={loaded}>
        {(report) => (
          <>
            <Gaps report={{ ...report, maintenance: report.maintenance.filter((of) => of.in_period) }} />
            {report.cost && (
              <CostTotals cost={report.cost} href={link('/cost', { window, tenant })}>
                of {tenant || (may('tenants.read') ? 'all tenants' : 'all workflows')}
              </CostTotals>
            )}
            <Panel title="Objectives">
              <Table
                rows={report.objectives}
                columns={[
                  ['Objective', (of) => <strong>{of.name}</strong>, 'text'],
                  ['Promised', promise],
                  ['Reached', (of) => measure(of, of.value), 'number'],
                  ['State', (of) => <State name={of.state} />],
                  ['Measured', (of) => amount(report, of.indicator, of.n), 'number'],
                  ['Failed', (of) => amount(report, of.indicator, of.failed), 'number'],
                  ['Within target', (of) => percent(of.compliance), 'number'],
                  ['Budget left', (of) => percent(of.budget_left, 0), 'number'],
                ]}
              />
            </Panel>
            <ByRegion {...report} />
            <Incidents {...report} />
            <Downloads month={(report.period?.since ?? report.at).slice(0, 7)} tenant={tenant} />
          </>
        )}
      </Await>
    </>
  );
}
