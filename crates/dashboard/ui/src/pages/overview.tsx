// Whether users suffer, what waits for a person, and what has run lately.

import type { JSX } from 'preact';
import { get, getLocal, may, withQuery } from '../api';
import type * as Api from '../api.generated';
import { toolOf } from '../components/decisions';
import { Head, missingRegions, Panel, Stat, Time, type Tone } from '../components/layout';
import { Await } from '../components/loaded';
import { getSeries, Outcomes, objectiveLink, Percentiles, Windows } from '../components/series';
import { findSessions, SessionTable } from '../components/sessions';
import { Table } from '../components/table';
import { count, ms, percent, plural, usd, words } from '../format';
import { useLoad } from '../load';
import { link, type PageProps, sessionLink } from '../location';
import { nodeNames } from './cluster';
import { getAlerts, silentNodes } from './sla';

const INBOX_MAX = 50;
const ROWS = 8;

type Problem = { text: string; href: string; isSevere: boolean };

async function readHealth(signal: AbortSignal) {
  const [cluster, levels, alerts, queues] = await Promise.all([
    may('cluster.read') ? getLocal<Api.Cluster>('/v1/cluster', signal) : undefined,
    may('sla.read') ? get<Api.ServiceLevels>('/v1/sla', signal) : undefined,
    getAlerts(signal),
    may('queues.read') ? get<Api.QueueList>('/v1/queues', signal) : undefined,
  ]);
  return { cluster, levels, alerts, queues };
}

// What is wrong with the cluster of this node, or with that of the router's own region.
function clusterProblems(cluster: Api.Cluster | null): (string | false | null)[] {
  if (!cluster) return ["The router's own region is not responding"];
  const shards = Object.values(cluster.shards);
  const leaderless = shards.filter(({ leader }) => leader === null).length;
  return [
    leaderless > 0 && `${leaderless} of ${shards.length} shards have no leader with a quorum`,
    cluster.writes_stopped && `Writes are stopped: ${cluster.writes_stopped}`,
    cluster.refused && `This node was refused: ${cluster.refused}`,
    ...Object.entries(cluster.broken).map(([shard, why]) => `Shard ${shard} of this node has stopped: ${why}`),
    ...cluster.providers.map(
      ({ name, circuit }) => circuit !== 'closed' && `Provider ${name}: circuit ${words(circuit)}`,
    ),
  ];
}

function problemsOf({ cluster, levels, alerts, queues }: Awaited<ReturnType<typeof readHealth>>): Problem[] {
  const problems = (texts: (string | false | null | undefined)[], path: string, isSevere: boolean) =>
    texts.flatMap((text) => (text ? [{ text, href: link(path), isSevere }] : []));
  const missing = missingRegions([levels ?? {}, alerts]).join(', ');
  const silent = levels && silentNodes(levels, nodeNames(cluster));
  const reasons = (levels?.health?.reasons ?? []).map(({ state, message, objective, indicator }) => {
    const otherwise = indicator === 'session_completion' ? link('/sessions', { status: 'failed' }) : link('/sla');
    return {
      text: message,
      href: objective ? objectiveLink(objective, { window: '1h' }) : otherwise,
      isSevere: state === 'failing',
    };
  });
  const breached = (levels?.objectives ?? []).filter(
    ({ name, state }) => state === 'breached' && !levels?.health?.reasons.some(({ objective }) => objective === name),
  );
  const firing = alerts.alerts
    .filter(({ state }) => state === 'firing')
    .map(({ alert, region, value, severity }) => {
      return {
        text: `Alert ${alert}${region ? ` in ${region}` : ''}: ${value}`,
        href: link('/sla'),
        isSevere: severity === 'critical',
      };
    });
  const unserved = queues?.queues.map(
    ({ queue, waiting, workers }) =>
      waiting > 0 && workers === 0 && `No worker serves the queue ${queue}, with ${plural(waiting, 'task')}`,
  );
  return [
    ...reasons,
    ...breached.map(({ name, window }) => ({
      text: `The objective ${name} is breached over ${window}`,
      href: objectiveLink(name),
      isSevere: false,
    })),
    ...problems([missing && `Regions not responding, and left out of this page: ${missing}`], '/regions', true),
    ...problems([silent && `Nodes not responding: ${silent}`], '/cluster', false),
    ...problems(cluster === undefined ? [] : clusterProblems(cluster), '/cluster', true),
    ...problems(unserved ?? [], '/work', false),
    ...firing,
  ].sort((a, b) => Number(b.isSevere) - Number(a.isSevere));
}

function Health(): JSX.Element {
  const loaded = useLoad(['health'], readHealth);
  return (
    <Await loaded={loaded}>
      {(health) => {
        const problems = problemsOf(health);
        const { cluster, levels } = health;
        const [tone, title]: [Tone, string] = problems[0]?.isSevere
          ? ['bad', 'Failing']
          : problems[0]
            ? ['wait', 'Degraded']
            : ['good', 'Healthy'];
        const facts = [
          levels && `${plural(levels.objectives.filter(({ state }) => state === 'met').length, 'objective')} met`,
          cluster && `${plural(cluster.nodes.length, 'node')}, ${plural(Object.keys(cluster.shards).length, 'shard')}`,
        ];
        return (
          <section class={`panel health ${tone}`} aria-label="Health">
            <div class="line">
              <h2>{title}</h2>
              <span class="figures">{facts.filter(Boolean).join(' · ')}</span>
            </div>
            {problems.length > 0 && (
              <ul>
                {problems.map(({ text, href }) => (
                  <li key={text}>
                    <a href={href}>{text}</a>
                  </li>
                ))}
              </ul>
            )}
          </section>
        );
      }}
    </Await>
  );
}

function Traffic({ window }: { window: string }): JSX.Element {
  const loaded = useLoad(['traffic', window], (signal) =>
    Promise.all(['session_completion', 'agent_response'].map((indicator) => getSeries({ indicator, window }, signal))),
  );
  return (
    <Await loaded={loaded}>
      {([sessions, answers]) => {
        if (!sessions || !answers) return null;
        const { n, failed, p95 } = sessions.total;
        const { total } = answers;
        return (
          <>
            <div class="stats">
              <Stat label="Sessions ended" value={count(n + failed)} href={link('/sessions')}>
                P95 {ms(p95)}
              </Stat>
              <Stat
                label="Failed"
                value={count(failed)}
                tone={failed > 0 && 'bad'}
                href={link('/sessions', { status: 'failed' })}
              >
                {percent(failed / (n + failed || 1), 1)} of sessions
              </Stat>
              <Stat label="Agent response, P95" value={ms(total.p95)} href={link('/sla', { window })}>
                {plural(total.n, 'answer')}
              </Stat>
              <Stat label="Cost" value={usd(total.cost_microusd)} href={link('/cost', { window })}>
                {plural(total.tokens_in + total.tokens_out, 'token')}
              </Stat>
            </div>
            <div class="halves">
              <Panel title="Sessions">
                <Outcomes series={sessions} />
              </Panel>
              <Panel title="Agent response">
                <Percentiles series={answers} />
              </Panel>
            </div>
          </>
        );
      }}
    </Await>
  );
}

function Waiting(): JSX.Element | null {
  const { data, error } = useLoad(['waiting'], (signal) =>
    get<Api.InboxPage>(withQuery('/v1/inbox', { limit: INBOX_MAX }), signal),
  );
  const approvals = (data?.approvals ?? []).map((entry) => ({
    ...entry,
    what: `Approve ${toolOf(entry.step) ?? entry.step}`,
  }));
  const paused = (data?.paused ?? []).map((entry) => ({ ...entry, what: `Raise the limit of ${words(entry.reason)}` }));
  const all = [...approvals, ...paused];
  if (all.length === 0 && !error) return null;
  return (
    <Panel
      title="Waiting for a person"
      aside={
        <a href={link('/inbox')}>
          Open the inbox ({all.length}
          {data?.next_cursor && '+'})
        </a>
      }
    >
      <Table
        rows={all.slice(0, ROWS / 2)}
        empty={`Cannot list it: ${error?.message}`}
        columns={[
          ['Decision', ({ session, what }) => <a href={sessionLink(session)}>{what}</a>, 'text'],
          ['Workflow', ({ workflow }) => workflow],
          ['Since', ({ since }) => <Time at={since} />],
        ]}
      />
    </Panel>
  );
}

function Newest(): JSX.Element {
  const loaded = useLoad(['newest'], (signal) => findSessions({}, ROWS, signal));
  const empty = (
    <>
      No sessions yet. <a href={link('/workflows')}>Start a workflow.</a>
    </>
  );
  return (
    <Panel title="Newest sessions" aside={<a href={link('/sessions')}>All sessions</a>}>
      <Await loaded={loaded}>{({ sessions }) => <SessionTable sessions={sessions} empty={empty} />}</Await>
    </Panel>
  );
}

export function Overview({ query }: PageProps): JSX.Element {
  const window = query.get('window') || '1h';
  return (
    <>
      <Head title="Overview">{may('sla.read') && <Windows current={window} />}</Head>
      <Health />
      {may('sla.read') && <Traffic window={window} />}
      {may('sessions.read') && <Waiting />}
      {may('sessions.read') && <Newest />}
    </>
  );
}
