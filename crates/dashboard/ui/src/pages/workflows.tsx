// The workflows, and for each its graph, its statistics, its versions and a form to start it.

import type { JSX } from 'preact';
import { get, getExact, getWorkflows, may, type Parameters, path, whoAmI, withQuery } from '../api';
import type * as Api from '../api.generated';
import { Graph } from '../components/graph';
import { Empty, Head, Missing, Notice, Panel, Tabs, Time } from '../components/layout';
import { Await } from '../components/loaded';
import { CostTotals, getSeries, Outcomes, Percentiles, Windows } from '../components/series';
import { findSessions, SessionTable } from '../components/sessions';
import { StartForm } from '../components/start';
import { Table } from '../components/table';
import { count, ms, percent, plural, usd, utcDay } from '../format';
import { useLoad } from '../load';
import { changed, link, type PageProps, workflowLink } from '../location';

const GROUPS_MAX = 1000;
const DIFF_MS = 1000;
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

async function byWorkflow(indicator: string, window: string, signal: AbortSignal) {
  const groups = new Map<string, Api.TrendGroup>();
  const parameters = { indicator, window, by: 'workflow', limit: GROUPS_MAX, points: 'false' };
  for (let offset = may('sla.read') ? 0 : null; offset !== null; ) {
    const page: Api.Trend = await getOwnSeries({ ...parameters, offset }, signal);
    for (const group of page.groups) groups.set(group.name, group);
    offset = page.next_offset ?? null;
  }
  return groups;
}

export function Workflows({ query }: PageProps): JSX.Element {
  const window = query.get('window') || '24h';
  const loaded = useLoad(['workflows', window], (signal) =>
    Promise.all([
      getWorkflows(signal),
      byWorkflow('session_completion', window, signal),
      byWorkflow('agent_response', window, signal),
    ]),
  );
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
        <Windows current={window} />
      </Head>
      <Await loaded={loaded}>
        {([workflows, ended, answered]) => (
          <div class="panel">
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
                ['Sessions', ({ ran }) => ran && count(ran.n + ran.failed), 'number'],
                [
                  'Failed',
                  ({ name, ran }) =>
                    ran?.failed ? (
                      <a class="bad" href={link('/sessions', { workflow: name, status: 'failed' })}>
                        {percent(ran.failed / (ran.n + ran.failed), 0)}
                      </a>
                    ) : null,
                  'number',
                ],
                ['P50', ({ ran }) => ms(ran?.p50), 'number'],
                ['P95', ({ ran }) => ms(ran?.p95), 'number'],
                ['Cost', ({ name }) => usd(answered.get(name)?.cost_microusd), 'number'],
                ['With children', ({ name }) => usd(answered.get(name)?.cost_with_children_microusd), 'number'],
              ]}
            />
          </div>
        )}
      </Await>
    </>
  );
}

function Statistics({ name: workflow, query }: PageProps): JSX.Element {
  const window = query.get('window') || '24h';
  const series = useLoad(['statistics', window], async (signal) => {
    const read = (indicator: string) => getOwnSeries({ indicator, window, workflow }, signal);
    return may('sla.read') && Promise.all([read('session_completion'), read('agent_response')]);
  });
  const latest = useLoad(['statistics'], (signal) => findSessions({ workflow }, 10, signal));
  return (
    <>
      <Windows current={window} />
      <Await loaded={series}>
        {(found) =>
          found && (
            <>
              <CostTotals cost={found[1].total}>
                {usd(found[1].total.cost_with_children_microusd)} with children
              </CostTotals>
              <div class="halves">
                <Panel title="Sessions">
                  <Outcomes series={found[0]} workflow={workflow} />
                </Panel>
                <Panel title="Duration">
                  <Percentiles series={found[0]} />
                </Panel>
              </div>
            </>
          )
        }
      </Await>
      <Panel title="Newest sessions" aside={<a href={link('/sessions', { workflow })}>All its sessions</a>}>
        <Await loaded={latest}>
          {({ sessions }) => <SessionTable sessions={sessions} empty="It has not run yet." />}
        </Await>
      </Panel>
    </>
  );
}

function Difference({ name, from, to }: { name: string; from: number; to: Api.Workflow }): JSX.Element {
  const compare = async (signal: AbortSignal) => {
    const [{ diffLines }, { source }] = await Promise.all([import('diff'), getWorkflow(name, from, signal)]);
    return diffLines(source, to.source, { stripTrailingCr: true, timeout: DIFF_MS }) ?? null;
  };
  const loaded = useLoad(['difference', `${from} ${to.definition}`], compare, { once: true });
  return (
    <Panel title={`Changes from version ${from} to ${to.version}`}>
      <Await loaded={loaded}>
        {(changes) =>
          changes ? (
            <pre class="source">
              {changes.map(({ added, removed, value }, index) => {
                const [Tag, sign] = added
                  ? (['ins', '+'] as const)
                  : removed
                    ? (['del', '-'] as const)
                    : (['span', ' '] as const);
                return <Tag key={index}>{value.replace(/\n$/, '').replace(/^/gm, `${sign} `)}</Tag>;
              })}
            </pre>
          ) : (
            <Empty>The versions have too little in common to be compared.</Empty>
          )
        }
      </Await>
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
  const { data: report, error } = useLoad(['versions', name], async (signal) =>
    may('sla.read') && versions.length > 0 ? getVersionFigures(name, signal) : undefined,
  );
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
      <Notice>{error && `Cannot load the figures: ${error.message}`}</Notice>
      <Missing what="sessions" from={[report ?? {}]} />
      <Panel title="Versions" aside={about}>
        <Table
          rows={rows}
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
      {from && <Difference name={name} from={from} to={workflow} />}
    </>
  );
}

export function WorkflowPage({ name, query }: PageProps): JSX.Element {
  const view = query.get('view') ?? '';
  // The form starts the latest version, so only the other views can show an earlier one.
  const version = view ? query.get('version') : null;
  const loaded = useLoad(['workflow-page', version ?? ''], (signal) => getWorkflow(name, version, signal));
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
