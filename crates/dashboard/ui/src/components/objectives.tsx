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

// Only a router knows the names of regions, and only of those that have answered.
export const regionName = ({ regions }: Api.ServiceLevels, number?: number | string | null): string | undefined =>
  number == null ? undefined : regions?.find((region) => region.number === Number(number))?.region;

// Regions may each have an objective of the same name.
export const objectiveKey = ({ name, region }: Api.Objective): string => JSON.stringify([name, region]);

export function promise(report: Api.ServiceLevels, objective: Api.Objective): string {
  const limits = Object.entries(objective.covers ?? {}).map(([label, value]) => `${label} ${value}`);
  if (objective.region != null) limits.push(`in ${regionName(report, objective.region) ?? 'this region'}`);
  const comparison = objective.comparator === '<' ? 'below' : 'at least';
  const target = `${statisticName(objective)} ${comparison} ${measure(objective, objective.target)}`;
  return [target, ...limits].join(', ');
}

// `isShort` says that a region or a node has not answered, whose measurements may breach the objective.
export function Verdict({ objective, isShort }: { objective: Api.Objective; isShort: boolean }): JSX.Element {
  const isStale = useIsStale();
  if (objective.state === 'breached') return <State name="breached" />;
  if (isShort) return <State name="not known" />;
  if (objective.state === 'met') return <State name={isStale ? 'was met' : 'met'} />;
  return <State name={objective.n > 0 ? 'too little data' : 'no data'} />;
}

function Reached({ objective, isShort }: { objective: Api.Objective; isShort: boolean }): JSX.Element {
  return (
    <>
      <strong>{measure(objective, objective.value)}</strong>
      {isShort && <small>in part</small>}
    </>
  );
}

// Too few measurements tell as little about the budget as about the objective.
export const hasBudget = (objective: Api.Objective): boolean =>
  objective.state !== 'insufficient_data' && objective.budget_left !== null;

export function Budget({ left, isShort }: { left: number | null; isShort: boolean }): JSX.Element {
  if (left === null || (isShort && left >= 0)) return <>{NONE}</>;
  return (
    <span class="share">
      <Meter share={left} tone={left < 0.25 ? 'wait' : 'good'} />{' '}
      {left < 0 ? <span class="bad">overspent</span> : percent(left, 0)}
    </span>
  );
}

export const stateColumn = (isShort: boolean): Column<Api.Objective> => [
  'State',
  (objective) => <Verdict objective={objective} isShort={isShort} />,
];

export const valueColumn = (title: string, isShort: boolean): Column<Api.Objective> => [
  title,
  (objective) => (objective.value === null ? null : <Reached objective={objective} isShort={isShort} />),
  'number',
];

export const budgetColumn = (isShort: boolean): Column<Api.Objective> => [
  'Budget left',
  (objective) => (hasBudget(objective) ? <Budget left={objective.budget_left} isShort={isShort} /> : null),
];

// What a report leaves out. `region` is the only one that a router was asked for.
export function Gaps({ report, region }: { report: Api.ServiceLevels; region?: string | null }): JSX.Element {
  const parts = (report.regions ?? [{ ...report, region }]).filter((part) => part.nodes_missing.length > 0);
  const nodes = useNodeNames(parts.map((part) => part.region));
  const silent = parts.map(
    (part) => nodes.list(part.nodes_missing, part.region) + (part.region ? ` in ${part.region}` : ''),
  );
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
      const objective = region.objectives.find((other) => objectiveKey(other) === objectiveKey(row));
      return (
        objective && (
          <>
            <Verdict objective={objective} isShort={isPartial(region)} />{' '}
            {objective.value !== null && measure(objective, objective.value)}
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
        columns={[['Objective', (objective) => objective.name, 'text'], ...answered, ...silent]}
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
          ['From', (outage) => <Time at={outage.from} />],
          ['Until', (outage) => (outage.open ? <State name="ongoing" tone="bad" /> : <Time at={outage.until} />)],
          regionColumn(outages),
          ['Lasted', (outage) => ms(60_000 * outage.minutes), 'number'],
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
          ['At', (takeover) => <Time at={takeover.at} />],
          regionColumn(takeovers),
          [
            'Lost sessions',
            (takeover) => (takeover.lost_sessions === null ? 'not known' : count(takeover.lost_sessions)),
            'number',
          ],
        ]}
      />
    </Panel>
  );
}
