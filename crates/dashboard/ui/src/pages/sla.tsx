// The alerts, and all objectives at a glance.

import type { JSX } from 'preact';
import { may } from '../api';
import type * as Api from '../api.generated';
import { AlertPanels } from '../components/alerts';
import { Head, Panel } from '../components/layout';
import { Await } from '../components/loaded';
import {
  ByRegion,
  budgetColumn,
  Gaps,
  getReport,
  indicatorName,
  objectiveKey,
  promise,
  regionName,
  stateColumn,
  valueColumn,
} from '../components/objectives';
import { amount, isPartial, Windows, windowName } from '../components/series';
import { Table } from '../components/table';
import { ms } from '../format';
import { indicatorLink, objectiveLink } from '../links';
import { useLoad } from '../load';
import type { PageProps } from '../location';
import { useNodeNames } from '../nodes';

function Objectives({ report, window }: { report: Api.ServiceLevels; window: string }): JSX.Element {
  const isShort = isPartial(report);
  const rank = ({ state, n }: Api.Objective) => (state === 'breached' ? 0 : state === 'met' ? 1 : n > 0 ? 2 : 3);
  const name = (objective: Api.Objective) => (
    <>
      <a href={objectiveLink(objective.name, { window, region: regionName(report, objective.region) })}>
        <strong>{objective.name}</strong>
      </a>
      <small>
        {promise(report, objective)}, {windowName(objective.window)}
      </small>
    </>
  );
  return (
    <Table
      rows={report.objectives.toSorted((a, b) => rank(a) - rank(b))}
      keyOf={objectiveKey}
      empty="No objective applies to this tenant."
      columns={[
        ['Objective', name, 'text'],
        stateColumn(isShort),
        valueColumn('Value', isShort),
        ['P50', (of) => ms(of.p50), 'number'],
        ['P95', (of) => ms(of.p95), 'number'],
        ['P99', (of) => ms(of.p99), 'number'],
        [
          'Measured',
          (objective) => (objective.n > 0 ? amount(report, objective.indicator, objective.n) : null),
          'number',
        ],
        budgetColumn(isShort),
      ]}
    />
  );
}

function Measurements({ report }: { report: Api.ServiceLevels }): JSX.Element {
  const rows = report.series.map((series) => ({ ...series, place: regionName(report, series.region) }));
  const nodes = useNodeNames(rows.map(({ place }) => place));
  type Row = (typeof rows)[number];
  const name = ({ indicator, tenant, workflow, role, provider, node, place: region }: Row) => {
    const labels = { region, tenant, workflow, role, provider };
    const texts = Object.entries(labels).flatMap(([label, value]) => (value ? `${label} ${value}` : []));
    return (
      <>
        <a href={indicatorLink(indicator, { window: report.series_window, ...labels })}>{indicatorName(indicator)}</a>
        <small>{[...texts, ...(node ? [nodes.name(Number(node), region) ?? 'one node'] : [])].join(' · ')}</small>
      </>
    );
  };
  return (
    <details class="panel fold">
      <summary>All measurements in {windowName(report.series_window)}</summary>
      <Table
        rows={rows}
        keyOf={(row) =>
          JSON.stringify([row.indicator, row.region, row.tenant, row.workflow, row.role, row.provider, row.node])
        }
        empty="Nothing was measured."
        columns={[
          ['Indicator', name, 'text'],
          ['Succeeded', (row) => amount(report, row.indicator, row.n), 'number'],
          ['Failed', (row) => amount(report, row.indicator, row.failed), 'number'],
          ['P50', (row) => ms(row.p50), 'number'],
          ['P95', (row) => ms(row.p95), 'number'],
          ['P99', (row) => ms(row.p99), 'number'],
          ['Mean', (row) => ms(row.mean), 'number'],
        ]}
      />
    </details>
  );
}

export function ServiceLevels({ query }: PageProps): JSX.Element {
  const window = query.get('window') ?? '';
  const loaded = useLoad(['service-levels', window], (signal) => getReport({ window }, signal));
  return (
    <>
      <Head title="Service levels">
        <Windows current={window} first="As promised" />
      </Head>
      {may('cluster.inspect') && <AlertPanels />}
      <Await loaded={loaded}>
        {(report) => (
          <>
            <Panel title="Objectives">
              <Gaps report={report} />
              <Objectives report={report} window={window} />
            </Panel>
            <ByRegion report={report} />
            <Measurements report={report} />
          </>
        )}
      </Await>
    </>
  );
}
