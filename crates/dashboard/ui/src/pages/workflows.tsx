// The workflows, and for each its graph, its statistics, its versions and a form to start it.

import type { JSX } from 'preact';
import { get, getExact, may, path, withQuery } from '../api';
import type * as Api from '../api.generated';
import { Graph } from '../components/graph';
import { Await, Empty, Head, Panel, Tabs, Time } from '../components/layout';
import { getSeries, Outcomes, Percentiles, Windows } from '../components/series';
import { findSessions, SessionTable } from '../components/sessions';
import { StartForm } from '../components/start';
import { Table } from '../components/table';
import { count, ms, percent, sum, took, usd } from '../format';
import { useLoad } from '../load';
import { changed, link, type PageProps, workflowLink } from '../location';

// How many of the latest sessions the statistics of versions are made of.
const SAMPLE = 500;
const DIFF_MS = 1000;
const VIEWS: [string, string][] = [
  ['', 'Start'],
  ['statistics', 'Statistics'],
  ['versions', 'Versions'],
  ['source', 'Source'],
];

const getWorkflow = (name: string, version: string | number | null, signal: AbortSignal) =>
  getExact<Api.Workflow>(withQuery(path`/v1/workflows/${name}`, { version }), signal);

export function Workflows({ query }: PageProps): JSX.Element {
  const window = query.get('window') || '24h';
  const loaded = useLoad(window, (signal) => {
    const byWorkflow = async (indicator: string) => {
      const series = may('sla.read') ? await getSeries({ indicator, window, by: 'workflow' }, signal) : null;
      return new Map(series?.groups.map((group) => [group.name, group]));
    };
    return Promise.all([
      get<Api.WorkflowList>('/v1/workflows', signal),
      byWorkflow('session_completion'),
      byWorkflow('agent_response'),
    ]);
  });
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
        {([{ workflows }, ended, answered]) => (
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
  const series = useLoad(
    window,
    async (signal) => may('sla.read') && getSeries({ indicator: 'session_completion', window, workflow }, signal),
  );
  const latest = useLoad('', (signal) => findSessions({ workflow }, 10, signal));
  return (
    <>
      <Windows current={window} />
      <Await loaded={series}>
        {(found) =>
          found && (
            <div class="halves">
              <Panel title="Sessions">
                <Outcomes series={found} workflow={workflow} />
              </Panel>
              <Panel title="Duration">
                <Percentiles series={found} />
              </Panel>
            </div>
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
  const loaded = useLoad(`${from} ${to.definition}`, compare, { once: true });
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

function Versions({ workflow, query }: { workflow: Api.Workflow; query: URLSearchParams }): JSX.Element {
  const { name, version: shown = 0, versions = [] } = workflow;
  const sample = useLoad('', (signal) => findSessions({ workflow: name }, SAMPLE, signal), { once: true });
  const runs = Map.groupBy(sample.data?.sessions ?? [], ({ definition }) => definition);
  const from = Number(query.get('from')) || versions.find(({ version }) => version < shown)?.version;
  const rows = versions.map((version) => {
    const sessions = runs.get(version.definition) ?? [];
    const durations = sessions
      .filter(({ status }) => status === 'completed')
      .map((of) => took(of.created_at, of.ended_at));
    return { ...version, sessions, median: durations.sort((a, b) => a - b)[Math.floor(durations.length / 2)] };
  });
  return (
    <>
      <Panel title="Versions" aside={<span class="quiet">figures of the latest {SAMPLE} sessions</span>}>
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
            ['Sessions', ({ sessions }) => sample.data && count(sessions.length), 'number'],
            [
              'Failed',
              ({ sessions }) => sample.data && count(sessions.filter(({ status }) => status === 'failed').length),
              'number',
            ],
            ['Median', ({ median }) => ms(median), 'number'],
            [
              'Mean cost',
              ({ sessions }) =>
                sessions.length ? usd(sum(sessions, ({ usage }) => usage.cost_microusd) / sessions.length) : null,
              'number',
            ],
            [
              'Changes',
              ({ version }) => version !== shown && <a href={changed({ from: version })}>Compare with {shown}</a>,
            ],
          ]}
        />
      </Panel>
      {from && <Difference name={name} from={from} to={workflow} />}
    </>
  );
}

export function WorkflowPage({ name, query }: PageProps): JSX.Element {
  const view = query.get('view') ?? '';
  // The form starts the latest version, so only the other views can show an earlier one.
  const version = view ? query.get('version') : null;
  const loaded = useLoad(version ?? '', (signal) => getWorkflow(name, version, signal));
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
