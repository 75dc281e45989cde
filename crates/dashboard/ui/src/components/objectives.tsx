// Objectives and outages in words, as the pages of service levels and the monthly report show them.

import type { JSX } from 'preact';
import { get, type Parameters, withQuery } from '../api';
import type * as Api from '../api.generated';
import { count, ms, NONE, percent, plain, words } from '../format';
import { useNodeNames } from '../nodes';
import { Meter, Missing, Notice, Panel, State, Time } from './layout';
import { useIsStale } from './loaded';
import { isPartial, measure, SilentNodes, windowName } from './series';
import { type Column, regionColumn, Table } from './table';

const INDICATORS: Record<string, string> = {
  api_latency: 'API latency',
  cache_hit: 'cache hits',
  session_init: 'session initialization',
};

export const getReport = ({ region, ...parameters }: Parameters, signal: AbortSignal): Promise<Api.ServiceLevels> =>
  get(withQuery('/v1/sla', parameters), signal, region ? String(region) : undefined);

export const indicatorName = (indicator: string): string => INDICATORS[indicator] ?? words(indicator);

export const statisticName = ({ statistic }: Pick<Api.Objective, 'statistic'>): string =>
  statistic === 'ratio' ? 'success' : statistic.replace(/^p/, 'P');

// Only a router knows the names, and only of the regions that have answered.
export const regionName = ({ regions }: Api.ServiceLevels, number?: number | string | null): string | undefined =>
  number == null ? undefined : regions?.find((of) => of.number === Number(number))?.region;

// Regions may each have an objective of the same name.
export const objectiveKey = ({ name, region }: Api.Objective): string => JSON.stringify([name, region]);

export function promise(report: Api.ServiceLevels, of: Api.Objective): string {
  const limits = Object.entries(of.covers ?? {}).map(([label, value]) => `${label} ${value}`);
  if (of.region != null) limits.push(`in ${regionName(report, of.region) ?? 'this region'}`);
  const target = `${statisticName(of)} ${of.comparator === '<' ? 'below' : 'at least'} ${measure(of, of.target)}`;
  return [target, ...limits].join(', ');
}

// `isShort` says that a region or a node is missing, which may have had the misses.
export function Verdict({ of, isShort }: { of: Api.Objective; isShort: boolean }): JSX.Element {
  const isStale = useIsStale();
  if (of.state === 'breached') return <State name="breached" />;
  if (isShort) return <State name="not known" />;
  if (of.state === 'met') return <State name={isStale ? 'was met' : 'met'} />;
  return <State name={of.n > 0 ? 'too little data' : 'no data'} />;
}

export function Reached({ of, isShort }: { of: Api.Objective; isShort: boolean }): JSX.Element {
  return (
    <>
      <strong>{measure(of, of.value)}</strong>
      {isShort && <small>in part</small>}
    </>
  );
}

// Too few measurements tell as little about the budget as about the objective.
export const hasBudget = (of: Api.Objective): boolean => of.state !== 'insufficient_data' && of.budget_left !== null;

export function Budget({ left, isShort }: { left: number | null; isShort: boolean }): JSX.Element {
  if (left === null || (isShort && left >= 0)) return <>{NONE}</>;
  return (
    <span class="share">
      <Meter share={left} tone={left < 0.25 ? 'wait' : 'good'} />{' '}
      {left < 0 ? <span class="bad">overspent</span> : percent(left, 0)}
    </span>
  );
}

// What a report leaves out. `region` is the only one that a router was asked for.
export function Gaps({ report, region }: { report: Api.ServiceLevels; region?: string | null }): JSX.Element {
  const parts = (report.regions ?? [{ ...report, region }]).filter((of) => of.nodes_missing.length > 0);
  const nodes = useNodeNames(parts.map((of) => of.region));
  const silent = parts.map((of) => nodes.list(of.nodes_missing, of.region) + (of.region ? ` in ${of.region}` : ''));
  const periods = report.maintenance.map(({ when, now }) => plain(when) + (now ? ' (now)' : '')).join('; ');
  return (
    <>
      <Missing what="measurements" from={[report]} />
      <SilentNodes names={silent.join('; ')} />
      <Notice tone="quiet">{periods && `Maintenance, which does not count against uptime: ${periods}.`}</Notice>
    </>
  );
}

export function ByRegion({ report }: { report: Api.ServiceLevels }): JSX.Element | null {
  const { objectives, regions, missing_regions: missing = [] } = report;
  if (!regions) return null;
  const answered = regions.map((region): Column<Api.Objective> => {
    const cell = (row: Api.Objective) => {
      const of = region.objectives.find((other) => objectiveKey(other) === objectiveKey(row));
      return (
        of && (
          <>
            <Verdict of={of} isShort={isPartial(region)} /> {of.value !== null && measure(of, of.value)}
          </>
        )
      );
    };
    return [region.region, cell];
  });
  const silent = missing.map((name): Column<Api.Objective> => [name, () => <State name="no answer" />]);
  return (
    <Panel title="Objectives by region">
      <Table
        rows={objectives}
        keyOf={objectiveKey}
        columns={[['Objective', (of) => of.name, 'text'], ...answered, ...silent]}
      />
    </Panel>
  );
}

export function Outages({ report }: { report: Api.ServiceLevels }): JSX.Element {
  const { outages, downtime_minutes: downtime, period } = report;
  const when = period ? ` in ${windowName(period.name)}` : '';
  const none = isPartial(report)
    ? `Those that have answered know of no outage${when}.`
    : `No outage was recorded${when}.`;
  const total = `${isPartial(report) ? 'at least ' : ''}${ms(60_000 * (downtime ?? 0))} of downtime`;
  return (
    <Panel title="Outages" aside={downtime ? <span class="quiet">{total}</span> : null}>
      <Table
        rows={outages.toReversed()}
        keyOf={({ from, region }) => `${from} ${region}`}
        empty={downtime == null ? 'Outages are listed once the upgrade to release 0.5 is finalized.' : none}
        columns={[
          ['From', (of) => <Time at={of.from} />],
          ['Until', (of) => (of.open ? <State name="ongoing" tone="bad" /> : <Time at={of.until} />)],
          regionColumn(outages),
          ['Lasted', (of) => ms(60_000 * of.minutes), 'number'],
        ]}
      />
    </Panel>
  );
}

export function Takeovers({ report: { takeovers } }: { report: Api.ServiceLevels }): JSX.Element | null {
  if (takeovers.length === 0) return null;
  return (
    <Panel title="Forced takeovers">
      <Table
        rows={takeovers.toReversed()}
        keyOf={({ epoch, region }) => `${epoch} ${region}`}
        columns={[
          ['At', (of) => <Time at={of.at} />],
          regionColumn(takeovers),
          ['Lost sessions', (of) => (of.lost_sessions === null ? 'not known' : count(of.lost_sessions)), 'number'],
        ]}
      />
    </Panel>
  );
}
