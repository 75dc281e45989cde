// One objective: its percentiles against the target, its budget, and the way from what was slow to the sessions.

import type { JSX } from 'preact';
import { get, type Parameters, withQuery } from '../api';
import type * as Api from '../api.generated';
import { Chart } from '../components/chart';
import { Empty, Filter, Head, Missing, Pager, Panel, Stat, State, Tabs, toneOf } from '../components/layout';
import { Await } from '../components/loaded';
import { amount, getSeries, measure, Percentiles, sessionsOf, Windows } from '../components/series';
import { Table } from '../components/table';
import { count, ms, percent, time } from '../format';
import { useLoad } from '../load';
import { changed, go, link, type PageProps } from '../location';
import { Budget, promise } from './sla';

const GROUPS = ['workflow', 'model', 'provider', 'role', 'tenant', 'region'];
// The indicators whose measurements belong to sessions.
const OF_SESSIONS = [
  'session_start',
  'session_init',
  'session_completion',
  'session_cancellation',
  'session_retry',
  'agent_response',
  'task_duration',
  'provider_fallback',
  'recovery',
];

// The search for the sessions of a slot, or of the whole window. Measurements of the nodes themselves have none.
type Search = ((index: number | null, filter: Parameters) => string) | undefined;

function Histogram({ series, target, search }: { series: Api.Trend; target: number; search: Search }): JSX.Element {
  const { histogram } = series.total;
  if (histogram.length === 0) return <Empty>Nothing was measured.</Empty>;
  const most = Math.max(...histogram.map(({ n }) => n));
  return (
    <div class="histogram">
      {histogram.map(({ up_to_ms: to, n }) => {
        const from = to <= 1 ? 0 : to / 2;
        // A session takes at least as long as its step, and may take any time longer.
        const filter = {
          min_duration_ms: Math.floor(from),
          max_duration_ms: series.indicator === 'session_completion' ? to : null,
        };
        const href = n > 0 ? search?.(null, filter) : undefined;
        const Tag = href ? 'a' : 'div';
        return (
          <Tag key={to} href={href}>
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
  );
}

function Groups({ series, by, query }: { series: Api.Trend; by: string; query: URLSearchParams }): JSX.Element {
  const options = GROUPS.map((name): [string, string] => [name, name]);
  return (
    <Panel title={`By ${by}`} aside={<Tabs compact label="Groups" parameter="by" current={by} options={options} />}>
      <Table
        rows={series.groups}
        empty="Nothing was measured."
        columns={[
          [
            'Name',
            ({ name }) =>
              name && (by !== 'region' || Number.isNaN(Number(name))) ? (
                <a href={changed({ [by]: name })}>{name}</a>
              ) : (
                name || 'none'
              ),
            'text',
          ],
          ['Measured', (group) => count(group.n), 'number'],
          ['Failed', (group) => count(group.failed), 'number'],
          ['Missed', (group) => count(group.missed), 'number'],
          ['P50', (group) => ms(group.p50), 'number'],
          ['P95', (group) => ms(group.p95), 'number'],
          ['P99', (group) => ms(group.p99), 'number'],
          ['Budget left', (group) => <Budget left={group.budget_left} />],
        ]}
      />
      <Pager query={query} next={series.next_offset?.toString()} />
    </Panel>
  );
}

function Details({
  report,
  objective,
  series,
  query,
}: {
  report: Api.ServiceLevels;
  objective: Api.Objective;
  series: Api.Trend;
  query: URLSearchParams;
}): JSX.Element {
  const { total } = series;
  const { points } = total;
  const { target, burn, exhausted_in_seconds: exhausted, worst_minute: worst } = objective;
  const isShare = objective.unit === 'share';
  // With a ratio, `n` includes the failures.
  const measured = isShare ? total.n : total.n + total.failed;
  const show = (n: number | null) => amount(report, series.indicator, n);
  const search: Search = OF_SESSIONS.includes(series.indicator)
    ? (index, filter) => sessionsOf(series, index, { workflow: query.get('workflow'), ...filter })
    : undefined;
  const slow = { min_duration_ms: Math.floor(target) };
  const pick = search && ((index: number) => go(search(index, points[index]?.missed && !isShare ? slow : {})));
  const rate = (value: number | null) => (value === null ? '–' : `${Number(value.toFixed(2))} ×`);
  return (
    <>
      <Missing what="measurements" from={[series]} />
      <div class="stats">
        <Stat label={objective.statistic} value={measure(objective, objective.value)} tone={toneOf(objective.state)}>
          target {measure(objective, target)}
        </Stat>
        <Stat label="Missed the target" value={show(total.missed)}>
          of {show(measured)}; {show(total.failed)} failed
        </Stat>
        <Stat
          label="Error budget left"
          value={percent(total.budget_left, 0)}
          tone={(total.budget_left ?? 0) < 0 && 'bad'}
        >
          {exhausted ? `exhausted in ${ms(1000 * exhausted)}` : worst && `worst minute at ${time(worst.at)}`}
        </Stat>
        <Stat label="Burn rate, 1 h" value={rate(burn['1h'])} tone={(burn['1h'] ?? 0) > 1 && 'wait'}>
          5 min {rate(burn['5m'])}, 24 h {rate(burn['24h'])}
        </Stat>
      </div>
      {!isShare && (
        <Panel title="Percentiles" aside={search && <a href={search(null, slow)}>Sessions slower than the target</a>}>
          <Percentiles series={series} height={220} onPick={pick} />
        </Panel>
      )}
      <div class="halves">
        {isShare ? (
          <Panel title="Measurements">
            <Chart
              label={`${show(measured)} measured, of which ${show(total.missed)} missed`}
              points={points}
              slotSeconds={series.slot_seconds}
              format={count}
              onPick={pick}
              lines={[
                { label: 'Measured', values: points.map(({ n }) => n), color: '--accent', shape: 'bars' },
                { label: 'Missed', values: points.map(({ missed }) => missed), color: '--red', shape: 'bars' },
              ]}
            />
          </Panel>
        ) : (
          <Panel title="Histogram">
            <Histogram series={series} target={target} search={search} />
          </Panel>
        )}
        <Panel title="Burn rate" aside={<span class="quiet">above 1, the budget does not last</span>}>
          <Chart
            label={`The budget burns at ${rate(total.burn)} the rate that would use it up`}
            points={points}
            slotSeconds={series.slot_seconds}
            format={rate}
            onPick={pick}
            lines={[
              { label: 'Burn rate', values: points.map(({ burn }) => burn), color: '--amber', shape: 'bars' },
              { label: 'Limit', values: points.map(() => 1), color: '--red', shape: 'dashed' },
            ]}
          />
        </Panel>
      </div>
    </>
  );
}

export function ObjectivePage({ name, query }: PageProps): JSX.Element {
  const [window, by] = [query.get('window'), query.get('by') || 'workflow'];
  const filters = GROUPS.flatMap((group) => (query.get(group) ? [[group, query.get(group)] as const] : []));
  const loaded = useLoad(['objective-page', JSON.stringify([window, filters])], (signal) =>
    Promise.all([
      get<Api.ServiceLevels>(withQuery('/v1/sla', { window }), signal),
      getSeries({ objective: name, window, ...Object.fromEntries(filters) }, signal),
    ]),
  );
  const grouped = useLoad(['objective-page', String(query)], (signal) =>
    getSeries(
      { objective: name, window, by, offset: query.get('cursor'), points: 'false', ...Object.fromEntries(filters) },
      signal,
    ),
  );
  const objective = loaded.data?.[0].objectives.find((of) => of.name === name);
  return (
    <>
      <Head
        title={
          <>
            {name} {objective && <State name={objective.state} />}
          </>
        }
        above={['Service levels', link('/sla', { window })]}
        about={objective && `${objective.indicator}: ${promise(objective)}`}
      >
        <Windows current={window ?? objective?.window ?? ''} />
      </Head>
      {filters.length > 0 && (
        <p class="row">
          {filters.map(([group, value]) => (
            <Filter key={group} parameter={group}>
              {group} {value}
            </Filter>
          ))}
          <span class="quiet">
            The state, the {objective?.statistic} and the burn rates at the top are those of the whole objective.
          </span>
        </p>
      )}
      <Await loaded={loaded}>
        {([report, series]) =>
          objective && <Details report={report} objective={objective} series={series} query={query} />
        }
      </Await>
      {loaded.data && <Await loaded={grouped}>{(series) => <Groups series={series} by={by} query={query} />}</Await>}
    </>
  );
}
