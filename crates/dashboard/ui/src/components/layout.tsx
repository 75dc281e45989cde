// What pages are made of.

import type { ComponentChildren, JSX } from 'preact';
import { time, words } from '../format';
import { changed } from '../location';
import { useIsStale } from './loaded';

export type Tone = 'good' | 'bad' | 'wait' | 'busy' | 'quiet';
export type Children = { children?: ComponentChildren };

const TONES: Record<Tone, string[]> = {
  good: ['met', 'completed', 'resolved', 'equal', 'closed', 'owner', 'following', 'active', 'done', 'started'],
  bad: ['breached', 'failed', 'firing', 'differs', 'open', 'denied', 'suspended', 'missed'],
  wait: ['queued', 'waiting', 'paused', 'backoff', 'pending', 'half_open', 'changing', 'overlapped', 'deleting'],
  busy: ['running', 'ready'],
  quiet: [],
};

export function toneOf(state: string): Tone {
  return (Object.keys(TONES) as Tone[]).find((tone) => TONES[tone].includes(state)) ?? 'quiet';
}

// What was good when it was last read may no longer be.
export function useTone(tone: Tone): Tone {
  return useIsStale() && ['good', 'busy'].includes(tone) ? 'quiet' : tone;
}

export function State({ name, tone = toneOf(name) }: { name: string; tone?: Tone }): JSX.Element {
  return <span class={`state ${useTone(tone)}`}>{words(name)}</span>;
}

export function Time({ at }: { at?: string | null }): JSX.Element {
  if (!at) return <>–</>;
  return (
    <time dateTime={at} title={at}>
      {time(at)}
    </time>
  );
}

type HeadProps = Children & { title: ComponentChildren; about?: ComponentChildren; above?: [string, string] };

// The heading of a page. `above` is the name and the address of the list that it belongs to.
export function Head({ title, about, above, children }: HeadProps): JSX.Element {
  return (
    <div class="head">
      <div>
        {above && (
          <a class="above" href={above[1]}>
            {above[0]}
          </a>
        )}
        <h1>{title}</h1>
        {about && <div class="about">{about}</div>}
      </div>
      <div class="row actions">{children}</div>
    </div>
  );
}

export function Panel({
  title,
  aside,
  children,
}: Children & { title: string; aside?: ComponentChildren }): JSX.Element {
  return (
    <section class="panel" aria-label={title}>
      <div class="panel-head">
        <h2>{title}</h2>
        {aside}
      </div>
      {children}
    </section>
  );
}

type StatProps = Children & { label: string; value: string; tone?: Tone | false; href?: string };

export function Stat({ label, value, tone, href, children }: StatProps): JSX.Element {
  const Tag = href ? 'a' : 'div';
  const shown = useTone(tone || 'quiet');
  return (
    <Tag class={`stat ${tone ? shown : ''}`} href={href}>
      <span class="label">{label}</span> <strong>{value}</strong> <span class="note">{children}</span>
    </Tag>
  );
}

type TabsProps = { label: string; parameter: string; current: string; options: [string, string][]; compact?: boolean };

// Links that set one parameter of the address.
export function Tabs({ label, parameter, current, options, compact }: TabsProps): JSX.Element {
  return (
    <nav class={compact ? 'switch' : 'tabs'} aria-label={label}>
      {options.map(([value, text]) => (
        <a key={value} href={changed({ [parameter]: value })} aria-current={value === current ? 'true' : undefined}>
          {text}
        </a>
      ))}
    </nav>
  );
}

export function Notice({ tone = 'bad', children }: Children & { tone?: Tone }): JSX.Element | null {
  if (!children) return null;
  return (
    <p class={`notice ${tone}`} role={tone === 'bad' ? 'alert' : undefined}>
      {children}
    </p>
  );
}

export function Empty({ children }: Children): JSX.Element {
  return <p class="empty">{children}</p>;
}

type Regional = { missing_regions?: string[]; geo_pending?: string[] };

// The regions that a router has left out of any of these responses.
export function missingRegions(responses: Regional[]): string[] {
  return [...new Set(responses.flatMap((response) => response.missing_regions ?? []))].sort();
}

// Says what is left out of these responses.
export function Missing({ what, from }: { what: string; from: Regional[] }): JSX.Element {
  const regions = missingRegions(from).join(', ');
  const pending = from.flatMap((response) => response.geo_pending ?? []).join(', ');
  return (
    <>
      <Notice>{regions && `Regions not responding: ${regions}. Their ${what} are missing.`}</Notice>
      <Notice>{pending && `Not shown until another region has their state: ${pending}`}</Notice>
    </>
  );
}

// Why a page of a list has no rows, unless that is because the whole list has none.
export function emptyPart(
  query: URLSearchParams,
  page: Regional & { next_cursor?: string | null },
): string | undefined {
  if (query.has('cursor') || page.next_cursor) return 'This page is empty. Other pages may have more.';
  return page.missing_regions?.length || page.geo_pending?.length ? 'Nothing else is listed.' : undefined;
}

export function Pager({ query, next }: { query: URLSearchParams; next?: string | null }): JSX.Element | null {
  if (!query.has('cursor') && !next) return null;
  return (
    <p class="row pager">
      {query.has('cursor') && (
        <a class="button" href={changed({})}>
          First page
        </a>
      )}
      {next && (
        <a class="button" href={changed({ cursor: next })}>
          Next page
        </a>
      )}
    </p>
  );
}

// A bar that is filled to `share`. The text beside it has to say the same.
export function Meter({ share, tone = 'busy' }: { share: number; tone?: Tone }): JSX.Element {
  return (
    <span class={`meter ${useTone(tone)}`}>
      <span style={{ width: `${100 * Math.max(0, Math.min(1, share))}%` }} />
    </span>
  );
}

export function Facts({ facts }: { facts: [string, ComponentChildren][] }): JSX.Element {
  return (
    <dl class="facts">
      {facts
        .filter(([, value]) => value || value === 0)
        .map(([name, value]) => (
          <div key={name}>
            <dt>{name}</dt>
            <dd>{value}</dd>
          </div>
        ))}
    </dl>
  );
}

// A filter that is in effect. A click removes its parameter from the address.
export function Filter({ parameter, children }: Children & { parameter: string }): JSX.Element {
  return (
    <a class="chip" href={changed({ [parameter]: null })}>
      {children} <span aria-hidden="true">×</span>
      <span class="unseen">: remove</span>
    </a>
  );
}
