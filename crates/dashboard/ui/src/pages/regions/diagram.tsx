// A diagram with a lane for each place, and a row for each region's sessions, in which arrows lead from the owner to
// its standbys. It is made of text in reading order, so it needs no description. If the lanes do not fit, each row
// becomes a small tree.

import type { ComponentChildren, JSX } from 'preact';
import { useLayoutEffect, useRef, useState } from 'preact/hooks';
import { State, useTone } from '../../components/layout';
import { useIsStale } from '../../components/loaded';
import type { Verdict } from './world';

// How wide a lane has to be, and what the titles of the rows need beside the lanes instead of above them.
const LANE_MIN_PX = 96;
const TITLES_PX = 200;
// What each letter of its name needs, with a share of the margins.
const LETTER_PX = 9;
// With more rows, the heads of the lanes scroll away, so each box names its place.
const ROWS_IN_SIGHT = 5;

export type Lane = { name: string; state?: Verdict; note?: string };
export type Box = Verdict & { lane: number; note?: string; isOwner?: boolean };
export type Row = { title: string; note?: ComponentChildren; action?: ComponentChildren; boxes: Box[] };

function LaneHead({ lane: { name, state, note } }: { lane: Lane }): JSX.Element {
  const isStale = useIsStale();
  return (
    <li aria-label={name}>
      <strong>{name}</strong>
      {state && (isStale ? <State name="unknown" /> : <State name={state.text} tone={state.tone} />)}
      {!isStale && <small>{note}</small>}
    </li>
  );
}

// `track` keeps apart the arrows that point the same way.
type BoxProps = { box: Box; place?: string; from?: number; track?: number; tracks: number };

function CopyBox({ box: { lane, text, note, tone, isOwner }, place, from, track, tracks }: BoxProps): JSX.Element {
  const [shown, isStale] = [useTone(tone), useIsStale()];
  const side = from === undefined || from === lane ? '' : from < lane ? 'right' : 'left';
  const span = Math.abs(lane - (from ?? lane)) + 1;
  const style = {
    '--lane': Math.min(lane, from ?? lane) + 1,
    '--span': span,
    '--track': track ?? 1,
    '--rows': track ? 1 : tracks,
  };
  return (
    <li class={`${shown} ${side} ${isOwner ? 'owner' : ''}`} style={style}>
      <span class="copy">
        <span class="place">{place}: </span>
        <strong>{text}</strong> <small>{isStale ? 'when last seen' : note}</small>
      </span>
    </li>
  );
}

function SessionsRow({ row: { title, note, action, boxes }, lanes }: { row: Row; lanes: Lane[] }): JSX.Element {
  const isStale = useIsStale();
  const from = boxes.find((box) => box.isOwner)?.lane;
  const distance = (box: Box) => box.lane - (from ?? box.lane);
  const sameSide = (box: Box) => boxes.filter((other) => distance(other) * distance(box) > 0);
  const trackOf = (box: Box) => {
    const nearer = sameSide(box).filter((other) => Math.abs(distance(other)) < Math.abs(distance(box)));
    return sameSide(box).length > 1 ? nearer.length + 1 : undefined;
  };
  const tracks = Math.max(1, ...boxes.map((box) => sameSide(box).length));
  return (
    <section class="sessions" aria-label={title}>
      <div class="title">
        <div>
          <h3>{title}</h3>
          {!isStale && <small>{note}</small>}
        </div>
        {!isStale && action}
      </div>
      <ul class={from === undefined ? undefined : 'owned'} style={{ '--boxes': boxes.length }}>
        {boxes.map((box) => (
          <CopyBox
            key={box.lane}
            box={box}
            place={lanes[box.lane]?.name}
            from={from}
            track={trackOf(box)}
            tracks={tracks}
          />
        ))}
      </ul>
    </section>
  );
}

export function Diagram({ lanes, rows }: { lanes: Lane[]; rows: Row[] }): JSX.Element {
  const element = useRef<HTMLDivElement>(null);
  const [width, setWidth] = useState(0);
  useLayoutEffect(() => {
    const measure = () => setWidth(element.current?.clientWidth ?? 0);
    const observer = new ResizeObserver(measure);
    if (element.current) observer.observe(element.current);
    measure();
    return () => observer.disconnect();
  }, []);
  const laneWidth = Math.max(LANE_MIN_PX, ...lanes.map(({ name }) => name.length * LETTER_PX));
  const spare = width - lanes.length * laneWidth;
  const layout = spare >= TITLES_PX ? 'lanes roomy' : spare >= 0 ? 'lanes' : '';
  return (
    <div
      ref={element}
      class={`world ${layout} ${rows.length > ROWS_IN_SIGHT ? '' : 'short'}`}
      style={{ '--lanes': lanes.length }}
    >
      <ul class="places" aria-label="Places">
        {lanes.map((lane, index) => (
          <LaneHead key={index} lane={lane} />
        ))}
      </ul>
      {rows.map((row) => (
        <SessionsRow key={row.title} row={row} lanes={lanes} />
      ))}
    </div>
  );
}
