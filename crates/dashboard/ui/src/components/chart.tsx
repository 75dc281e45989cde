// Values over time, drawn by uPlot.

import type { JSX } from 'preact';
import { useEffect, useRef, useState } from 'preact/hooks';
import type Plot from 'uplot';
import { time, utcDay } from '../format';
import { go } from '../location';

// `color` is a custom property of the style sheet. Bars of later lines are drawn over those of earlier ones,
// and `own` has what a bar adds to those in front of it.
export type Line = {
  label: string;
  values: (number | null)[];
  own?: number[];
  color: string;
  shape?: 'bars' | 'dashed';
};
type Props = {
  // What the chart shows, for those who cannot see it.
  label: string;
  points: { at: string }[];
  slotSeconds: number;
  lines: Line[];
  format: (value: number) => string;
  height?: number;
  // Where a click on the slot that begins at this time leads, if anywhere.
  linkOf?: (at: string) => { href: string; text: string } | undefined;
};

export const PALETTE = ['--accent', '--teal', '--amber', '--pink', '--sky', '--quiet'];

const HOURS = new Intl.DateTimeFormat(undefined, { timeStyle: 'short', hourCycle: 'h23' });
const DAYS = new Intl.DateTimeFormat(undefined, { day: 'numeric', month: 'short' });
const UTC_DAYS = new Intl.DateTimeFormat(undefined, { day: 'numeric', month: 'short', timeZone: 'UTC' });
const DAY_SECONDS = 86_400;
const TICK_PX = 70;
const DARK = matchMedia('(prefers-color-scheme: dark)');

const paint = (color: string) => () => getComputedStyle(document.body).getPropertyValue(color);

// Slots of a day begin at midnight UTC, which west of Greenwich is on the date before. So their ticks are at the slots.
const DAILY_AXIS: Plot.Axis = {
  splits: ({ data: [times], width }) =>
    [...times].filter((_, slot) => slot % Math.ceil((TICK_PX * times.length) / width) === 0),
  values: (_, ticks) => ticks.map((at) => UTC_DAYS.format(1000 * at)),
};

function options(Library: typeof Plot, { lines, format, slotSeconds }: Props): Omit<Plot.Options, 'width' | 'height'> {
  const font = `11px ${getComputedStyle(document.body).fontFamily}`;
  const axis = { font, stroke: paint('--quiet'), ticks: { show: false } };
  const areWhole = lines.every(({ shape }) => shape === 'bars');
  const series = lines.map(({ color, shape }): Plot.Series => {
    const stroke = paint(color);
    if (shape === 'dashed') return { stroke, dash: [5, 4], width: 1.5, points: { show: false } };
    if (shape !== 'bars') return { stroke, width: 2, points: { show: true, size: 4, fill: stroke } };
    return { fill: stroke, width: 0, points: { show: false }, paths: Library.paths.bars?.({ size: [0.75, 32] }) };
  });
  const label = (at: number) =>
    (new Date(1000 * at).getHours() + new Date(1000 * at).getMinutes() === 0 ? DAYS : HOURS).format(1000 * at);
  return {
    legend: { show: false },
    padding: [10, 12, 0, 0],
    cursor: { y: false, drag: { x: false, y: false }, points: { show: false } },
    scales: {
      // Half a slot on either side leaves room for the outer bars.
      x: { range: ({ data: [times] }) => [(times[0] ?? 0) - slotSeconds / 2, (times.at(-1) ?? 0) + slotSeconds / 2] },
      y: { range: (_, min, max) => [Math.min(0, min ?? 0), max > 0 ? 1.08 * max : 1] },
    },
    series: [{}, ...series],
    axes: [
      {
        ...axis,
        size: 28,
        space: TICK_PX,
        grid: { show: false },
        values: (_, ticks) => ticks.map(label),
        ...(slotSeconds >= DAY_SECONDS && DAILY_AXIS),
      },
      {
        ...axis,
        size: 58,
        grid: { stroke: paint('--line'), width: 1 },
        values: (_, ticks) => ticks.map((tick) => (areWhole && tick % 1 ? '' : format(tick))),
      },
    ],
  };
}

function follow({ points, linkOf }: Props, index: number): void {
  const at = points[index]?.at;
  const target = at && linkOf?.(at);
  if (target) go(target.href);
}

export function Chart(props: Props): JSX.Element {
  const { label, points, slotSeconds, lines, format, height = 180, linkOf } = props;
  const place = useRef<HTMLDivElement>(null);
  const latest = useRef(props);
  latest.current = props;
  const [plot, setPlot] = useState<Plot>();
  const [index, setIndex] = useState<number | null>();
  useEffect(() => {
    const gone = new AbortController();
    import('uplot').then(({ default: Library }) => {
      const element = place.current;
      if (!element || gone.signal.aborted) return;
      const hooks = { setCursor: [({ cursor }: Plot) => setIndex(cursor.idx)] };
      const made = new Library(
        { ...options(Library, latest.current), width: element.clientWidth, height, hooks },
        undefined,
        element,
      );
      made.over.addEventListener('click', ({ offsetX }) => follow(latest.current, made.posToIdx(offsetX)));
      const resized = new ResizeObserver(() => made.setSize({ width: element.clientWidth, height }));
      resized.observe(element);
      DARK.addEventListener('change', () => made.redraw(), { signal: gone.signal });
      gone.signal.addEventListener('abort', () => {
        resized.disconnect();
        made.destroy();
      });
      setPlot(made);
    });
    return () => gone.abort();
  }, [lines.map((line) => line.label).join('\n'), height, slotSeconds]);
  useEffect(
    () => plot?.setData([points.map(({ at }) => Date.parse(at) / 1000), ...lines.map(({ values }) => values)]),
    [plot, points, lines],
  );
  const at = points[index ?? -1]?.at;
  const target = at ? linkOf?.(at) : undefined;
  const when = at && (slotSeconds >= DAY_SECONDS ? utcDay(at) : time(at));
  const legend = lines.map((line) => {
    const value = (line.own ?? line.values)[index ?? -1];
    return { ...line, value: value == null ? '' : format(value) };
  });
  const last = points.length - 1;
  const moveTo = (slot: number) => {
    const seconds = Date.parse(points[Math.max(0, Math.min(last, slot))]?.at ?? '') / 1000;
    plot?.setCursor({ left: plot.valToPos(seconds, 'x'), top: 0 });
  };
  const pressed = (event: KeyboardEvent) => {
    const now = index ?? last;
    const slot = { ArrowLeft: now - 1, ArrowRight: now + 1, Home: 0, End: last }[event.key];
    if (event.key === 'Enter') follow(props, now);
    if (slot === undefined) return;
    event.preventDefault();
    moveTo(slot);
  };
  const spoken = [when, ...legend.map(({ label, value }) => value && `${label} ${value}`), target?.text];
  return (
    <div>
      <div
        ref={place}
        class={target ? 'chart pickable' : 'chart'}
        role="slider"
        tabIndex={0}
        aria-label={label}
        aria-valuemin={0}
        aria-valuemax={last}
        aria-valuenow={index ?? last}
        aria-valuetext={spoken.filter(Boolean).join(', ') || undefined}
        onKeyDown={pressed}
        onFocus={() => index ?? moveTo(last)}
        onBlur={() => plot?.setCursor({ left: -10, top: -10 })}
        style={{ height: `${height}px` }}
      />
      <p class="legend">
        {legend.map(({ label, color, value }) => (
          <span key={`${label} ${color}`}>
            <span class="bar" style={{ background: `var(${color})` }} />
            {label} <strong>{value}</strong>
          </span>
        ))}
        {when && <span>{when}</span>}
      </p>
      {linkOf && <p class="destination">{target && `Opens: ${target.text}`}</p>}
    </div>
  );
}
