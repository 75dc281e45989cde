// A list of cards on which people decide in quick succession. Nothing in it moves while the pointer is on it, no click
// counts for a card that has just moved, and a card that holds typed text or a refusal outlasts its item.

import type { ComponentChildren, JSX, RefObject } from 'preact';
import { useEffect, useLayoutEffect, useRef, useState } from 'preact/hooks';
import { type Children, Notice } from './layout';

// A click that comes sooner after a card has moved was meant for what was there before.
const MOVED_MS = 1000;
// Every card is higher, so a smaller move cannot bring one card's button to the place of another's.
const MOVED_PIXELS = 96;
// How long the pointer has to be away until a place is given up.
const LINGER_MS = 1000;
// A refusal scrolls into view within this time.
const SCROLL_MS = 300;

export type Place = {
  // Whether the list no longer has the item.
  isGone: boolean;
  // Follows a decision. If that `isFinal`, its sentence replaces the card.
  follow: (decision: Promise<string>, isFinal?: boolean) => Promise<string>;
};

export type Item = {
  key: string;
  // What it is called within a sentence.
  name: string;
  since?: string;
  card: (place: Place) => ComponentChildren;
};

let refusedAt = Number.NEGATIVE_INFINITY;

// `top` is measured within the window.
type Position = { top: number; scrolled: number; pageHeight: number };

function isMove(before: Position, now: Position): boolean {
  const shift = now.top - before.top;
  // A page scrolls by itself when it becomes shorter, or shows a refusal. Any other scrolling is the user's.
  const isForced = now.pageHeight < before.pageHeight || performance.now() - refusedAt < SCROLL_MS;
  const withinPage = shift + now.scrolled - before.scrolled;
  return Math.abs(shift) > MOVED_PIXELS && (isForced || Math.abs(withinPage) > MOVED_PIXELS);
}

// Whether an element has just appeared, or moved within the window without the user's scrolling.
function useHasMoved(element: RefObject<HTMLElement | null>, isLate: boolean): boolean {
  const [moves, setMoves] = useState(isLate ? 1 : 0);
  const last = useRef<Position>(undefined);
  const measure = () => {
    const top = element.current?.getBoundingClientRect().top ?? 0;
    const [before, now] = [last.current, { top, scrolled: scrollY, pageHeight: document.body.scrollHeight }];
    last.current = now;
    if (before && isMove(before, now)) setMoves((number) => number + 1);
  };
  useLayoutEffect(measure);
  useLayoutEffect(() => {
    const observer = new ResizeObserver(measure);
    observer.observe(element.current?.parentElement ?? document.body);
    observer.observe(document.body);
    addEventListener('scroll', measure);
    return () => {
      observer.disconnect();
      removeEventListener('scroll', measure);
    };
  }, []);
  useEffect(() => {
    const timer = setTimeout(() => setMoves(0), MOVED_MS);
    return () => clearTimeout(timer);
  }, [moves]);
  return moves > 0;
}

function hasDraft(slot: HTMLElement | null): boolean {
  const fields = [...(slot?.querySelectorAll<HTMLInputElement>('input, textarea') ?? [])];
  return fields.some((field) => field.value !== '' || field === document.activeElement);
}

// Calls `leave` once the user has moved on from the list. After a touch, `:hover` holds until a touch elsewhere.
function useLinger(slot: RefObject<HTMLElement | null>, isOver: boolean, leave: () => void): void {
  useEffect(() => {
    if (!isOver) return undefined;
    let wasAway = false;
    const timer = setInterval(() => {
      const isAway = !slot.current?.matches(':hover > *, :focus-visible');
      if (isAway && wasAway) leave();
      wasAway = isAway;
    }, LINGER_MS);
    return () => clearInterval(timer);
  }, [isOver]);
}

type SlotProps = { item: Item; isGone: boolean; isLate: boolean; onLeave: () => void };

function Slot({ item, isGone, isLate, onLeave }: SlotProps): JSX.Element {
  const slot = useRef<HTMLDivElement>(null);
  const hasMoved = useHasMoved(slot, isLate);
  const [isMissed, setMissed] = useState(false);
  const [outcome, setOutcome] = useState<string>();
  const [phase, setPhase] = useState<'sending' | 'refused'>();
  const { current: own } = useRef<{ height?: number; hadFocus?: boolean; isKept?: boolean }>({});
  // The card is still on the page at this point, so it can be measured.
  own.isKept = isGone && (own.isKept || phase !== undefined || hasDraft(slot.current));
  const isBlank = outcome !== undefined || (isGone && !own.isKept);
  own.height = isBlank ? (own.height ?? slot.current?.getBoundingClientRect().height) : undefined;
  own.hadFocus = Boolean(slot.current?.querySelector(':focus-visible'));
  useLayoutEffect(() => {
    if (isBlank && own.hadFocus) slot.current?.focus({ preventScroll: true });
  }, [isBlank]);
  // An item that returns, as after the retry of its session, waits for a new decision.
  useLayoutEffect(() => {
    if (!isGone) setOutcome(undefined);
  }, [isGone]);
  useLinger(slot, isBlank && isGone, onLeave);

  // The list may show the effect of a decision before its answer has come.
  const isOrphan = isGone && phase !== 'sending';
  const follow: Place['follow'] = async (decision, isFinal = true) => {
    setPhase('sending');
    try {
      const sentence = await decision;
      if (isFinal) setOutcome(sentence);
      own.isKept = false;
      setPhase(undefined);
      return sentence;
    } catch (error) {
      // The refusal appears at the end of the card, and is scrolled to unless that is in view.
      const end = slot.current?.getBoundingClientRect().bottom ?? 0;
      if (end < MOVED_PIXELS || end > innerHeight + MOVED_PIXELS / 2) refusedAt = performance.now();
      setPhase('refused');
      throw error;
    }
  };
  const guard = (event: MouseEvent) => {
    // Keys act on what has the focus, which moves with its card.
    const misses = hasMoved && event.detail > 0 && (event.target as Element).closest('button') !== null;
    setMissed(misses);
    if (!misses) return;
    event.stopPropagation();
    event.preventDefault();
  };
  return (
    <div
      ref={slot}
      class={`slot ${hasMoved ? 'moved' : ''}`}
      style={{ height: own.height && `${own.height}px` }}
      tabIndex={isBlank ? -1 : undefined}
      aria-disabled={hasMoved}
      onClickCapture={guard}
    >
      {isBlank ? (
        <p class={`settled ${outcome ? 'good' : 'quiet'}`}>{outcome ?? `No longer listed: ${item.name}.`}</p>
      ) : (
        <>
          {item.card({ isGone: isOrphan, follow })}
          <Notice>
            {isMissed && 'This card had just moved, so your click did not count. Check it, and click again.'}
          </Notice>
          {isOrphan && (
            <p class="notice wait row">
              By now, this has been decided, has changed, or has timed out.
              <button type="button" onClick={onLeave}>
                Dismiss
              </button>
            </p>
          )}
        </>
      )}
    </div>
  );
}

// The cards of `items`, oldest first. `children` follow them, and count as a part of the list for the pointer.
export function Slots({ items, children }: Children & { items: Item[] }): JSX.Element | null {
  const [first] = useState(() => new Set(items.map(({ key }) => key)));
  const [known] = useState(() => new Map<string, Item>());
  const [, redraw] = useState({});
  for (const item of items) known.set(item.key, item);
  if (known.size === 0 && !children) return null;
  const age = ({ since }: Item) => (since ? Date.parse(since) : 0);
  const remove = (key: string) => {
    known.delete(key);
    first.delete(key);
    redraw({});
  };
  return (
    <div class="slots">
      {[...known.values()]
        .sort((a, b) => age(a) - age(b))
        .map((item) => (
          <Slot
            key={item.key}
            item={item}
            isGone={!items.includes(item)}
            isLate={!first.has(item.key)}
            onLeave={() => remove(item.key)}
          />
        ))}
      {children}
    </div>
  );
}
