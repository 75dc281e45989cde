// Builds DOM elements. Data is always inserted as text, never as markup.

const SVG = 'http://www.w3.org/2000/svg';
const SVG_TAGS = new Set(['svg', 'rect', 'line', 'text', 'g', 'title', 'path']);

export function h(tag, attributes = {}, ...children) {
  const node = SVG_TAGS.has(tag) && (tag !== 'title') ? document.createElementNS(SVG, tag)
    : tag === 'title' ? document.createElementNS(SVG, tag) : document.createElement(tag);
  for (const [name, value] of Object.entries(attributes)) {
    if (value === null || value === undefined || value === false) continue;
    if (name.startsWith('on')) node.addEventListener(name.slice(2), value);
    else node.setAttribute(name, value === true ? '' : value);
  }
  node.append(...children.flat(Infinity).filter((child) => child !== null && child !== undefined && child !== false));
  return node;
}

let released = Promise.resolve();

// Resolves once no pointer is pressed. An element that is replaced between press and release would get no click.
export function whenReleased() {
  return released;
}

window.addEventListener('pointerdown', () => {
  const pressed = new AbortController();
  released = new Promise((resolve) => {
    // The click follows the release, and must still find the pressed element.
    const release = () => { pressed.abort(); setTimeout(resolve); };
    for (const end of ['pointerup', 'pointercancel', 'blur']) window.addEventListener(end, release, { signal: pressed.signal });
    // A release over a scroll bar or outside the window fires no event; the next move does.
    window.addEventListener('pointermove', ({ buttons }) => { if (buttons === 0) release(); }, { signal: pressed.signal });
  });
}, { capture: true });

// Replaces the children of an element. Open sections stay open, and a focused summary keeps the focus.
export function redraw(place, ...children) {
  const focused = place.contains(document.activeElement) && document.activeElement.tagName === 'SUMMARY' ? document.activeElement.textContent : null;
  const opened = new Set([...place.querySelectorAll('details[open] > summary')].map((summary) => summary.textContent));
  place.replaceChildren(...children);
  for (const summary of place.querySelectorAll('details > summary')) {
    summary.parentElement.open = opened.has(summary.textContent);
    if (summary.textContent === focused) summary.focus({ preventScroll: true });
  }
}

export function table(caption, columns, rows, none = `No ${caption.toLowerCase()}.`) {
  const head = columns.map(({ title, number }) => h('th', { scope: 'col', class: number && 'number' }, title));
  const body = rows.map((row) => h('tr', {}, columns.map(({ cell, number, text }) =>
    h('td', { class: number ? 'number' : text ? 'text' : null }, cell(row) ?? '–'))));
  if (rows.length === 0) return h('p', { class: 'quiet' }, none);
  return h('div', { class: 'scroll', tabindex: '0', role: 'region', 'aria-label': caption },
    h('table', {}, h('thead', {}, h('tr', {}, head)), h('tbody', {}, body)));
}

const STATES = {
  met: ['good', '✓ met'], breached: ['bad', '✗ breached'], insufficient_data: ['quiet', '? insufficient data'],
  completed: ['good', '✓ completed'], failed: ['bad', '✗ failed'], canceled: ['quiet', '– canceled'],
  queued: ['wait', '… queued'], running: ['', '▶ running'], waiting: ['wait', '… waiting'],
  paused: ['wait', '… paused'], ready: ['', '▶ ready'], backoff: ['wait', '… backing off'],
  firing: ['bad', '✗ firing'], pending: ['wait', '… pending'], resolved: ['good', '✓ resolved'], inactive: ['quiet', '– inactive'],
  equal: ['good', '✓ equal'], differs: ['bad', '✗ differs'], incomplete: ['quiet', '? incomplete'],
  skipped: ['quiet', '– skipped'], closed: ['good', '✓ closed'], open: ['bad', '✗ open'], half_open: ['wait', '… half open'],
};

export function state(name) {
  const [kind, text] = STATES[name] ?? ['', String(name ?? '–').replaceAll('_', ' ')];
  return h('span', { class: `state ${kind}` }, text);
}

// The API counts a paused session as waiting.
export function sessionState(session) {
  return state(session.paused ? 'paused' : session.status);
}

export function sessionLink(id) {
  return h('a', { href: `#/sessions/${encodeURIComponent(id)}` }, id);
}

// Links to the parent and the children of a session.
export function relatives({ id, parent, children }) {
  if (!parent && !children) return null;
  const href = `#/sessions?${new URLSearchParams({ parent: id })}`;
  const list = children && h('a', { href }, `${children} ${children === 1 ? 'child' : 'children'}`);
  const above = parent && ['Child of ', sessionLink(parent)];
  return h('p', { class: 'quiet about' }, above, parent && children && ' · ', list);
}

export function bytes(count) {
  if (count < 1024) return `${count} B`;
  return count < 2 ** 20 ? `${(count / 1024).toFixed(1)} KiB` : `${(count / 2 ** 20).toFixed(1)} MiB`;
}

export function ms(value) {
  if (value === null || value === undefined) return '–';
  if (value < 1000) return `${value.toFixed(value < 10 ? 2 : 1)} ms`;
  if (value < 120000) return `${(value / 1000).toFixed(2)} s`;
  if (value < 7200000) return `${(value / 60000).toFixed(1)} min`;
  return value < 172800000 ? `${(value / 3600000).toFixed(1)} h` : `${(value / 86400000).toFixed(1)} d`;
}

export function percent(share) {
  return share === null || share === undefined ? '–' : `${(100 * share).toFixed(2)} %`;
}

export function usd(micros) {
  return micros ? `$${(micros / 1e6).toFixed(4)}` : '–';
}

// What a session has used. That of its descendants is part of it, so usages must not be added up.
export function usage(used) {
  return `${used.steps} steps, ${used.tokens_in} tokens in, ${used.tokens_out} out, ${usd(used.cost_microusd)}`;
}

// A time of day, with the date unless it is today.
export function when(text) {
  if (!text) return '–';
  const at = new Date(text);
  const time = at.toLocaleTimeString(undefined, { hour: '2-digit', minute: '2-digit', second: '2-digit', hourCycle: 'h23' });
  const isToday = at.toDateString() === new Date().toDateString();
  const date = isToday ? '' : `${at.toLocaleDateString(undefined, { day: 'numeric', month: 'short', year: 'numeric' })}, `;
  return h('time', { datetime: text, title: text }, date + time);
}

// The labels of a session, its task first.
export function labels(of) {
  const { task, traceparent, ...others } = of.labels;
  const text = [task, ...Object.entries(others).map(([key, value]) => `${key}=${value}`)].filter(Boolean).join(' · ');
  return text ? h('p', { class: 'quiet about' }, text) : null;
}

export function card(title, ...children) {
  return h('section', { class: 'card' }, h('h2', {}, title), ...children);
}

// The regions that a router has left out of any of these responses.
export function missingRegions(...responses) {
  return [...new Set(responses.flatMap((response) => response.missing_regions ?? []))].sort();
}

// Says which regions are left out of `what`, or is null if none is.
export function missingNote(what, ...responses) {
  const names = missingRegions(...responses).join(', ');
  return names ? h('p', { class: 'bad' }, `Regions not responding: ${names}. Their ${what} are missing.`) : null;
}

// A list with the column for the region of each row, or an empty one: only routers name regions.
export function regionColumn(rows) {
  return rows.some((row) => row.region !== undefined) ? [{ title: 'Region', cell: (row) => row.region }] : [];
}
