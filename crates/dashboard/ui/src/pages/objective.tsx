// One objective or indicator: its measurements against the target, its budget, and the way to their sessions.

import type { JSX } from 'preact';
import { may, type Parameters } from '../api';
import type * as Api from '../api.generated';
import { Behind, notableIn, sessionsColumn, sessionsIn } from '../components/behind';
import { Chart, type Line } from '../components/chart';
import {
  Filters,
  filtersOf,
  GroupName,
  GroupTabs,
  groupingsOf,
  hasRegions,
  nameOfGrouping,
} from '../components/groups';
import { Empty, Head, Pager, Panel, Stat } from '../components/layout';
import { Await, Stale, useIsStale } from '../components/loaded';
import {
  Budget,
  Gaps,
  getReport,
  hasBudget,
  indicatorName,
  Outages,
  promise,
  regionName,
  statisticName,
  Takeovers,
  Verdict,
} from '../components/objectives';
import {
  amount,
  atLeast,
  getSeries,
  isPartial,
  measure,
  measuredIn,
  Percentiles,
  type Series,
  Windows,
  windowName,
} from '../components/series';
import { Table } from '../components/table';
import { capital, count, ms, NONE, percent, time } from '../format';
import { isOfSessions, type Selection } from '../links';
import { useLoad } from '../load';
import { link, type PageProps } from '../location';

// `covers` has the labels that the objective selects by itself.
type Subject = { report: Api.ServiceLevels; objective?: Api.Objective; covers: Selection; series: Series };
// `limitMs` is the target of the objective, or the limit of the alert that has led here.
type Props = Subject & { limitMs: number | null };

const rate = (value: number | null) => (value === null ? NONE : `${Number(value.toFixed(2))}×`);

function Histogram({ series, limitMs }: Props): JSX.Element {
  const { histogram } = series.total;
  const most = Math.max(...histogram.map(({ n }) => n));
  const target = limitMs ?? Number.POSITIVE_INFINITY;
  const bars = histogram.map(({ up_to_ms: to, n }) => {
    const from = to <= 1 ? 0 : to / 2;
    const isOwn = series.own?.total.histogram.some((own) => own.up_to_ms === to && own.n > 0);
    return { from, to, n, list: isOwn ? sessionsIn(series, { fromMs: from }) : undefined };
  });
  const hint = bars.some(({ list }) => list) && (
    <span class="quiet">a bar opens the sessions that took at least as long</span>
  );
  return (
    <Panel title="Histogram" aside={hint}>
      <div class="histogram">
        {bars.map(({ from, to, n, list }) => {
          const Tag = list ? 'a' : 'div';
          return (
            <Tag key={to} href={list?.href} title={list?.text}>
              <span>
                {ms(from)} to {ms(to)}
              </span>
              <span class="track">
                {n > 0 && (
                  <span
                    class={`bar ${from >= target ? 'failed' : to > target ? 'wait' : 'model'}`}
                    style={{ width: `${(100 * n) / most}%` }}
                  />
                )}
              </span>
              <span class="took">{count(n)}</span>
            </Tag>
          );
        })}
      </div>
    </Panel>
  );
}

function Totals({ report, objective, series }: Props): JSX.Element {
  const { total } = series;
  const [isShort, measured] = [isPartial(report), measuredIn(series, total)];
  const show = (n?: number | null) => amount(report, series.indicator, n ?? null);
  if (!objective) {
    return (
      <div class="stats">
        <Stat label="Measured" value={atLeast(measured, isShort, show)} />
        <Stat label="Failed" value={atLeast(total.failed, isShort, show)} tone={total.failed > 0 && 'bad'}>
          {percent(total.failed / measured, 1)} of those measured
        </Stat>
        {total.p95 !== null && (
          <Stat label="P95" value={ms(total.p95)}>
            P50 {ms(total.p50)}, longest {ms(total.max)}
          </Stat>
        )}
      </div>
    );
  }
  const { state, target, burn, exhausted_in_seconds: exhausted, worst_minute: worst } = objective;
  const isOverspent = hasBudget(objective) && (total.budget_left ?? 0) < 0;
  const worstAt = worst && Boolean(total.missed) && `worst minute at ${time(worst.at)}`;
  const outlook = exhausted ? `used up in ${ms(1000 * exhausted)}` : worstAt;
  return (
    <div class="stats">
      <Stat
        label={statisticName(objective)}
        value={measure(objective, objective.value)}
        tone={state === 'breached' ? 'bad' : state === 'met' && !isShort && 'good'}
      >
        {isShort && 'in part; '}target {measure(objective, target)}
      </Stat>
      <Stat label="Missed the target" value={total.missed === null ? NONE : atLeast(total.missed, isShort, show)}>
        of {show(measured)}
        {total.failed > 0 && `; ${show(total.failed)} failed`}
      </Stat>
      <Stat
        label="Error budget left"
        value={
          isOverspent ? 'overspent' : isShort || !hasBudget(objective) ? 'not known' : percent(total.budget_left, 0)
        }
        tone={isOverspent && 'bad'}
      >
        {outlook}
      </Stat>
      <Stat label="Burn rate, 1 h" value={rate(burn['1h'])} tone={(burn['1h'] ?? 0) > 1 && 'wait'}>
        5 min {rate(burn['5m'])}, 24 h {rate(burn['24h'])}
      </Stat>
    </div>
  );
}

function Charts(props: Props): JSX.Element {
  const { report, objective, series, limitMs } = props;
  const { total } = series;
  const { points } = total;
  const hasDurations = total.histogram.length > 0 && objective?.unit !== 'share';
  const show = (n: number) => amount(report, series.indicator, n);
  const linkOf = series.own && ((slot: string) => notableIn(series, limitMs, { slot })[0]);
  const common = { points, slotSeconds: series.slot_seconds, linkOf };
  const counts: Line[] = [
    { label: 'Measured', values: points.map((point) => measuredIn(series, point)), color: '--accent', shape: 'bars' },
    { label: 'Failed', values: points.map(({ failed }) => failed), color: '--red', shape: 'bars' },
  ];
  const burns: Line[] = [
    { label: 'Burn rate', values: points.map(({ burn }) => burn), color: '--amber', shape: 'bars' },
    { label: 'Limit', values: points.map(() => 1), color: '--red', shape: 'dashed' },
  ];
  return (
    <>
      {hasDurations && (
        <Panel title="Percentiles">
          <Percentiles series={series} height={220} limitMs={limitMs} />
        </Panel>
      )}
      <div class="halves">
        {hasDurations && <Histogram {...props} />}
        {!(hasDurations && objective) && (
          <Panel title="Measurements">
            <Chart
              {...common}
              label={`${show(measuredIn(series, total))} measured, of which ${show(total.failed)} failed`}
              format={show}
              lines={counts}
            />
          </Panel>
        )}
        {objective && (
          <Panel title="Burn rate" aside={<span class="quiet">above 1, the budget does not last</span>}>
            <Chart
              {...common}
              label={`The budget burns at ${rate(total.burn)} the rate that would use it up`}
              format={rate}
              lines={burns}
            />
          </Panel>
        )}
      </div>
    </>
  );
}

// The measurements of nodes have no labels, and those of requests only a tenant.
function groupingsFor({ indicator, labels }: Series, query: URLSearchParams): string[] {
  const ofCalls = ['agent_response', 'provider_fallback'].includes(indicator) ? ['model', 'provider', 'role'] : [];
  if (isOfSessions(indicator)) return groupingsOf(['workflow', ...ofCalls], labels, query);
  return [indicator === 'api_latency' && may('tenants.read') && 'tenant', hasRegions(query) && 'region'].filter(
    (name) => name !== false,
  );
}

function Groups(props: Props & { asked: Parameters; query: URLSearchParams }): JSX.Element | null {
  const { report, objective, covers, series: whole, limitMs, asked, query } = props;
  const groupings = groupingsFor(whole, query);
  const by = groupings.find((name) => name === query.get('by')) ?? groupings[0] ?? '';
  const parameters = { ...asked, by, offset: query.get('cursor'), points: 'false' };
  const loaded = useLoad(['series', parameters], (signal) => getSeries(parameters, signal, covers));
  const show = (n: number | null) => amount(report, whole.indicator, n);
  const hasDurations = whole.total.p50 !== null;
  const table = (series: Series) => (
    <>
      <Table
        rows={series.groups}
        keyOf={({ name }) => name}
        empty="Nothing was measured."
        columns={[
          ['Name', ({ name }) => <GroupName by={by} name={name} />, 'text'],
          ['Measured', (group) => show(measuredIn(series, group)), 'number'],
          ['Failed', (group) => show(group.failed), 'number'],
          objective?.unit === 'ms' && ['Missed', (group) => show(group.missed), 'number'],
          hasDurations && ['P50', (group) => ms(group.p50), 'number'],
          hasDurations && ['P95', (group) => ms(group.p95), 'number'],
          hasDurations && ['P99', (group) => ms(group.p99), 'number'],
          !!objective &&
            hasBudget(objective) && [
              'Budget left',
              (group) => <Budget left={group.budget_left} isShort={isPartial(series)} />,
            ],
          sessionsColumn(series, (group) => notableIn(series, limitMs, { group })),
        ]}
      />
      <Pager query={query} next={series.next_offset?.toString()} />
    </>
  );
  return (
    <Panel title={`By ${nameOfGrouping(by)}`} aside={<GroupTabs current={by} groupings={groupings} />}>
      <Await loaded={loaded}>{table}</Await>
    </Panel>
  );
}

function Details(props: Props & { asked: Parameters; query: URLSearchParams }): JSX.Element {
  const { report, series, limitMs, query } = props;
  const isMeasured = measuredIn(series, series.total) > 0;
  const none = isPartial(report) ? 'Those that have answered have measured nothing' : 'Nothing was measured';
  return (
    <>
      <Gaps
        report={series.indicator === 'uptime' ? report : { ...report, maintenance: [] }}
        region={query.get('region')}
      />
      {isMeasured ? (
        <>
          <Totals {...props} />
          <Behind series={series} limitMs={limitMs} />
          <Charts {...props} />
        </>
      ) : (
        <div class="panel">
          <Empty>
            {none} in {windowName(series.window)}. A longer window may have more.
          </Empty>
        </div>
      )}
      {series.indicator === 'uptime' && <Outages report={report} />}
      {['uptime', 'data_persistence'].includes(series.indicator) && <Takeovers report={report} />}
      {isMeasured && groupingsFor(series, query).length > 0 && <Groups {...props} />}
    </>
  );
}

async function read(asked: Parameters, signal: AbortSignal): Promise<Subject> {
  const { window, tenant, region } = asked;
  const first = await getReport({ window, tenant, region }, signal);
  const objective = first.objectives.find(({ name }) => name === asked.objective);
  const covers = { ...objective?.covers, region: regionName(first, objective?.region) };
  const series = await getSeries(asked, signal, covers);
  // Unless a window is asked for, a report lists the outages and takeovers of this month.
  const isOfIncidents = ['uptime', 'data_persistence'].includes(series.indicator);
  const isOther = isOfIncidents && first.period?.name !== series.window;
  const report = isOther ? await getReport({ window: series.window, tenant, region }, signal) : first;
  return { report, objective, covers, series };
}

export function ObjectivePage({ name, query }: PageProps): JSX.Element {
  const [window, filters] = [query.get('window'), filtersOf(query)];
  const isIndicator = query.get('view') === 'indicator';
  const asked = { [isIndicator ? 'indicator' : 'objective']: name, window, ...filters };
  const loaded = useLoad(['objective', asked], (signal) => read(asked, signal));
  const { report, objective, series } = loaded.data ?? {};
  const limitMs = objective
    ? objective.unit === 'ms'
      ? objective.target
      : null
    : Number(query.get('limit_ms')) || null;
  const isNarrowed = Object.keys(filters).some((label) => !['tenant', 'region'].includes(label));
  const title = (
    <Stale.Provider value={useIsStale() || loaded.isStale === true}>
      {isIndicator ? capital(indicatorName(name)) : name}{' '}
      {report && objective && <Verdict objective={objective} isShort={isPartial(report)} />}
    </Stale.Provider>
  );
  return (
    <>
      <Head
        title={title}
        above={['Service levels', link('/sla', { window })]}
        about={report && objective && `${capital(indicatorName(objective.indicator))}: ${promise(report, objective)}`}
      >
        <Windows current={window ?? series?.window ?? ''} />
      </Head>
      <Filters filters={filters}>
        {objective &&
          isNarrowed &&
          `The state, the ${statisticName(objective)} and the burn rates at the top are those of the whole objective.`}
      </Filters>
      <Await loaded={loaded}>
        {(subject) => <Details {...subject} limitMs={limitMs} asked={asked} query={query} />}
      </Await>
    </>
  );
}
