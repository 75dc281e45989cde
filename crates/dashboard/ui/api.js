// Calls to the API of the node that served this page.

import { parse, stringify } from './json.js';

let token = sessionStorage.getItem('orchestra-token') ?? '';

function headers(more = {}) {
  return token ? { ...more, authorization: `Bearer ${token}` } : more;
}

// How long a page waits for the region of its router. The router itself would wait for a takeover.
const LOCAL_TIMEOUT_MS = 2000;

let throughRouter = false;
let probe;

// Whether a router serves this page, as far as responses have told. A router answers the probe by itself, and names the
// nearest region. One of release 0.3 only names the region that has answered a forwarded request.
export async function isRouted() {
  probe ??= get('/health/live').catch(() => {});
  await probe;
  return throughRouter;
}

async function checked(response) {
  throughRouter ||= response.headers.has('orchestra-nearest') || response.headers.has('orchestra-region');
  if (response.ok) return response;
  const problem = await response.json().catch(() => ({}));
  const error = new Error(problem.detail ?? problem.title ?? `the node returned ${response.status}`);
  error.status = response.status;
  error.code = problem.code;
  throughRouter ||= problem.code === 'region_unavailable';
  throw error;
}

// Makes an API path relative, because a proxy may serve the page below a prefix.
const relative = (path) => path.replace(/^\//, '');

export function setToken(value) {
  token = value;
  sessionStorage.setItem('orchestra-token', value);
}

// Like `setToken`, but the token is forgotten with the page.
export function holdToken(value) {
  token = value;
  sessionStorage.removeItem('orchestra-token');
}

export async function get(path, signal) {
  return (await checked(await fetch(relative(path), { headers: headers(), signal }))).json();
}

// For what a router asks of its own region alone. Returns null if that fails, so that a page can show the rest.
export async function getLocal(path, signal) {
  const limited = (await isRouted()) ? AbortSignal.any([signal, AbortSignal.timeout(LOCAL_TIMEOUT_MS)]) : signal;
  try {
    return await get(path, limited);
  } catch (error) {
    if (!throughRouter || error.status === 401 || signal.aborted) throw error;
    return null;
  }
}

// For a response with values of users, whose numbers must not be rounded.
export async function getExact(path, signal) {
  return parse(await (await checked(await fetch(relative(path), { headers: headers(), signal }))).text());
}

// For a value that may be too large to be parsed on the thread of the page.
export async function getBlob(path) {
  return (await checked(await fetch(relative(path), { headers: headers() }))).blob();
}

const sessionPath = (id) => `/v1/sessions/${encodeURIComponent(id)}`;
// Asks for URLs instead of large values. A node of release 0.3 has no such values, and refuses this with status 400.
const LINKS = '?links=true';

// A session without its large values.
export function getSession(id, signal) {
  return getExact(sessionPath(id) + LINKS, signal).catch((error) => {
    if (error.status !== 400) throw error;
    return getExact(sessionPath(id), signal);
  });
}

export async function post(path, body) {
  const init = { method: 'POST', headers: headers({ 'content-type': 'application/json' }), body: stringify(body) };
  return (await checked(await fetch(relative(path), init))).json();
}

// The data of server-sent events, until the stream ends. Sets `stream.isOver` if there will never be more, and
// resumes after `stream.lastId`.
async function* messages(path, signal, stream = {}) {
  const sent = headers({ accept: 'text/event-stream', ...(stream.lastId && { 'last-event-id': stream.lastId }) });
  const response = await checked(await fetch(relative(path), { headers: sent, signal }));
  stream.isOver = response.status === 204;
  if (stream.isOver) return;
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = '';
  for (;;) {
    const { value, done } = await reader.read();
    if (done) return;
    const parts = (rest + value).split('\n\n');
    rest = parts.pop();
    for (const part of parts) {
      const field = (name) => part.split('\n').find((line) => line.startsWith(name))?.slice(name.length).trim();
      stream.lastId = field('id:') ?? stream.lastId;
      if (field('data:') !== undefined) yield field('data:');
    }
  }
}

let rights = {};

// Whether the caller has a right, so that a page need not ask for what would be refused and audited. If the node does
// not say, the request itself will.
export async function may(right) {
  const { authorization } = headers();
  if (!rights.names || rights.authorization !== authorization) {
    const status = await get('/v1/status').catch(() => ({}));
    rights = { authorization, names: status.rights };
  }
  return rights.names?.includes(right) ?? true;
}

// Calls `changed` whenever the node has applied something. Ends with the stream.
export async function whenChanged(changed) {
  if (!(await may('cluster.read'))) return;
  for await (const _ of messages('/v1/changes')) changed();
}

// The items of a stream that resumes after `position`. Ends when there are no more, or when `signal` aborts.
async function* resumed(path, signal, position) {
  while (!signal.aborted) {
    for await (const data of messages(path, signal, position)) yield JSON.parse(data);
    if (position.isOver) return;
    // Only the next request tells whether the session has ended, the node is stopping, or the connection was lost.
    await new Promise((resolve) => { setTimeout(resolve, 1000); });
  }
}

// The events of a session without their large values, as they happen.
export async function* follow(id, signal, position) {
  const path = `${sessionPath(id)}/events`;
  try {
    yield* resumed(path + LINKS, signal, position);
  } catch (error) {
    if (error.status !== 400) throw error;
    yield* resumed(path, signal, position);
  }
}

// The tokens and the output of a session, as they are written.
export function followStream(id, signal, position) {
  return resumed(`${sessionPath(id)}/stream`, signal, position);
}
