// The steps of a session over time, with their attempts, fallbacks and waits. Only the rows in view are drawn.

import type { JSX } from 'preact';
import { useEffect, useMemo, useRef, useState } from 'preact/hooks';
import type { Span } from '../api.generated';
import { Empty, Panel, Tabs, Time, toneOf } from '../components/layout';
import { Table } from '../components/table';
import { caveats, count, ms, plural, usd, words } from '../format';
import { changed } from '../location';
import { Entry } from './conversation';
import { beganAt, partName, type SessionStore, type Step, stepName } from './store';

// As in the style sheet.
const ROW_PX = 32;
const ROWS_DRAWN = 40;
const SPANS_SHOWN = 100;
const INDENT_MAX = 6;
const TICKS = [0, 0.25, 0.5, 0.75];
const LEGEND = { work: 'work', model: 'model', failed: 'failed attempt', wait: 'waiting', queue: 'in a queue' };

type Bar = { kind: keyof typeof LEGEND | 'group'; from: number; to: number; title: string };
type Row = { key: string; step: Step; name: string; depth: number; tone: string; bars: () => Bar[] };

const timeOf = (at: string | null | undefined, now: number) => (at ? Date.parse(at) : now);

function barsOfSpan(span: Span, now: number): Bar[] {
  const [from, to] = [Date.parse(span.from), timeOf(span.to, now)];
  const title = `${span.kind}, ${ms(to - from)}${span.error ? `: ${words(span.error.code)}` : ''}`;
  if (span.kind === 'interrupted') return [{ kind: 'failed', from, to, title }];
  if (span.kind !== 'work') return [{ kind: span.kind === 'queue' ? 'queue' : 'wait', from, to, title }];
  const bars: Bar[] = [{ kind: span.error ? 'failed' : span.calls?.length ? 'model' : 'work', from, to, title }];
  let at = from;
  for (const { provider, latency_ms: latency, error } of span.calls ?? []) {
    if (error)
      bars.push({ kind: 'failed', from: at, to: Math.min(to, at + latency), title: `${provider}: ${words(error)}` });
    at += latency;
  }
  return bars;
}

function barsOfStep(step: Step, now: number): Bar[] {
  if (step.status === 'skipped' || step.status === 'blocked') return [];
  const whole = {
    from: Date.parse(beganAt(step)),
    to: timeOf(step.ended_at, now),
    title: step.status,
  };
  return [{ ...whole, kind: 'group' }, ...(step.spans ?? []).flatMap((span) => barsOfSpan(span, now))];
}

function rowsOf(store: SessionStore, parent: Step | null, depth: number): Row[] {
  return store.inside(parent).flatMap((step) => {
    const parts = store.eventsOf(step).flatMap(({ seq, at, data }): Row[] => {
      if (data.duration_ms == null || !data.name || data.kind === 'child') return [];
      const [to, kind] = [Date.parse(at), data.error ? 'failed' : data.kind === 'model' ? 'model' : 'work'] as const;
      const bars = () => [{ kind, from: to - Number(data.duration_ms), to, title: data.name ?? '' }];
      return [
        {
          key: `part ${seq}`,
          step,
          name: partName(data.name, data.kind),
          depth: depth + 1,
          tone: data.error ? 'bad' : 'good',
          bars,
        },
      ];
    });
    const row = { key: step.ref, step, name: stepName(step), depth, tone: toneOf(step.status) };
    return [{ ...row, bars: () => barsOfStep(step, store.now) }, ...parts, ...rowsOf(store, step, depth + 1)];
  });
}

function Attempts({ step, now }: { step: Step; now: number }): JSX.Element {
  const { spans = [] } = step;
  const models = ({ calls }: Span) =>
    calls?.map(({ provider, model, error, charge }) => {
      const notes = [error && words(error), charge && usd(charge.cost_microusd), ...caveats(charge)]
        .filter(Boolean)
        .join(', ');
      return `${provider}/${model}${notes && ` (${notes})`}`;
    });
  return (
    <Table
      rows={spans.map((span, place) => ({ ...span, place })).slice(-SPANS_SHOWN)}
      keyOf={({ place }) => String(place)}
      empty="This step has no attempts or waits of its own."
      columns={[
        ['Span', (span) => (span.attempt ? `${span.kind}, attempt ${span.attempt}` : span.kind)],
        ['From', (span) => <Time at={span.from} />],
        ['Took', (span) => ms(timeOf(span.to, now) - Date.parse(span.from)), 'number'],
        ['Models', (span) => models(span)?.join(' → '), 'text'],
        ['Cost', (span) => usd(span.cost_microusd), 'number'],
        ['Error', (span) => span.error && words(span.error.code)],
      ]}
    />
  );
}

export function Waterfall({ store, query }: { store: SessionStore; query: URLSearchParams }): JSX.Element {
  const { steps, events, description } = store;
  const only = query.get('only') ?? '';
  const [first, setFirst] = useState(0);
  const rows = useMemo(() => {
    const isTroubled = ({ step }: Row) =>
      step.error || step.spans?.some((span) => span.error || span.calls?.[0]?.error);
    return rowsOf(store, null, 0).filter((row) => !only || isTroubled(row));
  }, [store, steps, events.length, only]);
  const list = useRef<HTMLDivElement>(null);
  const place = rows.findIndex(({ step }) => step.id === query.get('step'));
  // A link from elsewhere may name a step that is far down.
  useEffect(() => {
    const { scrollTop = 0, clientHeight = 0 } = list.current ?? {};
    const top = place * ROW_PX;
    if (place >= 0 && (top < scrollTop - ROW_PX || top > scrollTop + clientHeight)) list.current?.scrollTo(0, top);
  }, [place]);
  if (!description || steps.length === 0)
    return store.session ? <Empty>No step has begun.</Empty> : <p class="empty loading">Loading …</p>;
  // Steps that were copied from another session are older than this one.
  const begin = Math.min(Date.parse(description.created_at), Date.parse(steps[0]?.ready_at ?? description.created_at));
  const length = Math.max(1, timeOf(description.ended_at, store.now) - begin);
  const share = (duration: number) => `${Math.max(0, Math.min(100, (100 * duration) / length))}%`;
  const selected = rows[place]?.step;
  const from = Math.min(first, Math.max(0, rows.length - ROWS_DRAWN));
  const filter = (
    <Tabs
      compact
      label="Steps shown"
      parameter="only"
      current={only}
      options={[
        ['', 'All'],
        ['failures', 'With failures'],
      ]}
    />
  );
  const draw = ({ key, step, name, depth, tone, bars: getBars }: Row, index: number) => {
    const bars = getBars();
    return (
      <a
        key={key}
        class="span-row"
        href={changed({ step: step.id })}
        aria-current={step === selected ? 'true' : undefined}
        style={{ top: `${(from + index) * ROW_PX}px` }}
      >
        <span class={`name ${tone}`} title={step.id} style={{ marginLeft: `${12 * Math.min(depth, INDENT_MAX)}px` }}>
          {name}
        </span>
        <span class="track">
          {bars.map((bar, number) => (
            <span
              key={number}
              class={`bar ${bar.kind}`}
              title={bar.title}
              style={{ left: share(bar.from - begin), width: share(bar.to - bar.from) }}
            />
          ))}
        </span>
        <span class="took">{bars[0] ? ms(Math.max(0, bars[0].to - bars[0].from)) : step.status}</span>
      </a>
    );
  };
  return (
    <>
      <Panel title="Waterfall" aside={filter}>
        <div class="waterfall">
          <div class="span-row axis">
            <span>{plural(steps.length, 'step')}</span>
            <span class="track">
              {TICKS.map((tick) => (
                <span key={tick} style={{ left: `${100 * tick}%` }}>
                  {tick ? ms(tick * length) : count(0)}
                </span>
              ))}
            </span>
            <span class="took">{ms(length)}</span>
          </div>
          <div
            ref={list}
            class="rows"
            onScroll={({ currentTarget }) => setFirst(Math.max(0, Math.floor(currentTarget.scrollTop / ROW_PX) - 10))}
          >
            <div style={{ height: `${rows.length * ROW_PX}px` }}>{rows.slice(from, from + ROWS_DRAWN).map(draw)}</div>
          </div>
        </div>
        {rows.length === 0 && <Empty>No attempt has failed.</Empty>}
        <p class="legend">
          {Object.entries(LEGEND).map(([kind, text]) => (
            <span key={kind}>
              <span class={`bar ${kind}`} />
              {text}
            </span>
          ))}
        </p>
      </Panel>
      {selected && (
        <Panel title={`Step ${selected.id}`} aside={<a href={changed({ step: null })}>Close</a>}>
          <Attempts step={selected} now={store.now} />
          {(selected.spans?.length ?? 0) > SPANS_SHOWN && <p class="quiet">Only the last {SPANS_SHOWN} are listed.</p>}
          <div class="entries">
            <Entry key={selected.ref} store={store} depth={0} step={selected} />
          </div>
        </Panel>
      )}
    </>
  );
}
