// Measurements over time, as the pages of service levels, cost and workflows show them.

import type { JSX } from 'preact';
import { get, isRouted, may, type Parameters, whoAmI, withQuery } from '../api';
import type { Cost, Objective, ServiceLevels, Trend } from '../api.generated';
import { count, ms, percent, plural, usd } from '../format';
import { isOfSessions, type Selection } from '../links';
import { useNodeNames } from '../nodes';
import { notableIn, sessionsIn } from './behind';
import { Chart, type Line } from './chart';
import { type Children, Missing, Notice, Stat, Tabs } from './layout';

// A trend with what it was asked for. A caller may see the figures of all tenants, but only the sessions of its own:
// `own` has their measurements, and `others` counts the rest.
export type Series = Trend & { selection: Selection; by?: string; own?: Trend; others: number };
type Gapped = { missing_regions?: string[]; nodes_missing?: number[] };

const WINDOWS = ['5m', '1h', '6h', '24h', '3d', '30d', 'month'];
const UNITS: Record<string, string> = { m: 'minute', h: 'hour', d: 'day' };
const MONTH = new Intl.DateTimeFormat('en', { month: 'long', year: 'numeric', timeZone: 'UTC' });
const LABELS = ['tenant', 'workflow', 'version', 'role', 'provider', 'model', 'region'];
const GROUPS_MAX = 1000;

export const getTrend = ({ region, ...parameters }: Parameters, signal: AbortSignal): Promise<Trend> =>
  get<Trend>(withQuery('/v1/sla/series', parameters), signal, region ? String(region) : undefined);

// With an objective whose statistic is a ratio, `n` includes the failures.
export const measuredIn = ({ objective }: Trend, { n, failed }: { n: number; failed: number }): number =>
  objective?.unit === 'share' ? n : n + failed;

// `covers` has the labels that the objective in `parameters` selects by itself.
export async function getSeries(parameters: Parameters, signal: AbortSignal, covers: Selection = {}): Promise<Series> {
  const trend = await getTrend(parameters, signal);
  const given = Object.entries(parameters).filter(([name, value]) => value && LABELS.includes(name));
  const selection: Selection = { ...covers, ...Object.fromEntries(given) };
  const [tenant, measured] = [whoAmI()?.tenant, measuredIn(trend, trend.total)];
  const series = { ...trend, selection, by: parameters.by as string | undefined, others: 0 };
  if (!may('sessions.read') || !isOfSessions(trend.indicator) || measured === 0) return series;
  if (selection.tenant === tenant || !may('tenants.read')) return { ...series, own: trend };
  if (selection.tenant) return { ...series, others: measured };
  // The objective itself may be unknown to this tenant, so its window has to be named.
  const [{ by, points }, { window }] = [parameters, trend];
  const limit = points === 'false' ? GROUPS_MAX : 1;
  const own = await getTrend({ ...selection, indicator: trend.indicator, tenant, window, by, points, limit }, signal);
  return { ...series, own, others: Math.max(0, measured - measuredIn(own, own.total)) };
}

// A share is rounded down, so that it never appears to reach a target that it misses, nor 100 % after an outage.
export const measure = ({ unit }: Pick<Objective, 'unit'>, value: number | null): string =>
  unit === 'share' ? percent(value && Math.floor(value * 1e5 + 1e-6) / 1e5, 3) : ms(value);

// A number of measurements. From feature level 5 on, those of uptime are seconds.
export function amount(report: ServiceLevels, indicator: string, n: number | null): string {
  const isTime = indicator === 'uptime' && report.downtime_minutes != null && n !== null;
  return isTime ? (n === 0 ? '0 s' : ms(1000 * n)) : count(n);
}

export const monthName = (at: string | Date): string => MONTH.format(new Date(at));

// Such as "the last 5 minutes", "this month" or "January 2027".
export function windowName(window: string): string {
  const [, number, unit = ''] = /^(\d+)([mhd])$/.exec(window) ?? [];
  if (number) return `the last ${number === '1' ? UNITS[unit] : `${number} ${UNITS[unit]}s`}`;
  return window === 'month' ? 'this month' : /^\d{4}-(0[1-9]|1[0-2])$/.test(window) ? monthName(window) : window;
}

// `first` is the text for the choice of no window.
export function Windows({ current, first }: { current: string; first?: string }): JSX.Element {
  const options = WINDOWS.map((name): [string, string] => [name, name]);
  if (first) options.unshift(['', first]);
  if (current && !WINDOWS.includes(current)) options.push([current, windowName(current).replace('the last ', '')]);
  return <Tabs compact label="Window" parameter="window" current={current} options={options} />;
}

// Whether a region or a node has not contributed to a response.
export const isPartial = ({ missing_regions: regions, nodes_missing: nodes }: Gapped): boolean =>
  Boolean(regions?.length || nodes?.length);

// `names` are those of the nodes that did not respond.
export function SilentNodes({ names }: { names?: string }): JSX.Element {
  return <Notice>{names && `Nodes not responding: ${names}. What only they have measured is missing.`}</Notice>;
}

// A router does not say in which region a missing node is, and each region numbers its nodes by itself.
export function SeriesGaps({ series, what }: { series: Gapped; what: string }): JSX.Element {
  const [nodes, { nodes_missing: ids = [] }] = [useNodeNames(), series];
  return (
    <>
      <Missing what={what} from={[series]} />
      <SilentNodes names={isRouted() && ids.length > 0 ? count(ids.length) : nodes.list(ids)} />
    </>
  );
}

export function Outcomes({ series }: { series: Series }): JSX.Element {
  const { points, n, failed } = series.total;
  const lines: Line[] = [
    { label: 'Ended', values: points.map((point) => point.n + point.failed), color: '--accent', shape: 'bars' },
    { label: 'Failed', values: points.map((point) => point.failed), color: '--red', shape: 'bars' },
  ];
  const label = `${count(n)} sessions completed and ${count(failed)} failed in ${windowName(series.window)}`;
  return (
    <Chart
      label={label}
      points={points}
      slotSeconds={series.slot_seconds}
      lines={lines}
      format={count}
      linkOf={(slot) => sessionsIn(series, {}, { slot })}
    />
  );
}

// `limitMs` is the duration that should not be reached.
type PercentilesProps = { series: Series; height?: number; limitMs?: number | null };

export function Percentiles({ series, height, limitMs }: PercentilesProps): JSX.Element {
  const { total } = series;
  const { points } = total;
  const lines: Line[] = [
    { label: 'P50', values: points.map(({ p50 }) => p50), color: '--teal' },
    { label: 'P95', values: points.map(({ p95 }) => p95), color: '--accent' },
    { label: 'P99', values: points.map(({ p99 }) => p99), color: '--amber' },
  ];
  if (limitMs != null) {
    const label = series.objective ? 'Target' : 'Limit';
    lines.push({ label, values: points.map(() => limitMs), color: '--red', shape: 'dashed' });
  }
  return (
    <Chart
      label={`P50 ${ms(total.p50)}, P95 ${ms(total.p95)} and P99 ${ms(total.p99)} in ${windowName(series.window)}`}
      points={points}
      slotSeconds={series.slot_seconds}
      lines={lines}
      format={ms}
      height={height}
      linkOf={(slot) => notableIn(series, limitMs, { slot })[0]}
    />
  );
}

// A sum, of which some terms may be missing.
export const atLeast = (value: number, isShort: boolean, format = count): string =>
  isShort ? (value > 0 ? `≥ ${format(value)}` : 'not known') : format(value);

// Calls without a price are not free.
export const costOf = (cost: Cost, isShort = false): string =>
  atLeast(cost.cost_microusd, isShort || cost.unpriced_calls > 0, usd);

// `children` are the note below the cost. `isShort` says that a region or a node is missing.
type TotalsProps = Children & { cost: Cost; href?: string; isShort?: boolean };

export function CostTotals({ cost, href, isShort = false, children }: TotalsProps): JSX.Element {
  const caveats = Object.entries({
    'without a price': cost.unpriced_calls,
    estimated: cost.estimated_calls,
    interrupted: cost.interrupted_calls,
    'repeated after a change of leader': cost.repeated_attempts,
  }).flatMap(([what, n]) => (n > 0 ? `${count(n)} ${what}` : []));
  return (
    <div class="stats">
      <Stat label="Cost" value={costOf(cost, isShort)} href={href}>
        {children}
      </Stat>
      <Stat label="Calls" value={atLeast(cost.calls, isShort)} tone={cost.unpriced_calls > 0 && 'wait'}>
        {caveats.join(', ') || (cost.calls > 0 && 'all with a price')}
      </Stat>
      <Stat label="Tokens" value={atLeast(cost.tokens_in + cost.tokens_out, isShort)}>
        {cost.calls > 0 && `${count(cost.tokens_in)} in, ${count(cost.tokens_out)} out`}
      </Stat>
      <Stat label="Saved by the cache" value={atLeast(cost.saved_microusd, isShort, usd)}>
        {cost.cache_hits > 0 && plural(cost.cache_hits, 'answer')}
      </Stat>
    </div>
  );
}
