// What a user asks for: its request, and its outcome, which is shown even if the button is gone by then.

import { useMutation } from '@tanstack/preact-query';
import { useEffect, useRef, useState } from 'preact/hooks';
import { refresh } from './load';

// How long a success is shown. A failure stays until it is dismissed.
const SUCCESS_MS = 6000;
const SUCCESSES_MAX = 3;

// Sends a request, and returns a sentence that says what was done, such as "Suspended shop."
export type Work = () => Promise<string>;
export type Outcome = { text: string; hasFailed: boolean };

type Action = {
  // Does nothing while this action is busy. Resolves to whether the work was done.
  run: (work: Work) => Promise<boolean>;
  isBusy: boolean;
  // Why it has failed, to be shown where it was asked for.
  error?: string;
};

let outcomes: Outcome[] = [];
let redraw: (outcomes: Outcome[]) => void = () => {};

function show(list: Outcome[]): void {
  outcomes = list;
  redraw(list);
}

export const dismiss = (outcome: Outcome): void => show(outcomes.filter((other) => other !== outcome));

function announce(outcome: Outcome): void {
  const all = [...outcomes, outcome];
  const older = all.filter(({ hasFailed }) => !hasFailed).slice(0, -SUCCESSES_MAX);
  show(all.filter((other) => !older.includes(other)));
  if (!outcome.hasFailed) setTimeout(() => dismiss(outcome), SUCCESS_MS);
}

// For the one place that shows the outcomes.
export function useOutcomes(): Outcome[] {
  const [list, setList] = useState(outcomes);
  redraw = setList;
  return list;
}

// Each button or form has an action of its own, so that none waits for another. `subject` names it in a failure that
// can no longer be shown beside it. With `isModal`, only the user can remove it, and has then seen the failure.
export function useAction(subject: string, { isModal = false } = {}): Action {
  const { mutateAsync, isPending, error } = useMutation({
    mutationFn: (work: Work) => work(),
    onSettled: () => refresh(),
  });
  // `isPending` changes only with the next drawing, which a second click may precede.
  const { current: own } = useRef<{ isBusy?: boolean; isGone?: boolean; onGone?: () => void }>({});
  useEffect(
    () => () => {
      own.isGone = true;
      own.onGone?.();
    },
    [own],
  );
  const run = async (work: Work) => {
    if (own.isBusy) return false;
    [own.isBusy, own.onGone] = [true, undefined];
    try {
      announce({ text: await mutateAsync(work), hasFailed: false });
      return true;
    } catch (thrown) {
      const report = () => announce({ text: `${subject}: ${(thrown as Error).message}`, hasFailed: true });
      const page = location.hash;
      // The refresh that follows may remove the item, for instance because somebody else has decided it.
      if (own.isGone) report();
      else if (!isModal) own.onGone = () => page === location.hash && report();
      return false;
    } finally {
      own.isBusy = false;
    }
  };
  return { run, isBusy: isPending, error: error?.message };
}
