// All objectives at a glance, and the alerts.

import type { JSX } from 'preact';
import { get, may, withQuery } from '../api';
import type * as Api from '../api.generated';
import { Head, Meter, Missing, Notice, Panel, State, Time } from '../components/layout';
import { Await } from '../components/loaded';
import { amount, measure, objectiveLink, Windows } from '../components/series';
import { type Column, regionColumn, Table } from '../components/table';
import { ms, percent } from '../format';
import { useLoad } from '../load';
import type { PageProps } from '../location';

const ALERT_ORDER = ['firing', 'pending', 'resolved', 'inactive'];

// Alerts concern all tenants. Without the right to see them, the list is empty.
export async function getAlerts(signal: AbortSignal): Promise<Api.AlertList> {
  return may('cluster.inspect') ? get('/v1/alerts', signal) : { alerts: [] };
}

// The nodes that are missing from a report. That of a router can only count them.
export function silentNodes(
  { regions, nodes_missing: nodes }: Api.ServiceLevels,
  name: (id: number) => string,
): string {
  const counted = regions
    ?.filter((of) => of.nodes_missing.length > 0)
    .map((of) => `${of.nodes_missing.length} in ${of.region}`);
  return (counted ?? nodes.map(name)).join(', ');
}

export const promise = (of: Api.Objective): string =>
  `${of.statistic} ${of.comparator} ${measure(of, of.target)}${of.region == null ? '' : ` in region ${of.region}`}`;

export function Budget({ left }: { left: number | null }): JSX.Element {
  if (left === null) return <>–</>;
  return (
    <span class="share">
      <Meter share={left} tone={left < 0.25 ? 'wait' : 'good'} />{' '}
      {left < 0 ? <span class="bad">overspent</span> : percent(left, 0)}
    </span>
  );
}

export function Gaps({ report }: { report: Api.ServiceLevels }): JSX.Element {
  const silent = silentNodes(report, String);
  const periods = report.maintenance.map(({ when, now }) => (now ? `${when} (now)` : when)).join('; ');
  return (
    <>
      <Missing what="measurements" from={[report]} />
      <Notice>{silent && `Nodes not responding: ${silent}. What only they have measured is missing.`}</Notice>
      <Notice tone="quiet">{periods && `Maintenance, which does not count against uptime: ${periods}.`}</Notice>
    </>
  );
}

function Objectives({ report, window }: { report: Api.ServiceLevels; window: string }): JSX.Element {
  const rank = ({ state, n }: Api.Objective) => (state === 'breached' ? 0 : state === 'met' ? 1 : n > 0 ? 2 : 3);
  const name = (of: Api.Objective) => (
    <>
      <a href={objectiveLink(of.name, { window })}>
        <strong>{of.name}</strong>
      </a>
      <small>
        {promise(of)} over {of.window}
      </small>
    </>
  );
  return (
    <Table
      rows={report.objectives.toSorted((a, b) => rank(a) - rank(b))}
      keyOf={(of) => of.name}
      columns={[
        ['Objective', name, 'text'],
        [
          'State',
          (of) => <State name={of.state === 'insufficient_data' ? (of.n ? 'too few' : 'no data') : of.state} />,
        ],
        ['Value', (of) => <strong>{measure(of, of.value)}</strong>, 'number'],
        ['P50', (of) => ms(of.p50), 'number'],
        ['P95', (of) => ms(of.p95), 'number'],
        ['P99', (of) => ms(of.p99), 'number'],
        ['Measured', (of) => amount(report, of.indicator, of.n), 'number'],
        ['Budget left', (of) => <Budget left={of.budget_left} />],
      ]}
    />
  );
}

export function ByRegion({ objectives, regions }: Api.ServiceLevels): JSX.Element | null {
  if (!regions) return null;
  const outcome = (of?: Api.Objective) =>
    of && (
      <>
        <State name={of.state} /> {measure(of, of.value)}
      </>
    );
  const columns = regions.map(
    ({ region, objectives }): Column<Api.Objective> => [
      region,
      ({ name }) => outcome(objectives.find((of) => of.name === name)),
    ],
  );
  return (
    <Panel title="Objectives by region">
      <Table rows={objectives} columns={[['Objective', (of) => of.name, 'text'], ...columns]} />
    </Panel>
  );
}

function Alerts({ alerts, empty }: { alerts: Api.Alert[]; empty?: string }): JSX.Element {
  return (
    <Table
      rows={alerts.toSorted((a, b) => ALERT_ORDER.indexOf(a.state) - ALERT_ORDER.indexOf(b.state))}
      empty={empty}
      columns={[
        [
          'Alert',
          (of) => (
            <>
              <strong>{of.alert}</strong>
              <small>{of.when}</small>
            </>
          ),
          'text',
        ],
        regionColumn(alerts),
        ['State', (of) => <State name={of.state} />],
        ['Severity', (of) => of.severity],
        ['Value', (of) => of.now ?? of.value],
        ['Since', (of) => <Time at={of.since} />],
        [
          'Action',
          ({ action, runbook_url: url }) => (
            <>
              {action}{' '}
              {url && /^(https?:)?\//.test(url) && (
                <a class="chip" href={url} rel="noreferrer">
                  Runbook
                </a>
              )}
            </>
          ),
          'text',
        ],
      ]}
    />
  );
}

export function ServiceLevels({ query }: PageProps): JSX.Element {
  const window = query.get('window') ?? '';
  const loaded = useLoad(['service-levels', window], (signal) =>
    Promise.all([get<Api.ServiceLevels>(withQuery('/v1/sla', { window }), signal), getAlerts(signal)]),
  );
  return (
    <>
      <Head title="Service levels">
        <Windows current={window} first="As promised" />
      </Head>
      <Await loaded={loaded}>
        {([report, list]) => (
          <>
            <Gaps report={report} />
            <Panel title="Objectives">
              <Objectives report={report} window={window} />
            </Panel>
            <ByRegion {...report} />
            {may('cluster.inspect') && (
              <Panel title="Alerts">
                <Missing what="alerts" from={[list]} />
                <Alerts alerts={list.alerts.filter(({ state }) => state !== 'inactive')} empty="No alert is active." />
                <details class="fold">
                  <summary>Inactive rules</summary>
                  <Alerts alerts={list.alerts.filter(({ state }) => state === 'inactive')} />
                </details>
              </Panel>
            )}
            <details class="panel fold">
              <summary>All measurements in {report.series_window}</summary>
              <Table
                rows={report.series}
                columns={[
                  ['Indicator', (of) => of.indicator],
                  [
                    'Of',
                    (of) =>
                      [report.regions && `region ${of.region}`, of.tenant, of.workflow, of.role, of.provider, of.node]
                        .filter(Boolean)
                        .join(' · '),
                    'text',
                  ],
                  ['Measured', (of) => amount(report, of.indicator, of.n), 'number'],
                  ['Failed', (of) => amount(report, of.indicator, of.failed), 'number'],
                  ['P50', (of) => ms(of.p50), 'number'],
                  ['P95', (of) => ms(of.p95), 'number'],
                  ['P99', (of) => ms(of.p99), 'number'],
                  ['Mean', (of) => ms(of.mean), 'number'],
                ]}
              />
            </details>
          </>
        )}
      </Await>
    </>
  );
}
