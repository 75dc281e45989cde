// The page of a session: its state and what it waits for, its steps as a graph and on a timeline, its text, calls and
// events as they happen, and buttons to approve, resume, retry, cancel, signal or fork it.

import { follow, getExact, getSession, post } from './api.js';
import { approvalSection } from './approvals.js';
import { Calls } from './calls.js';
import { cardSections } from './cards.js';
import {
  h, labels, ms, redraw, relatives, sessionLink, sessionState, state, table, usage, usd, when, whenReleased,
} from './dom.js';
import { parse } from './json.js';
import { describePause, describeRaise, pauseSection } from './pauses.js';
import { LiveText } from './stream.js';
import { offerValue, showValue } from './values.js';

const ENDED = ['completed', 'failed', 'canceled'];

// Whether a person has to decide about this session, and not about one of its ancestors.
const awaitsBudget = ({ paused }) => paused !== undefined && paused.reason !== 'parent';

function actions(id, session, coming, refresh) {
  const path = `/v1/sessions/${encodeURIComponent(id)}`;
  const said = h('p', { class: 'bad', role: 'alert' });
  const act = (what, body) => async (event) => {
    event.preventDefault();
    said.textContent = '';
    try {
      await post(`${path}/${what}`, typeof body === 'function' ? body() : body);
      await refresh();
    } catch (error) {
      said.textContent = error.message;
    }
  };
  const list = [];
  // A child is retried through its parent.
  if (session.status === 'failed' && !session.parent) list.push(h('button', { onclick: act('retry', {}) }, 'Retry'));
  if (!ENDED.includes(session.status) && !awaitsBudget(session)) {
    list.push(h('button', { onclick: act('cancel', { reason: 'canceled on the dashboard' }) }, 'Cancel'));
  }
  const elements = [h('div', { class: 'row' }, list), said];
  if (!ENDED.includes(session.status)) {
    const awaited = coming.map((step) => /signal `(.+)`/.exec(step.waits_for)?.[1]).find(Boolean);
    const name = h('input', { id: 'signal-name', required: true, value: awaited });
    const payload = h('input', { id: 'signal-payload', value: 'null' });
    elements.push(h('form', { onsubmit: act('signal', () => ({ name: name.value, payload: parse(payload.value) })) },
      h('label', { for: 'signal-name' }, 'Signal', name), h('label', { for: 'signal-payload' }, 'Payload (JSON)', payload),
      h('button', {}, 'Send signal')));
  }
  return elements;
}

// One bar per step: grey while it was ready, coloured while it was running, with a mark at each failed attempt.
function gantt(session, failures) {
  const steps = session.steps.filter((step) => step.started_at || step.ready_at).slice(0, 200);
  if (steps.length === 0) return h('p', { class: 'quiet' }, 'No steps yet.');
  // Steps copied from another session are older than this one.
  const begin = Math.min(Date.parse(session.created_at), ...steps.map((step) => Date.parse(step.ready_at ?? step.started_at)));
  const now = session.ended_at ? Date.parse(session.ended_at) : Date.now();
  const ends = steps.map((step) => Date.parse(step.ended_at ?? 0) || now);
  const span = Math.max(1, Math.max(now, ...ends) - begin);
  const x = (time) => 160 + 620 * Math.min(1, Math.max(0, (time - begin) / span));
  const rows = steps.map((step, place) => {
    const from = Date.parse(step.ready_at ?? step.started_at);
    const started = step.started_at ? Date.parse(step.started_at) : null;
    const end = ends[place];
    const kind = { completed: 'done', failed: 'failed', waiting: 'waiting', backoff: 'waiting' }[step.status] ?? '';
    const label = step.id.length > 24 ? `${step.id.slice(0, 23)}…` : step.id;
    const failed = failures.filter((failure) => failure.step === step.id).map((failure) => h('g', {},
      h('title', {}, `${step.id}: attempt failed: ${failure.error.code}`),
      h('line', { class: 'target', x1: x(failure.at), x2: x(failure.at), y1: 3 + 20 * place, y2: 21 + 20 * place })));
    return h('g', {}, h('title', {}, `${step.id}: ${step.status}, ${ms(end - (started ?? from))}, attempt ${step.attempt}`),
      h('text', { x: 0, y: 16 + 20 * place }, label),
      h('rect', { class: 'idle', x: x(from), y: 6 + 20 * place, width: Math.max(1, x(started ?? end) - x(from)), height: 12 }),
      started === null ? null : h('rect', { class: `fill ${kind}`, x: x(started), y: 6 + 20 * place, width: Math.max(2, x(end) - x(started)), height: 12, rx: 2 }),
      failed);
  });
  const text = `${steps.length} steps over ${ms(span)}, ${failures.length} failed attempts; see the table below`;
  return h('div', { class: 'scroll', tabindex: '0', role: 'region', 'aria-label': 'Timeline' },
    h('svg', { viewBox: `0 0 800 ${20 * steps.length + 8}`, role: 'img', 'aria-label': text, class: 'wide' }, rows));
}

// Dependencies of steps. A step is drawn to the right of the steps that it comes after, and of the one that contains it.
function graph(session) {
  const steps = session.steps.slice(0, 200);
  if (steps.length < 2) return [];
  const byId = new Map(steps.map((step) => [step.id, step]));
  const inside = new Map();
  for (const step of steps) if (byId.has(step.inside)) inside.set(step.inside, [...(inside.get(step.inside) ?? []), step]);
  const columns = new Map();
  const column = (step) => {
    if (!columns.has(step.id)) {
      columns.set(step.id, 0); // Terminates even if the data has a cycle.
      const before = step.after.map((id) => byId.get(id)).filter(Boolean).map((of) => end(of) + 1);
      const within = byId.has(step.inside) ? [column(byId.get(step.inside)) + 1] : [];
      columns.set(step.id, Math.max(0, ...before, ...within));
    }
    return columns.get(step.id);
  };
  const end = (step) => Math.max(column(step), ...(inside.get(step.id) ?? []).map(end));
  const rows = new Map();
  const used = [];
  const place = (step) => {
    const at = column(step);
    const row = Math.max(used[at] ?? 0, rows.get(step.inside) ?? 0);
    used[at] = row + 1;
    rows.set(step.id, row);
  };
  steps.toSorted((a, b) => column(a) - column(b)).forEach(place);
  const x = (step) => 8 + 180 * column(step);
  const y = (step) => 8 + 36 * rows.get(step.id);
  const edge = (from, to, kind) => h('path', { class: kind, d: `M${x(from) + 150},${y(from) + 12} C${x(from) + 170},${y(from) + 12} ${x(to) - 20},${y(to) + 12} ${x(to)},${y(to) + 12}` });
  const edges = steps.flatMap((step) => [
    ...step.after.map((id) => byId.get(id)).filter(Boolean).map((from) => edge(from, step, 'edge')),
    ...(byId.has(step.inside) ? [edge(byId.get(step.inside), step, 'edge within')] : []),
  ]);
  const boxes = steps.map((step) => {
    const kind = { completed: 'done', failed: 'failed', waiting: 'waiting', backoff: 'waiting' }[step.status] ?? '';
    const name = step.id.split('/').at(-1);
    return h('g', {}, h('title', {}, `${step.id}: ${step.kind}, ${step.status}`),
      h('rect', { class: `box ${kind}`, x: x(step), y: y(step), width: 150, height: 24, rx: 4 }),
      h('text', { x: x(step) + 8, y: y(step) + 16 }, name.length > 19 ? `${name.slice(0, 18)}…` : name));
  });
  const [wide, high] = [Math.max(...columns.values()) + 1, Math.max(...rows.values()) + 1].map((of, axis) => 8 + of * [180, 36][axis]);
  const text = `${steps.length} steps in ${Math.max(...columns.values()) + 1} columns; see the table below`;
  return [h('h2', {}, 'Graph'), h('div', { class: 'scroll', tabindex: '0', role: 'region', 'aria-label': 'Graph' },
    h('svg', { class: 'natural', viewBox: `0 0 ${wide} ${high}`, width: wide, height: high, role: 'img', 'aria-label': text }, edges, boxes))];
}

// The providers that failed before the last one was called, each with its error.
function fallbacks(report) {
  const calls = report?.calls ?? [];
  return (report?.from_cache ? calls : calls.slice(0, -1)).filter((call) => call.error).map((call) => `${call.provider}: ${call.error.code}`);
}

function stepTable(session, fellBack) {
  return table('Steps', [
    { title: 'Step', cell: (step) => step.id },
    { title: 'Kind', cell: (step) => [step.kind, step.child && [' ', sessionLink(step.child)]] },
    { title: 'After', cell: (step) => step.after.join(', ') || null },
    { title: 'State', cell: (step) => state(step.status) },
    { title: 'Attempt', number: true, cell: (step) => step.attempt },
    { title: 'Took', number: true, cell: (step) => step.started_at && step.ended_at ? ms(Date.parse(step.ended_at) - Date.parse(step.started_at)) : null },
    { title: 'Provider', cell: (step) => step.provider || null },
    { title: 'Fallback from', text: true, cell: (step) => fellBack.get(step.id)?.join(', ') || null },
    { title: 'Tokens', number: true, cell: (step) => step.usage ? step.usage.tokens_in + step.usage.tokens_out : null },
    { title: 'Cost', number: true, cell: (step) => step.from_cache ? 'cached' : usd(step.cost_microusd) },
    { title: 'Error', text: true, cell: (step) => step.error ? `${step.error.code}: ${step.error.message}` : null },
  ], session.steps);
}

function files(session) {
  const list = session.output?.files ?? session.output;
  const found = Array.isArray(list) ? list.filter((file) => file && typeof file.path === 'string' && typeof file.content === 'string') : [];
  if (found.length === 0) return [];
  return [h('h2', {}, 'Files'), ...found.map((file) => h('details', {}, h('summary', {}, file.path), h('pre', { tabindex: '0' }, file.content)))];
}

// The input and the output. They are drawn once, so that a large one stays when it has been loaded.
function valueSection() {
  const [input, output] = [h('div'), h('div')];
  const element = h('details', {}, h('summary', {}, 'Input and output'),
    h('h3', {}, 'Input'), input, h('h3', {}, 'Output'), output);
  const show = (name, value, url) => (url ? offerValue(url, { label: `Show the ${name}` }) : showValue(value));
  let endedAt;
  return (session) => {
    if (!input.hasChildNodes()) input.append(show('input', session.input, session.input_url));
    if (endedAt !== session.ended_at) output.replaceChildren(show('output', session.output, session.output_url));
    endedAt = session.ended_at;
    return element;
  };
}

const DETAILS = {
  child_started: ({ child, workflow, again }) => [sessionLink(child), ` · ${workflow}${again ? ' · goes on' : ''}`],
  session_paused: describePause,
  session_resumed: ({ by, raise }) => [by && `by ${by}`, ...describeRaise(raise)].filter(Boolean).join(', '),
  approval_given: ({ subject }) => `by ${subject}`,
  approval_decided: ({ decision, subject, by, reason }) => `${decision}, by ${subject ?? by}${reason && `: ${reason}`}`,
  session_corrected: ({ definition }) => `workflow ${definition.slice(0, 12)}`,
};

function eventRow(id, event, said) {
  const data = event.data ?? {};
  const before = fallbacks(data.report);
  const what = [data.error ? `${data.error.code}: ${data.error.message}` : data.report?.provider ?? data.name ?? data.reason ?? '',
    ...(before.length ? [`(fallback from ${before.join(', ')})`] : [])].join(' ');
  return h('tr', {}, h('td', { class: 'number' }, String(event.seq)), h('td', {}, when(event.at)), h('td', {}, event.type.replaceAll('_', ' ')),
    h('td', {}, event.step ?? '–'), h('td', { class: 'text' }, DETAILS[event.type]?.(data) ?? what),
    h('td', {}, h('button', { 'aria-label': `Fork after event ${event.seq}`, onclick: () => fork(id, event.seq, said) }, 'Fork')));
}

// Forks the session after an event, and opens the new session.
async function fork(id, at, said) {
  said.textContent = '';
  try {
    const made = await post(`/v1/sessions/${encodeURIComponent(id)}/fork`, { at });
    location.hash = `/sessions/${made.id}`;
  } catch (error) {
    said.textContent = error.message;
  }
}

async function followEvents(id, { body, said, failures, fellBack, calls, position }, signal, changed) {
  try {
    let waiting = false;
    for await (const event of follow(id, signal, position)) {
      if (event.type === 'reset') {
        // A takeover has lost the last events. All that remain follow.
        body.replaceChildren();
        failures.length = 0;
        fellBack.clear();
        calls.clear();
        continue;
      }
      body.prepend(eventRow(id, event, said));
      calls.note(event);
      if (event.step && event.data?.error) failures.push({ step: event.step, at: Date.parse(event.at), error: event.data.error });
      // Like the table, of the last attempt only.
      if (event.data?.report) fellBack.set(event.step, fallbacks(event.data.report));
      if (waiting) continue;
      waiting = true;
      // Several events often come together.
      setTimeout(() => { waiting = false; changed(); }, 250);
    }
  } catch (error) {
    if (!signal.aborted) body.prepend(h('tr', {}, h('td', { colspan: 6 }, `Lost the event stream: ${error.message}`)));
  }
}

export async function session({ argument, signal }) {
  const id = decodeURIComponent(argument);
  const path = `/v1/sessions/${encodeURIComponent(id)}`;
  const [above, below] = [h('div'), h('div')];
  const body = h('tbody');
  const said = h('p', { class: 'bad', role: 'alert' });
  const failures = [];
  const fellBack = new Map();
  const [live, calls, values] = [new LiveText(id, signal), new Calls(id, signal), valueSection()];
  const position = {};
  let following = null;
  // Both streams end with the session, and go on when it is retried.
  const watch = (of) => {
    if (!ENDED.includes(of.status)) live.start();
    following ??= followEvents(id, { body, said, failures, fellBack, calls, position }, signal, () => {
      if (!isTyping()) draw({ isForced: false }).catch(() => {});
    }).finally(() => { following = null; });
  };
  // Redrawing must not interrupt a user who is typing.
  const isTyping = () => above.contains(document.activeElement) && document.activeElement.tagName === 'INPUT';
  let [asked, drawn] = [0, 0];
  const draw = async ({ isForced = true } = {}) => {
    asked += 1;
    const mine = asked;
    const [of, described] = await Promise.all([getSession(id, signal), getExact(`${path}/describe`, signal)]);
    await whenReleased();
    // Ignore a response that a later one has overtaken. The user may also have started to type in the meantime.
    if (mine < drawn || (!isForced && isTyping())) return;
    drawn = mine;
    const paused = awaitsBudget(of) ? [{ ...of.paused, session: id, usage: of.usage }] : [];
    const approvals = described.coming.filter((step) => step.approval).map((step) => ({ ...step, session: id }));
    const focused = document.activeElement;
    redraw(above,
      h('p', {}, sessionState(of), ` · ${of.workflow} · started `, when(of.created_at),
        of.ended_at ? [' · ended ', when(of.ended_at)] : ''),
      labels(of) ?? '', relatives(of) ?? '',
      h('p', { class: 'quiet' }, `${usage(of.usage)}${of.children ? ', with its children' : ''}; ${of.events} events`),
      of.error ? h('p', { class: 'bad' }, `${of.error.code}: ${of.error.message}`) : '',
      of.paused && !awaitsBudget(of) ? h('p', { class: 'wait' }, 'It goes on when its parent does.') : '',
      ...cardSections([approvalSection(approvals), pauseSection(paused)], () => draw().catch(() => {})),
      ...actions(id, of, described.coming, draw),
      described.queued ? h('p', {}, `Waiting for ${described.queued}`) : '',
      ...(ENDED.includes(of.status) || described.queued ? [] : [h('h2', {}, 'What it is waiting for'), table('Pending steps', [
        { title: 'Step', cell: (step) => step.step },
        { title: 'State', cell: (step) => state(step.status) },
        { title: 'Waits for', text: true, cell: (step) => step.waits_for },
        { title: 'Attempt', number: true, cell: (step) => step.attempt },
        { title: 'Last error', text: true, cell: (step) => step.last_error ? `${step.last_error.code}: ${step.last_error.message}` : null },
      ], described.coming)]));
    redraw(below, ...graph(of), h('h2', {}, 'Timeline'), gantt(of, failures),
      h('h2', {}, 'Steps'), stepTable(of, fellBack), ...files(of), values(of));
    if (above.contains(focused) || below.contains(focused)) focused.focus({ preventScroll: true });
    watch(of);
  };
  await draw();
  return [h('h1', {}, id), above, live.element, below, calls.element, h('h2', {}, 'Events, newest first'), said,
    h('div', { class: 'scroll', tabindex: '0', role: 'region', 'aria-label': 'Events' },
      h('table', {}, h('thead', {}, h('tr', {}, ['No.', 'Time', 'Event', 'Step', 'Details', 'Fork'].map((title) => h('th', { scope: 'col' }, title)))), body))];
}
session.live = true;
