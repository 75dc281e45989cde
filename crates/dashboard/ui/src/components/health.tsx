// The verdict of the overview. Each source is read by itself, so that one that hangs hides no other, and "Healthy" is
// said only when all of them have answered.

import type { JSX } from 'preact';
import { get, getAll, isRouted, may } from '../api';
import type * as Api from '../api.generated';
import { findingsOf, survey, useCluster, useRegions } from '../cluster';
import { type Connection, useConnection } from '../connection';
import { plain, plural, time } from '../format';
import { alertLink, objectiveLink, reasonLink } from '../links';
import { type Loaded, useLoad } from '../load';
import { link } from '../location';
import { type NodeNames, useNodeNames } from '../nodes';
import { alertValue, deliveryProblems } from './alerts';
import { missingRegions, type Tone } from './layout';

// The reasons that a report also has as lists, from which they are told with names.
const TOLD_OTHERWISE = /^(node \d+ does not respond|the region does not answer)$/;
const LASTING_QUOTAS: Record<string, string> = {
  tokens: 'tokens for this month',
  cost_microusd: 'budget for this month',
  storage_mib: 'storage',
  memory_records: 'records in memory',
};
const AND = new Intl.ListFormat('en-GB');

type Problem = { text: string; href?: string; isSevere: boolean };
type Source = { what: string; right: string; loaded: Loaded<unknown> };

const within = (region?: string | null) => (region ? ` in ${region}` : '');
const linkIf = (right: string, address: string) => (may(right) ? address : undefined);

function useSource<T>(what: string, right: string, load: (signal: AbortSignal) => Promise<T>) {
  const isAllowed = may(right);
  const loaded = useLoad(['health', what, isAllowed], async (signal) => (isAllowed ? load(signal) : null));
  return { what, right, loaded };
}

function clusterProblems({ data, isStale }: Loaded<Api.Cluster | null>): Problem[] {
  if (!data || isStale) return [];
  return findingsOf(survey(data, true)).map((finding) => ({ ...finding, href: link('/cluster') }));
}

function levelProblems({ health, objectives, regions, nodes_missing }: Api.ServiceLevels, names: NodeNames): Problem[] {
  const reasons = health.reasons.filter(({ state, message }) => state !== 'healthy' && !TOLD_OTHERWISE.test(message));
  const breached = objectives.filter(
    ({ name, state }) => state === 'breached' && !reasons.some(({ objective }) => objective === name),
  );
  const silent = (regions ?? [{ region: undefined, nodes_missing }]).filter((part) => part.nodes_missing.length > 0);
  return [
    ...reasons.map((reason) => ({
      text: `${reason.region ? `In ${reason.region}, ` : ''}${plain(reason.message)}`,
      href: reasonLink(reason),
      isSevere: reason.state === 'failing',
    })),
    ...breached.map(({ name, window }) => ({
      text: `The objective ${name} is breached over ${window}`,
      href: objectiveLink(name),
      isSevere: false,
    })),
    ...silent.map(({ region, nodes_missing: ids }) => ({
      text: `Nodes not responding${within(region)}: ${names.list(ids, region)}`,
      href: linkIf('cluster.read', link('/cluster', { region })),
      isSevere: false,
    })),
  ];
}

function alertProblems(list: Api.AlertList): Problem[] {
  const firing = list.alerts.filter(({ state }) => state === 'firing');
  return [
    ...firing.map((alert) => ({
      text: `Alert ${alert.alert}${within(alert.region)}: ${alertValue(alert)}`,
      href: linkIf('sla.read', alertLink(alert)),
      isSevere: alert.severity === 'critical',
    })),
    ...deliveryProblems(list).map((text) => ({ text, href: linkIf('sla.read', link('/sla')), isSevere: false })),
  ];
}

function queueProblems({ queues }: Api.QueueList): Problem[] {
  return queues
    .filter(({ waiting, workers }) => waiting > 0 && workers === 0)
    .map(({ queue, waiting }) => ({
      text: `No worker serves the queue ${queue}, with ${plural(waiting, 'task')}`,
      href: link('/work'),
      isSevere: false,
    }));
}

// Only what lasts. The other quotas are reached and left again in the course of normal work.
function quotaProblems({ tenants }: Api.TenantList): Problem[] {
  return tenants.flatMap(({ tenant, quotas }) =>
    quotas
      .filter(({ quota, used, limit }) => quota in LASTING_QUOTAS && limit !== null && (used ?? 0) >= limit)
      .map(({ quota }) => ({
        text: `${tenant} has used up its ${LASTING_QUOTAS[quota]}`,
        href: link('/tenants'),
        isSevere: true,
      })),
  );
}

// Why a source that the caller may read says nothing about the present.
function gapOf({ what, loaded: { data, error, readAt, isStale } }: Source): string | undefined {
  if (error) return `Cannot read the ${what}: ${error.message}.`;
  if (isStale && readAt) return `No news of the ${what} since ${time(readAt)}.`;
  if (data === null) return `Cannot read the ${what}: the router's own region is not responding.`;
  return data === undefined ? `Still reading the ${what} …` : undefined;
}

function verdictOf(connection: Connection, problems: Problem[], hasGaps: boolean, isNarrow: boolean): [Tone, string] {
  if (connection.outage || connection.denial) return ['quiet', 'Unknown'];
  if (connection.hasLostQuorum) return ['bad', 'No quorum'];
  if (problems.some(({ isSevere }) => isSevere)) return ['bad', 'Failing'];
  if (connection.caller?.suspended_at) return ['wait', 'Suspended'];
  if (problems.length > 0) return ['wait', 'Degraded'];
  if (hasGaps) return ['quiet', 'Not fully known'];
  return isNarrow ? ['quiet', 'No problem seen'] : ['good', 'Healthy'];
}

export function Health(): JSX.Element {
  const connection = useConnection();
  const cluster = { what: 'nodes', right: 'cluster.read', loaded: useCluster('', may('cluster.read')) };
  const levels = useSource('service levels', 'sla.read', (signal) => get<Api.ServiceLevels>('/v1/sla', signal));
  const alerts = useSource('alerts', 'cluster.inspect', (signal) => get<Api.AlertList>('/v1/alerts', signal));
  const queues = useSource('queues', 'queues.read', (signal) =>
    getAll('/v1/queues', (page: Api.QueueList) => [page], signal),
  );
  const quotas = useSource('quotas', 'quotas.read', (signal) => get<Api.TenantList>('/v1/tenant', signal));
  const world = { what: 'regions', right: 'cluster.read', loaded: useRegions() };
  const sources: Source[] = [cluster, levels, alerts, queues, quotas, ...(isRouted() ? [world] : [])];
  const [report, rules, pages] = [levels.loaded.data, alerts.loaded.data, queues.loaded.data ?? []];
  const names = useNodeNames(report?.regions?.flatMap((part) => (part.nodes_missing.length > 0 ? part.region : [])));
  const missing = missingRegions([report ?? {}, rules ?? {}, ...pages]).join(', ');
  const regions = { href: linkIf('cluster.read', link('/regions')), isSevere: true };
  const found: Problem[] = [
    ...clusterProblems(cluster.loaded),
    ...(missing ? [{ ...regions, text: `Regions not responding, and left out of this page: ${missing}` }] : []),
    ...(world.loaded.data?.problems ?? []).map((text) => ({ ...regions, text: plain(text), isSevere: false })),
    ...(report ? levelProblems(report, names) : []),
    ...(quotas.loaded.data ? quotaProblems(quotas.loaded.data) : []),
    ...pages.flatMap(queueProblems),
    ...(rules ? alertProblems(rules) : []),
  ];
  // The cluster and the report both tell of nodes that are down.
  const problems = [...new Map(found.map((problem) => [problem.text, problem])).values()];
  problems.sort((one, other) => Number(other.isSevere) - Number(one.isSevere));
  const allowed = sources.filter(({ right }) => may(right));
  const withheld = sources.filter(({ right }) => !may(right)).map(({ what }) => what);
  const gaps = allowed.flatMap((source) => gapOf(source) ?? []);
  const { outage, caller, hasLostQuorum } = connection;
  if (caller?.ready === false && !hasLostQuorum && !outage)
    problems.push({ text: 'The node that has answered is not ready', isSevere: false });
  const [tone, title] = verdictOf(connection, problems, gaps.length > 0 || !allowed[0], withheld.length > 0);
  const notes = [
    ...(outage ? [problems.length > 0 && 'These problems were known when the connection ended.'] : gaps),
    withheld.length > 0 && `Not checked, because this token may not read them: ${AND.format(withheld)}.`,
    ...(report?.health.reasons ?? []).map(({ state, message }) => state === 'healthy' && `Note: ${plain(message)}.`),
  ].filter(Boolean);
  const own = cluster.loaded.data;
  const facts = [
    report && `${plural(report.objectives.filter(({ state }) => state === 'met').length, 'objective')} met`,
    report?.regions &&
      `${report.regions.length} of ${plural(report.regions.length + (report.missing_regions?.length ?? 0), 'region')}`,
    own && !isRouted() && `${plural(own.nodes.length, 'node')}, ${plural(Object.keys(own.shards).length, 'shard')}`,
  ];
  const isLoading = allowed.some(({ loaded }) => loaded.data === undefined && !loaded.error) && !connection.isInDoubt;
  return (
    <section class={`panel health ${tone} ${isLoading ? 'loading' : ''}`} aria-label="Health">
      <div class="line">
        <h2>{title}</h2>
        {!connection.isInDoubt && <span class="figures">{facts.filter(Boolean).join(' · ')}</span>}
      </div>
      {problems.length > 0 && (
        <ul>
          {problems.map(({ text, href }) => (
            <li key={text}>{href ? <a href={href}>{text}</a> : text}</li>
          ))}
        </ul>
      )}
      {notes.map((note) => (
        <small key={note}>{note}</small>
      ))}
    </section>
  );
}
