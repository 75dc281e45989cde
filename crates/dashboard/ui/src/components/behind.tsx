// Links to the sessions behind measurements. There is one only where the caller's own tenant has such measurements.

import type { JSX } from 'preact';
import { get, may, whoAmI, withQuery } from '../api';
import type * as Api from '../api.generated';
import { plural } from '../format';
import { isOfSessions, type Part, type SessionList, searchFor } from '../links';
import { useLoad } from '../load';
import type { Series } from './series';
import type { Column } from './table';

type Figures = Pick<Api.TrendGroup, 'n' | 'failed' | 'max'>;
// `slot` is the start of one, and `group` the name of one. Without them, it is the whole series.
type Place = { slot?: string; group?: string };

// A search is dear, and whether it finds anything rarely changes.
const PROBE_MS = 30_000;

const has = ({ n, failed, max }: Figures, part: Part) =>
  part.failed ? failed > 0 : part.fromMs == null ? n + failed > 0 : max !== null && max >= part.fromMs;

export function sessionsIn(series: Series, part: Part = {}, { slot, group }: Place = {}): SessionList | undefined {
  const { own, by = '', period, slot_seconds: seconds } = series;
  const whole = group === undefined ? own?.total : own?.groups.find(({ name }) => name === group);
  const figures = slot ? whole?.points.find(({ at }) => at === slot) : whole;
  if (!figures || !period || group === '' || !has(figures, part)) return undefined;
  const ofGroup = by.startsWith('label:') ? { label: `${by.slice('label:'.length)}=${group}` } : { [by]: group };
  const selection = { ...series.selection, ...(group && ofGroup), tenant: isShared(series) ? whoAmI()?.tenant : null };
  const span = slot
    ? { since: slot, until: new Date(Date.parse(slot) + 1000 * seconds).toJSON() }
    : { since: period.since, until: period.past ? period.until : undefined };
  return searchFor(series.indicator, selection, span, part);
}

// Whether other tenants have a part in the series.
const isShared = ({ others }: Series) => others > 0;

// The sessions that failed or reached `limitMs`, as far as there are any, and otherwise all.
export function notableIn(series: Series, limitMs?: number | null, place?: Place): SessionList[] {
  const parts: Part[] = limitMs == null ? [{ failed: true }] : [{ fromMs: limitMs }, { failed: true }];
  const lists = parts.flatMap((part) => sessionsIn(series, part, place) ?? []);
  return lists.length > 0 ? lists : [sessionsIn(series, {}, place) ?? []].flat();
}

// The ledger keeps counting a session that was deleted, has expired, or has got another state by a retry.
export function SessionsLink({ list }: { list: SessionList }): JSX.Element {
  const { region, ...filter } = list.filter;
  const { data } = useLoad(
    ['any session', list.href],
    (signal) => get<Api.SessionPage>(withQuery('/v1/sessions', { ...filter, limit: 1 }), signal, region as string),
    { everyMs: PROBE_MS },
  );
  const isEmpty = data && data.sessions.length === 0 && !data.next_cursor && !data.missing_regions?.length;
  if (isEmpty) return <span class="quiet">{list.text}: none is left. They were removed or retried.</span>;
  return <a href={list.href}>{list.text}</a>;
}

// The column of a table of groups that leads to their sessions.
export function sessionsColumn(
  series: Series,
  listsOf: (group: string) => SessionList[],
): Column<Api.TrendGroup> | false {
  const cell = ({ name }: Api.TrendGroup) => {
    const links = listsOf(name).map(({ href, text, brief }) => (
      <a key={href} href={href} title={text}>
        {brief}
      </a>
    ));
    return links.length > 0 ? <span class="row">{links}</span> : null;
  };
  return series.own !== undefined && [isShared(series) ? `Sessions of ${whoAmI()?.tenant}` : 'Sessions', cell];
}

export function Behind({ series, limitMs }: { series: Series; limitMs?: number | null }): JSX.Element | null {
  const { n, failed } = series.total;
  if (!isOfSessions(series.indicator) || !may('sessions.read') || n + failed === 0) return null;
  return (
    <section class="panel tight" aria-label="Sessions">
      {notableIn(series, limitMs).map((list) => (
        <p key={list.href}>
          <SessionsLink list={list} />
        </p>
      ))}
      {isShared(series) && (
        <p class="quiet">
          Other tenants have {plural(series.others, 'measurement')} here. Only they can list their sessions.
        </p>
      )}
    </section>
  );
}
