// The service levels, outages and cost of a calendar month, and the files that a customer can be sent.

import type { JSX } from 'preact';
import { getAll, may, whoAmI, withQuery } from '../api';
import type * as Api from '../api.generated';
import { Download } from '../components/download';
import { Field, Search } from '../components/forms';
import { Head, Panel } from '../components/layout';
import { Await } from '../components/loaded';
import {
  ByRegion,
  budgetColumn,
  Gaps,
  getReport,
  Outages,
  objectiveKey,
  promise,
  regionName,
  stateColumn,
  Takeovers,
  valueColumn,
} from '../components/objectives';
import { amount, CostTotals, isPartial, measure, monthName } from '../components/series';
import { AllTenants, Statement } from '../components/statement';
import { Table } from '../components/table';
import { time } from '../format';
import { objectiveLink } from '../links';
import { useLoad } from '../load';
import { link, type PageProps } from '../location';

// The current month and 13 full ones.
const MONTHS_KEPT = 14;
// Single calls are kept for the current month and two full ones.
const MONTHS_OF_CALLS = 3;
// A printed report has to say on which day and in which zone its times are.
const DATED = new Intl.DateTimeFormat(undefined, { dateStyle: 'medium', timeStyle: 'long', hourCycle: 'h23' });

// The last months, newest first, by the clock of the cluster.
function lastMonths(at: string, length: number): string[] {
  const now = new Date(at);
  const first = (back: number) => new Date(Date.UTC(now.getUTCFullYear(), now.getUTCMonth() - back));
  return Array.from({ length }, (_, back) => first(back).toJSON().slice(0, 7));
}

// The form loads apart from the report, so that another month can be chosen when the report of one is refused.
function Choice({ query }: { query: URLSearchParams }): JSX.Element {
  const read = (signal: AbortSignal) =>
    Promise.all([
      getReport({ window: '1m' }, signal),
      may('tenants.read') ? getAll('/v1/tenants', (page: Api.TenantList) => page.tenants, signal) : null,
    ]);
  const loaded = useLoad(['months and tenants', may('tenants.read')], read, { everyMs: 60_000 });
  const tenant = query.get('tenant') ?? '';
  return (
    <Await loaded={loaded}>
      {([{ at, records_since: since }, tenants]) => {
        const months = lastMonths(at, MONTHS_KEPT).filter((month) => month >= (since ?? '').slice(0, 7));
        const names = tenants && [...new Set(['', ...tenants.map(({ tenant: name }) => name), tenant])];
        return (
          <Search query={query} submit="Show">
            <Field
              label="Month"
              name="month"
              value={query.get('month') || months[0]}
              options={months.map((month) => [month, monthName(month)])}
            />
            {names && (
              <Field label="Tenant" name="tenant" value={tenant} options={names.map((name) => [name, name || 'All'])} />
            )}
          </Search>
        );
      }}
    </Await>
  );
}

type MonthProps = { report: Api.ServiceLevels; month: string; tenant: string | null };

function Objectives({ report, month, tenant }: MonthProps): JSX.Element {
  const isShort = isPartial(report);
  const name = (objective: Api.Objective) => (
    <>
      <a href={objectiveLink(objective.name, { window: month, tenant, region: regionName(report, objective.region) })}>
        <strong>{objective.name}</strong>
      </a>
      <small>{promise(report, objective)}</small>
    </>
  );
  const ifMeasured = (objective: Api.Objective, n: number) =>
    objective.n + objective.failed > 0 ? amount(report, objective.indicator, n) : null;
  return (
    <Table
      rows={report.objectives}
      keyOf={objectiveKey}
      empty="No objective applies to this tenant."
      columns={[
        ['Objective', name, 'text'],
        stateColumn(isShort),
        valueColumn('Reached', isShort),
        ['Measured', (objective) => ifMeasured(objective, objective.n), 'number'],
        ['Failed', (objective) => ifMeasured(objective, objective.failed), 'number'],
        ['Within target', (objective) => measure({ unit: 'share' }, objective.compliance), 'number'],
        budgetColumn(isShort),
      ]}
    />
  );
}

function Month({ report, month, tenant }: MonthProps): JSX.Element {
  const customer = tenant || (may('tenants.read') ? undefined : whoAmI()?.tenant);
  const csv = (route: string) => withQuery(route, { window: month, tenant, format: 'csv' });
  return (
    <>
      <Gaps report={{ ...report, maintenance: report.maintenance.filter((period) => period.in_period) }} />
      {report.cost && (
        <CostTotals cost={report.cost} isShort={isPartial(report)} href={link('/cost', { window: month, tenant })}>
          of {customer ?? 'all tenants'}
        </CostTotals>
      )}
      {customer ? <Statement month={month} tenant={customer} /> : <AllTenants month={month} />}
      <Outages report={report} />
      <Takeovers report={report} />
      <Panel title="Objectives">
        <Objectives report={report} month={month} tenant={tenant} />
      </Panel>
      <ByRegion report={report} />
      <div class="row actions">
        <Download url={csv('/v1/sla')} file={`service-levels-${month}.csv`}>
          Download the objectives as CSV
        </Download>
        {lastMonths(report.at, MONTHS_OF_CALLS).includes(month) && (
          <Download url={csv('/v1/sla/calls')} file={`calls-${month}.csv`}>
            Download the calls as CSV
          </Download>
        )}
      </div>
    </>
  );
}

function describe({ at, period, records_since: since }: Api.ServiceLevels): string {
  const isLate = since && period && Date.parse(since) > Date.parse(period.since);
  const bounds = [isLate && `recorded since ${time(since)}`, `as of ${DATED.format(new Date(at))}`];
  return `${[`${monthName(period?.since ?? at)} (months are those of UTC)`, ...bounds.filter(Boolean)].join(', ')}.`;
}

export function Report({ query }: PageProps): JSX.Element {
  const [window, tenant] = [query.get('month') || 'month', query.get('tenant')];
  const loaded = useLoad(['report', window, tenant], (signal) => getReport({ window, tenant }, signal));
  return (
    <>
      <Head title={`Monthly report${tenant ? ` of ${tenant}` : ''}`} about={loaded.data && describe(loaded.data)}>
        <button type="button" onClick={() => print()}>
          Print
        </button>
      </Head>
      <Choice query={query} />
      <Await loaded={loaded}>
        {(report) => <Month report={report} month={(report.period?.since ?? report.at).slice(0, 7)} tenant={tenant} />}
      </Await>
    </>
  );
}
