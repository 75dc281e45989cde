// Measurements over time, as the pages of service levels, cost and workflows show them.

import type { JSX } from 'preact';
import { get, type Parameters, withQuery } from '../api';
import type { Cost, Objective, ServiceLevels, Trend } from '../api.generated';
import { count, ms, percent, plural, usd } from '../format';
import { go, link } from '../location';
import { Chart, type Line } from './chart';
import { type Children, Stat, Tabs } from './layout';

const WINDOWS = ['5m', '1h', '6h', '24h', '3d', '30d', 'month'];

export const getSeries = ({ region, ...parameters }: Parameters, signal: AbortSignal): Promise<Trend> =>
  get<Trend>(withQuery('/v1/sla/series', parameters), signal, region ? String(region) : undefined);

export const measure = ({ unit }: Pick<Objective, 'unit'>, value: number | null): string =>
  unit === 'share' ? percent(value) : ms(value);

// A number of measurements. From feature level 5 on, those of uptime are seconds.
export const amount = (report: ServiceLevels, indicator: string, n: number | null): string =>
  indicator === 'uptime' && report.downtime_minutes != null && n !== null ? `${count(n)} s` : count(n);

export const objectiveLink = (name: string, parameters: Parameters = {}): string =>
  link(`/sla/${encodeURIComponent(name)}`, parameters);

// `first` is the text for the choice of no window.
export function Windows({ current, first }: { current: string; first?: string }): JSX.Element {
  const options = WINDOWS.map((name): [string, string] => [name, name]);
  return (
    <Tabs
      compact
      label="Window"
      parameter="window"
      current={current}
      options={first ? [['', first], ...options] : options}
    />
  );
}

// The search for the sessions that were active in a slot, or without an index in the whole window.
export function sessionsOf(
  { total: { points }, slot_seconds: seconds }: Trend,
  index: number | null,
  filter: Parameters,
): string {
  const from = points[index ?? 0]?.at;
  const until = index !== null && from ? new Date(Date.parse(from) + 1000 * seconds).toJSON() : null;
  return link('/sessions', { active_since: from, until, ...filter });
}

export function Outcomes({ series, workflow }: { series: Trend; workflow?: string }): JSX.Element {
  const { points, n, failed } = series.total;
  const lines: Line[] = [
    { label: 'Ended', values: points.map((point) => point.n + point.failed), color: '--accent', shape: 'bars' },
    { label: 'Failed', values: points.map((point) => point.failed), color: '--red', shape: 'bars' },
  ];
  const label = `${count(n)} sessions completed and ${count(failed)} failed in ${series.window}`;
  return (
    <Chart
      label={label}
      points={points}
      slotSeconds={series.slot_seconds}
      lines={lines}
      format={count}
      onPick={(index) => go(sessionsOf(series, index, { workflow }))}
    />
  );
}

export function Percentiles({
  series,
  height,
  onPick,
}: {
  series: Trend;
  height?: number;
  onPick?: (index: number) => void;
}): JSX.Element {
  const { total, objective } = series;
  const { points } = total;
  const lines: Line[] = [
    { label: 'P50', values: points.map(({ p50 }) => p50), color: '--teal' },
    { label: 'P95', values: points.map(({ p95 }) => p95), color: '--accent' },
    { label: 'P99', values: points.map(({ p99 }) => p99), color: '--amber' },
  ];
  if (objective)
    lines.push({ label: 'Target', values: points.map(() => objective.target), color: '--red', shape: 'dashed' });
  const label = `P50 ${ms(total.p50)}, P95 ${ms(total.p95)} and P99 ${ms(total.p99)} in ${series.window}`;
  return (
    <Chart
      label={label}
      points={points}
      slotSeconds={series.slot_seconds}
      lines={lines}
      format={ms}
      height={height}
      onPick={onPick}
    />
  );
}

// `children` are the note below the cost.
export function CostTotals({ cost, href, children }: Children & { cost: Cost; href?: string }): JSX.Element {
  const { unpriced_calls: unpriced, estimated_calls: estimated, interrupted_calls: interrupted } = cost;
  return (
    <div class="stats">
      <Stat label="Cost" value={usd(cost.cost_microusd)} href={href}>
        {children}
      </Stat>
      <Stat label="Calls" value={count(cost.calls)} tone={unpriced > 0 && 'wait'}>
        {count(unpriced)} unpriced, {count(estimated)} estimated, {count(interrupted)} interrupted
      </Stat>
      <Stat label="Tokens" value={count(cost.tokens_in + cost.tokens_out)}>
        {count(cost.tokens_in)} in, {count(cost.tokens_out)} out
      </Stat>
      <Stat label="Saved by the cache" value={usd(cost.saved_microusd)}>
        {plural(cost.cache_hits, 'answer')}
      </Stat>
    </div>
  );
}
