// The way from a figure to the measurements and the sessions behind it.

import { may, type Parameters } from './api';
import type * as Api from './api.generated';
import { capital, ms, time } from './format';
import { link } from './location';

// The labels of the measurements that a figure counts. `label` is one of their sessions, as `key=value`.
export type Selection = Partial<
  Record<'tenant' | 'workflow' | 'version' | 'role' | 'provider' | 'model' | 'region' | 'label', string | null>
>;
// A part of the measurements: the failures, or those that took at least some time.
export type Part = { failed?: boolean; fromMs?: number | null };
export type Span = { since: string; until?: string };
// `text` says what the list has, which is often more than the figure counts. `brief` leaves out the selection.
export type SessionList = { href: string; filter: Parameters; text: string; brief: string };

// The other indicators measure nodes, requests or the cache, and do not record for which session.
const OF_SESSIONS = [
  'session_start',
  'session_init',
  'session_completion',
  'session_cancellation',
  'session_retry',
  'agent_response',
  'task_duration',
  'provider_fallback',
  'recovery',
];
// What the ledger knows about a measurement, and the search for sessions cannot ask for.
const UNSEARCHABLE = ['version', 'role', 'provider', 'model'] as const;
const EITHER = new Intl.ListFormat('en', { type: 'disjunction' });

export const isOfSessions = (indicator: string): boolean => OF_SESSIONS.includes(indicator);

export const objectiveLink = (name: string, parameters: Parameters = {}): string =>
  link(`/sla/${encodeURIComponent(name)}`, parameters);

// An objective may have the name of an indicator.
export const indicatorLink = (indicator: string, parameters: Parameters = {}): string =>
  objectiveLink(indicator, { view: 'indicator', ...parameters });

export function alertLink({ subject, region, when }: Api.Alert): string {
  if (!subject || !may('sla.read')) return link('/sla');
  const { objective, indicator, covers, period, limit_ms } = subject;
  const scope = { window: period.name, region };
  if (/^session_(cost_usd|tokens)/.test(when)) return link('/cost', { ...scope, ...covers });
  return objective ? objectiveLink(objective, scope) : indicatorLink(indicator, { ...scope, ...covers, limit_ms });
}

// Only the message of a reason tells its window. Without one, it is the objective's own.
export function reasonLink({ message, objective, indicator, region }: Api.HealthReason): string {
  const window = message.endsWith('last 5 minutes') ? '5m' : message.endsWith('last hour') ? '1h' : null;
  if (objective) return objectiveLink(objective, { window, region });
  if (indicator) return indicatorLink(indicator, { window: window ?? '30d', region });
  return link(may('cluster.read') ? (region ? '/regions' : '/cluster') : '/sla');
}

// Only the end of a session says how it was measured. After a failed attempt of a step, it may well have completed.
function statusOf(indicator: string, { failed, fromMs }: Part): string | undefined {
  if (indicator === 'session_cancellation') return 'canceled';
  if (indicator !== 'session_completion') return undefined;
  return failed ? 'failed' : fromMs == null ? undefined : 'completed';
}

// The narrowest search that has all sessions of these measurements. A session takes at least as long as anything that
// is measured in it, but may take any time longer, so there is no upper bound.
export function searchFor(indicator: string, selection: Selection, { since, until }: Span, part: Part): SessionList {
  const { workflow, label, region, tenant } = selection;
  const [status, least] = [statusOf(indicator, part), Math.floor(part.fromMs ?? 0) || null];
  const [start, verb] = indicator === 'session_start' ? ['since', 'started'] : ['active_since', 'active'];
  const filter = { status, workflow, label, region, [start]: since, until, min_duration_ms: least };
  const took = least && `took ${ms(least)} or more`;
  const ignored = UNSEARCHABLE.filter((name) => selection[name]);
  const sessions = [status, 'sessions', workflow && `of ${workflow}`, label && `with the label ${label}`];
  const when = `${verb} ${until ? `between ${time(since)} and ${time(until)}` : `since ${time(since)}`}`;
  const clauses = [
    [...sessions, took && `that ${took},`, when].filter(Boolean).join(' '),
    tenant && `in the tenant ${tenant}`,
    region && `in the region ${region}`,
    ignored.length > 0 && `of any ${EITHER.format(ignored)}`,
  ];
  const text = capital(clauses.filter(Boolean).join(', '));
  return { href: link('/sessions', filter), filter, text, brief: took || status || `${verb} then` };
}
