// From where a failed session is forked, so that the copy can go on and repeats nothing that was finished.
//
// A fork copies the whole command behind its last event, and keeps the deadlines of waits. So it has to leave out a
// rejection together with the failure that followed, and must not take along a wait whose time may be over.

import type { SessionEvent, Step } from './store';

export type ForkPlan = {
  // The last event to copy.
  at: number;
  // Whether the copy includes the failure, and is then retried. Only that starts the time of a wait over without
  // repeating the step before it, with whose end the wait has begun.
  isRetried: boolean;
  // A copy starts children of its own for those that had not completed.
  repeatsChildren: boolean;
};

// What a copy must not lose.
const WORK = ['step_completed', 'tools_called', 'result_saved', 'approval_decided', 'signal_received', 'child_started'];

const isRejection = (event?: SessionEvent) => event?.type === 'approval_decided' && event.data.decision === 'reject';

// A name that begins with a single `#` is not a user's: it is a note of the SDK to itself.
export const isNote = ({ type, data }: SessionEvent): boolean =>
  type === 'result_saved' && /^#[^#]/.test(data.name ?? '');

const isWork = (event: SessionEvent) =>
  WORK.includes(event.type) && !isRejection(event) && !isNote(event) && !event.data.error;

// Whether a task begins to wait for a person or a signal, and does not just sleep.
const asks = ({ type, data }: SessionEvent) =>
  type === 'approval_requested' || (['task_suspended', 'wait_started'].includes(type) && Boolean(data.signal));

// Whether a step has a wait that ends badly at a fixed time, after these events of its own.
function hasDeadline({ kind, spans }: Step, own: SessionEvent[]): boolean {
  if (kind === 'wait')
    return spans?.at(-1)?.kind !== 'timer' && Boolean(own.findLast(({ type }) => type === 'wait_started')?.data.until);
  const open = new Set<string | undefined>();
  for (const event of own) {
    if (asks(event) && event.data.until) open.add(event.data.name);
    if (event.type === 'task_resumed') open.delete(event.data.name);
    if (event.type === 'task_waiting') for (const name of event.data.closed ?? []) open.delete(name);
  }
  return open.size > 0;
}

function hasOpenChild({ child }: Step, own: SessionEvent[]): boolean {
  const done = new Set(
    own.filter((event) => event.type === 'result_saved' && isWork(event)).map(({ data }) => data.name),
  );
  return Boolean(child) || own.some(({ type, data }) => type === 'child_started' && !done.has(data.name));
}

// The first event that a copy has to leave out, because a handler would meet it again and fail as before: the question
// that was last rejected or left unanswered, or the first of the failed parts with which it has ended.
function setback(events: SessionEvent[], own: SessionEvent[]): SessionEvent | undefined {
  const since = own.slice(own.findLastIndex(isWork) + 1);
  const isRefused = ({ type, data: { signal_seq: answer } }: SessionEvent) =>
    type === 'task_resumed' && (answer == null || isRejection(events[answer]));
  const refused = since.findLast(isRefused);
  const question = refused && own.findLast((event) => asks(event) && event.data.name === refused.data.name);
  return question ?? since.find(({ type, data }) => type === 'result_saved' && data.error);
}

// `events` end with the failure of the session. Earlier failures were overcome, and a fork from there would repeat what
// followed them. There is no plan if a copy could only fail again.
export function planFork(events: SessionEvent[], steps: Step[]): ForkPlan | undefined {
  const end = events.findLast(({ type }) => type === 'session_failed');
  const code = end?.data.error?.code ?? '';
  if (!end || (code.startsWith('limit_') && code !== 'limit_duration')) return undefined;
  const byStep = Map.groupBy(events, ({ step }) => step);
  const ownBefore = (step: string | null, seq: number) => (byStep.get(step) ?? []).filter((event) => event.seq < seq);
  const cutShort = steps.filter(({ ended_at: ended, status }) => ended === end.at && status !== 'completed');
  const repeatsChildren = cutShort.some((step) => hasOpenChild(step, ownBefore(step.id, end.seq)));
  const retried = { at: end.seq, isRetried: true, repeatsChildren };

  const attempt = ownBefore(end.step, end.seq).findLast(({ type, at }) => type === 'step_failed' && at === end.at);
  // The step could not begin, which was found when the one before it completed.
  if (end.step && !attempt) return retried;
  const decision = attempt && events[attempt.seq - 1];
  const isTask = steps.some(({ id, kind }) => id === end.step && kind === 'task');
  const undone = isTask ? setback(events, ownBefore(end.step, end.seq)) : undefined;
  const canUndo = undone !== undefined && !events.slice(undone.seq, end.seq).some(isWork);
  // A retry keeps the answers that a handler has got, so only leaving the question out asks it again.
  const isRefused = undone !== undefined && asks(undone);
  if (isRefused && !canUndo) return undefined;
  const isDecided = !isTask && isRejection(decision) && decision?.step === end.step;
  const { seq: first } = (canUndo && undone) || (isDecided && decision) || attempt || end;

  if (!cutShort.some((step) => hasDeadline(step, ownBefore(step.id, first))))
    return { at: first - 1, isRetried: false, repeatsChildren };
  return isRefused ? undefined : retried;
}
