// Values over time, drawn by uPlot.

import type { JSX } from 'preact';
import { useEffect, useRef, useState } from 'preact/hooks';
import type Plot from 'uplot';
import { time, utcDay } from '../format';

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
  // With this, a click on a slot calls it with the index of the slot.
  onPick?: (index: number) => void;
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

export function Chart(props: Props): JSX.Element {
  const { label, points, slotSeconds, lines, format, height = 180, onPick } = props;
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
      made.over.addEventListener('click', ({ offsetX }) => latest.current.onPick?.(made.posToIdx(offsetX)));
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
    [plot, points],
  );
  const at = points[index ?? -1]?.at;
  return (
    <div>
      <div
        ref={place}
        class={onPick ? 'chart pickable' : 'chart'}
        role="img"
        aria-label={label}
        style={{ height: `${height}px` }}
      />
      <p class="legend">
        {lines.map(({ label, color, values, own }) => {
          const value = (own ?? values)[index ?? -1];
          return (
            <span key={label}>
              <span class="bar" style={{ background: `var(${color})` }} />
              {label} {value != null && <strong>{format(value)}</strong>}
            </span>
          );
        })}
        {at && <span>{slotSeconds >= DAY_SECONDS ? utcDay(at) : time(at)}</span>}
      </p>
    </div>
  );
}
