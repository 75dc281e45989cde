// The workflows, and for each its graph, its statistics, its versions and a form to start it.

import type { JSX } from 'preact';
import { get, getExact, getWorkflows, may, type Parameters, path, whoAmI, withQuery } from '../api';
import type * as Api from '../api.generated';
import { Difference } from '../components/difference';
import { Graph } from '../components/graph';
import { Empty, Head, Missing, missingRegions, Panel, Tabs, Time } from '../components/layout';
import { Await } from '../components/loaded';
import {
  CostTotals,
  costOf,
  getSeries,
  isPartial,
  Outcomes,
  Percentiles,
  SeriesGaps,
  Windows,
} from '../components/series';
import { findSessions, SessionTable } from '../components/sessions';
import { StartForm } from '../components/start';
import { Table } from '../components/table';
import { count, ms, percent, plural, usd, utcDay } from '../format';
import { useLoad } from '../load';
import { changed, link, type PageProps, workflowLink } from '../location';

const GROUPS_MAX = 1000;
const VIEWS: [string, string][] = [
  ['', 'Start'],
  ['statistics', 'Statistics'],
  ['versions', 'Versions'],
  ['source', 'Source'],
];

const getWorkflow = (name: string, version: string | number | null, signal: AbortSignal) =>
  getExact<Api.Workflow>(withQuery(path`/v1/workflows/${name}`, { version }), signal);

// Workflows belong to a tenant, so those of others with the same name are left out even for an admin.
const getOwnSeries = (parameters: Parameters, signal: AbortSignal) =>
  getSeries({ ...parameters, tenant: whoAmI()?.tenant }, signal);

// The pages of an indicator's figures for each workflow. There are none without the right to read them.
async function byWorkflow(indicator: string, window: string, signal: AbortSignal): Promise<Api.Trend[]> {
  const pages: Api.Trend[] = [];
  const parameters = { indicator, window, by: 'workflow', limit: GROUPS_MAX, points: 'false' };
  for (let offset = may('sla.read') ? 0 : null; offset !== null; offset = pages.at(-1)?.next_offset ?? null)
    pages.push(await getOwnSeries({ ...parameters, offset }, signal));
  return pages;
}

const groupsOf = (pages: Api.Trend[] = []) =>
  new Map(pages.flatMap(({ groups }) => groups.map((group) => [group.name, group])));

const gapsOf = (series: Api.Trend[]) => ({
  missing_regions: missingRegions(series),
  nodes_missing: [...new Set(series.flatMap(({ nodes_missing: nodes }) => nodes))],
});

function FailedShare({ workflow, ran, since }: { workflow: string; ran: Api.TrendGroup; since?: string }): JSX.Element {
  const share = ran.failed / (ran.n + ran.failed);
  const href = may('sessions.read')
    ? link('/sessions', { workflow, status: 'failed', active_since: since })
    : undefined;
  return (
    <a class="bad" href={href}>
      {share < 0.01 ? '< 1 %' : percent(share, 0)}
    </a>
  );
}

const costIn = (group?: Api.TrendGroup) => group && costOf(group);

export function Workflows({ query }: PageProps): JSX.Element {
  const window = query.get('window') || '24h';
  const loaded = useLoad(['workflows'], getWorkflows);
  // Read apart, so that the workflows are listed even if their figures are not to be had.
  const figures = useLoad(['workflow-figures', window], (signal) =>
    Promise.all([byWorkflow('session_completion', window, signal), byWorkflow('agent_response', window, signal)]),
  );
  const [ended, answered] = [groupsOf(figures.data?.[0]), groupsOf(figures.data?.[1])];
  const since = figures.data?.[0][0]?.period?.since;
  const isMeasured = may('sla.read');
  return (
    <>
      <Head
        title="Workflows"
        about={
          <>
            Add one with <code>orchestra workflows apply FILE</code>.
          </>
        }
      >
        {isMeasured && <Windows current={window} />}
      </Head>
      <Await loaded={loaded}>
        {(workflows) => (
          <div class="panel">
            <Await loaded={figures}>{(pages) => <SeriesGaps what="figures" series={gapsOf(pages.flat())} />}</Await>
            <Table
              rows={workflows.map((workflow) => ({ ...workflow, ran: ended.get(workflow.name) }))}
              keyOf={({ name }) => name}
              columns={[
                [
                  'Workflow',
                  ({ name }) => (
                    <a href={workflowLink(name)}>
                      <strong>{name}</strong>
                    </a>
                  ),
                  'text',
                ],
                ['Version', ({ version }) => version ?? 'built in'],
                ['Applied', (workflow) => <Time at={workflow.applied_at} />],
                isMeasured && ['Sessions', ({ ran }) => ran && count(ran.n + ran.failed), 'number'],
                isMeasured && [
                  'Failed',
                  ({ name, ran }) => (ran?.failed ? <FailedShare workflow={name} ran={ran} since={since} /> : null),
                  'number',
                ],
                isMeasured && ['P50', ({ ran }) => ms(ran?.p50), 'number'],
                isMeasured && ['P95', ({ ran }) => ms(ran?.p95), 'number'],
                isMeasured && ['Cost', ({ name }) => costIn(answered.get(name)), 'number'],
                isMeasured && [
                  'With children',
                  ({ name }) => usd(answered.get(name)?.cost_with_children_microusd),
                  'number',
                ],
              ]}
            />
          </div>
        )}
      </Await>
    </>
  );
}

function Figures({ workflow, window }: { workflow: string; window: string }): JSX.Element {
  const series = useLoad(['workflow-series', workflow, window], (signal) => {
    const read = (indicator: string) => getOwnSeries({ indicator, window, workflow }, signal);
    return Promise.all([read('session_completion'), read('agent_response')]);
  });
  return (
    <>
      <Windows current={window} />
      <Await loaded={series}>
        {(found) => (
          <>
            <SeriesGaps what="figures" series={gapsOf(found)} />
            <CostTotals cost={found[1].total} isShort={isPartial(found[1])}>
              {usd(found[1].total.cost_with_children_microusd)} with children
            </CostTotals>
            <div class="halves">
              <Panel title="Sessions">
                <Outcomes series={found[0]} />
              </Panel>
              <Panel title="Duration">
                <Percentiles series={found[0]} />
              </Panel>
            </div>
          </>
        )}
      </Await>
    </>
  );
}

function Newest({ workflow }: { workflow: string }): JSX.Element {
  const loaded = useLoad(['workflow-sessions', workflow], (signal) => findSessions({ workflow }, 10, signal));
  return (
    <Panel title="Newest sessions" aside={<a href={link('/sessions', { workflow })}>All its sessions</a>}>
      <Await loaded={loaded}>
        {(page) => (
          <>
            <Missing what="sessions" from={[page]} />
            <SessionTable
              sessions={page.sessions}
              empty={page.next_cursor ? 'None among the latest sessions.' : 'It has no sessions.'}
            />
          </>
        )}
      </Await>
    </Panel>
  );
}

function Statistics({ name, query }: PageProps): JSX.Element {
  return (
    <>
      {may('sla.read') ? (
        <Figures workflow={name} window={query.get('window') || '24h'} />
      ) : (
        <Empty>Its figures need the right sla.read.</Empty>
      )}
      {may('sessions.read') && <Newest workflow={name} />}
    </>
  );
}

function Changes({ from, to }: { from: number; to: Api.Workflow }): JSX.Element {
  const loaded = useLoad(['workflow', to.name, from], (signal) => getWorkflow(to.name, from, signal), { once: true });
  return (
    <Panel title={`Changes from version ${from} to ${to.version}`}>
      <Await loaded={loaded}>{({ source }) => <Difference before={source} after={to.source} />}</Await>
    </Panel>
  );
}

// The sessions and the cost of each version, over all that the ledger has kept.
async function getVersionFigures(workflow: string, signal: AbortSignal): Promise<Api.CostReport> {
  const { tenant, kept_since: since } = await get<Api.LedgerStatus>('/v1/sla/ledger', signal);
  return get(withQuery('/v1/sla/cost', { by: 'version', tenant, workflow, since }), signal);
}

function Versions({ workflow, query }: { workflow: Api.Workflow; query: URLSearchParams }): JSX.Element {
  const { name, version: shown = 0, versions = [] } = workflow;
  const isMeasured = may('sla.read') && versions.length > 0;
  const figures = useLoad(['version-figures', name, isMeasured], async (signal) =>
    isMeasured ? getVersionFigures(name, signal) : null,
  );
  const report = figures.data;
  const groups = new Map(report?.groups.map((group) => [group.key.version, group]));
  const from = Number(query.get('from')) || versions.find(({ version }) => version < shown)?.version;
  const rows = versions.map((version) => {
    const { sessions, cost_microusd: cost } = groups.get(version.version) ?? {};
    return { ...version, sessions, cost };
  });
  const { completed = 0, failed = 0, canceled = 0 } = groups.get(null)?.sessions ?? {};
  const unversioned = completed + failed + canceled;
  const about = report && <span class="quiet">since {utcDay(report.period.since)}; cost without children</span>;
  return (
    <>
      <Await loaded={figures}>{(found) => <Missing what="sessions" from={[found ?? {}]} />}</Await>
      <Panel title="Versions" aside={about}>
        <Table
          rows={rows}
          keyOf={({ version }) => String(version)}
          empty="A built-in workflow has no versions."
          columns={[
            [
              'Version',
              ({ version }) =>
                version === shown ? (
                  <strong>Version {version}</strong>
                ) : (
                  <a href={changed({ version, from: null })}>Version {version}</a>
                ),
            ],
            ['Applied', (row) => <Time at={row.applied_at} />],
            ['Sessions', ({ sessions }) => report && count(sessions?.started ?? 0), 'number'],
            ['Failed', ({ sessions }) => report && count(sessions?.failed ?? 0), 'number'],
            ['Median', ({ sessions }) => ms(sessions?.p50), 'number'],
            ['Cost', ({ cost }) => usd(cost), 'number'],
            [
              'Mean cost',
              ({ sessions, cost = 0 }) => (sessions?.started ? usd(cost / sessions.started) : null),
              'number',
            ],
            [
              'Changes',
              ({ version }) => version !== shown && <a href={changed({ from: version })}>Compare with {shown}</a>,
            ],
          ]}
        />
        {unversioned > 0 && <p class="quiet">And {plural(unversioned, 'session')} without a recorded version.</p>}
      </Panel>
      {from && <Changes from={from} to={workflow} />}
    </>
  );
}

export function WorkflowPage({ name, query }: PageProps): JSX.Element {
  const view = query.get('view') ?? '';
  // The form starts the latest version, so only the other views can show an earlier one.
  const version = view ? query.get('version') : null;
  const loaded = useLoad(['workflow-page', name, version], (signal) => getWorkflow(name, version, signal));
  const about = loaded.data && (loaded.data.version ? `Version ${loaded.data.version}` : 'Built in');
  return (
    <>
      <Head title={name} above={['Workflows', link('/workflows')]} about={about} />
      <Tabs label="Views" parameter="view" current={view} options={VIEWS} />
      <Await loaded={loaded}>
        {(workflow) => {
          if (view === 'statistics') return <Statistics name={name} query={query} />;
          if (view === 'versions') return <Versions workflow={workflow} query={query} />;
          if (view === 'source')
            return (
              <Panel title="Source">
                <pre class="source">{workflow.source}</pre>
              </Panel>
            );
          return (
            <>
              {may('sessions.start') && (
                <Panel title="Start a session">
                  <StartForm workflow={workflow} />
                </Panel>
              )}
              <Panel title="Steps">
                <Graph nodes={workflow.graph ?? []} />
              </Panel>
            </>
          );
        }}
      </Await>
    </>
  );
}
