// Calls to the API of the node that served this page.

import { EventSourceParserStream } from 'eventsource-parser/stream';
import type { CallerStatus, WorkflowList } from './api.generated';
import { plain } from './format';
import { parse, stringify } from './json';

export type Parameters = Record<string, string | number | boolean | string[] | null | undefined>;
export type Position = { lastId?: string; isOver?: boolean };

export class ApiError extends Error {
  constructor(
    message: string,
    readonly status: number,
    readonly code?: string,
  ) {
    super(message);
  }
}

// A request has got no answer.
export class Unreachable extends Error {}

// How long a change may take until its outcome counts as unknown.
const SEND_TIMEOUT_MS = 120_000;
// How long a page waits for the region of its router. The router itself would wait for a takeover.
const LOCAL_TIMEOUT_MS = 2000;
// How long the node may take to say who the caller is, until it counts as unreachable.
const STATUS_TIMEOUT_MS = 4000;
// How long an urgent request may be late before it is sent a second time.
const HEDGE_MS = 700;
const TOKEN = 'orchestra-token';
// The rights that a suspended tenant has, and cannot use.
const SUSPENDED_RIGHTS = [
  ...['start', 'signal', 'retry', 'fork', 'score', 'approve', 'resume', 'import'].map((verb) => `sessions.${verb}`),
  ...['workflows.apply', 'schedules.write', 'conversations.delete', 'memory.write', 'queues.write', 'cache.clear'],
];

let token = sessionStorage.getItem(TOKEN) ?? '';
let throughRouter = false;
let caller: CallerStatus | null = null;
// Set while the node refuses the token. Reads wait for the next one: the node limits the failures of an address.
let lockout: { error: Error; over: PromiseWithResolvers<void> } | undefined;

export const hasStatus = (error: unknown, status: number): boolean =>
  error instanceof ApiError && error.status === status;
// Whether the node has said no, so that nothing was done, and the same request would be refused again.
export const isRefusal = (error: unknown): boolean =>
  error instanceof ApiError && error.status < 500 && error.status !== 429;
export const hasToken = (): boolean => token !== '';
export const pause = (milliseconds: number): Promise<void> =>
  new Promise((resolve) => setTimeout(resolve, milliseconds));

// Uses a token only until the page is closed or reloaded.
export function holdToken(value: string): void {
  token = value;
  sessionStorage.removeItem(TOKEN);
  lockout?.over.resolve();
  lockout = undefined;
}

export function setToken(value: string): void {
  holdToken(value);
  sessionStorage.setItem(TOKEN, value);
}

// A template for paths, which encodes what is inserted.
export function path(texts: TemplateStringsArray, ...values: (string | number)[]): string {
  return String.raw(texts, ...values.map(encodeURIComponent));
}

// Adds the parameters that have a value.
export function withQuery(base: string, parameters: Parameters): string {
  const given = Object.entries(parameters).flatMap(([name, values]) =>
    [values].flat().flatMap((value) => (value || value === 0 ? [[name, String(value)]] : [])),
  );
  return given.length ? `${base}?${new URLSearchParams(given)}` : base;
}

// `candidate` is a token to try in the place of the one in use.
async function request(url: string, init: RequestInit = {}, candidate?: string): Promise<Response> {
  if (!init.method && candidate === undefined) await lockout?.over.promise;
  const bearer = candidate ?? token;
  const headers = { ...init.headers, ...(bearer && { authorization: `Bearer ${bearer}` }) };
  // The path is made relative, because a proxy may serve the page below a prefix.
  const response = await fetch(url.replace(/^\//, ''), { ...init, headers }).catch((error) => {
    throw error.name === 'AbortError' ? error : new Unreachable('the node does not answer');
  });
  throughRouter ||= response.headers.has('orchestra-nearest');
  if (response.ok) return response;
  const problem = await response.json().catch(() => ({}));
  throughRouter ||= problem.code === 'region_unavailable';
  if (response.status === 401 && candidate === undefined) dispatchEvent(new Event('unauthenticated'));
  const message = problem.detail ?? problem.title ?? `the node returned ${response.status}`;
  // A position in a body that this page has written means nothing to its user.
  throw new ApiError(plain(message.replace(/ at line \d+ column \d+$/, '')), response.status, problem.code);
}

// At a router, `region` says which one is asked.
export async function get<T>(url: string, signal?: AbortSignal, region?: string): Promise<T> {
  return (await request(url, { signal, headers: region ? { 'orchestra-region': region } : {} })).json();
}

// For a response with values of users, whose numbers must not be rounded.
export async function getExact<T>(url: string, signal?: AbortSignal): Promise<T> {
  return parse(await (await request(url, { signal })).text()) as T;
}

// The items of all pages of a list, from `cursor` on.
export async function getAll<Page extends { next_cursor?: string | null }, Item>(
  url: string,
  itemsOf: (page: Page) => Item[],
  signal?: AbortSignal,
  cursor?: string | null,
): Promise<Item[]> {
  const page = await getExact<Page>(withQuery(url, { cursor }), signal);
  return itemsOf(page).concat(page.next_cursor ? await getAll(url, itemsOf, signal, page.next_cursor) : []);
}

export const getWorkflows = (signal: AbortSignal): Promise<WorkflowList['workflows']> =>
  getAll('/v1/workflows', (page: WorkflowList) => page.workflows, signal);

// For a value that may be too large to be parsed on the thread of the page.
export async function getBlob(url: string): Promise<Blob> {
  return (await request(url)).blob();
}

// Asks for URLs instead of large values.
export function getLinked<T>(base: string, parameters: Parameters, signal?: AbortSignal): Promise<T> {
  return getExact<T>(withQuery(base, { ...parameters, links: true }), signal);
}

// Whether a router serves this page. It names the nearest region in every response, so this is known after sign-in.
export const isRouted = (): boolean => throughRouter;

// For what must arrive while other requests hang, as they do without a quorum. Six of those take up all connections
// that a browser makes to a node, but it keeps further ones for requests without cookies and certificates. Such a
// request may be refused for that lack, so only its success counts.
async function getUrgent<T>(url: string, signal: AbortSignal, region?: string, candidate?: string): Promise<T> {
  const answered = new AbortController();
  const headers: HeadersInit = region ? { 'orchestra-region': region } : {};
  const init = { headers, signal: AbortSignal.any([signal, answered.signal]), cache: 'no-store' } as const;
  const ask = async (credentials?: 'omit'): Promise<T> =>
    (await request(url, { ...init, credentials }, candidate)).json();
  const first = ask();
  const second = pause(HEDGE_MS).then(() => (init.signal.aborted ? first : ask('omit').catch(() => first)));
  return Promise.race([first, second]).finally(() => answered.abort());
}

// For what a router asks of one region alone, by default its own. Returns null if that region does not answer, so that
// a page can show the rest.
export async function getLocal<T>(url: string, signal: AbortSignal, region?: string): Promise<T | null> {
  const limited = throughRouter ? AbortSignal.any([signal, AbortSignal.timeout(LOCAL_TIMEOUT_MS)]) : signal;
  try {
    return await getUrgent<T>(url, limited, region);
  } catch (error) {
    if (!throughRouter || hasStatus(error, 401) || signal.aborted) throw error;
    return null;
  }
}

const pageOf = (url: string) => new URL(url).hash.split('?')[0];

// The idempotency keys of requests whose outcome is unknown. The same request gets the same key again, so that it takes
// effect once. On another page, it is a new request.
const unanswered = new Map<string, string>();
addEventListener('hashchange', ({ oldURL, newURL }) => pageOf(oldURL) === pageOf(newURL) || unanswered.clear());

type Method = 'POST' | 'PUT' | 'DELETE';
type Answered<T> = { answer: T; status: number };

// Like `send`, with the status, which tells a new session from one that the same request has started before.
export async function exchange<T>(method: Method, url: string, value?: unknown): Promise<Answered<T>> {
  const body = value === undefined ? undefined : stringify(value);
  const identity = `${method} ${url} ${body}`;
  const key = unanswered.get(identity) ?? `dashboard-${crypto.getRandomValues(new Uint32Array(4)).join('-')}`;
  unanswered.set(identity, key);
  const headers = { 'idempotency-key': key, ...(body && { 'content-type': 'application/json' }) };
  try {
    const response = await request(url, { method, headers, body, signal: AbortSignal.timeout(SEND_TIMEOUT_MS) });
    const answer = parse(await response.text()) as T;
    unanswered.delete(identity);
    return { answer, status: response.status };
  } catch (error) {
    if (isRefusal(error)) unanswered.delete(identity);
    if (error instanceof ApiError && error.status >= 500)
      error.message = `This may or may not have been done: ${error.message}`;
    if (error instanceof ApiError) throw error;
    throw new Unreachable('No answer has come, so this may or may not have been done.');
  }
}

export const send = async <T>(method: Method, url: string, value?: unknown): Promise<T> =>
  (await exchange<T>(method, url, value)).answer;

export const post = <T>(url: string, body?: unknown): Promise<T> => send<T>('POST', url, body);

// Whether the node does not accept a token, or will not say what it may do.
export const isDenial = (error: unknown): boolean => hasStatus(error, 401) || hasStatus(error, 403);
export const hasNoRegion = (error: unknown): boolean =>
  error instanceof ApiError && error.code === 'region_unavailable';

// Asks whose token this is. A router passes that on to any region that takes requests.
export async function statusOf(candidate: string): Promise<CallerStatus> {
  const ask = <T>(url: string, limit: number) => getUrgent<T>(url, AbortSignal.timeout(limit), undefined, candidate);
  try {
    return await ask('/v1/status', STATUS_TIMEOUT_MS);
  } catch (error) {
    if (error instanceof ApiError && !hasNoRegion(error)) throw error;
    // A router waits for a takeover, and meanwhile answers this by itself.
    const isAlive = hasNoRegion(error) || (await ask('/health/live', HEDGE_MS * 2).then(Boolean, () => false));
    if (!isAlive || !throughRouter) throw new Unreachable(`the ${throughRouter ? 'router' : 'node'} does not answer`);
    const outage = new ApiError('no region takes requests', 503, 'region_unavailable');
    if (caller && candidate === token) throw outage;
    // Any node that is left can check a token, so that somebody can sign in and force a takeover.
    return ask<CallerStatus>('/v1/status?consistency=stale', STATUS_TIMEOUT_MS).catch((other) => {
      throw isDenial(other) ? other : outage;
    });
  }
}

// Learns who the caller is now. What was known stays if that fails, so that a page outlasts an outage or a sign-in.
export async function identify(): Promise<CallerStatus> {
  if (lockout) throw lockout.error;
  const asked = token;
  try {
    const status = await statusOf(asked);
    if (asked !== token) return identify();
    caller = status;
    return status;
  } catch (error) {
    if (asked !== token) return identify();
    if (hasStatus(error, 401)) sessionStorage.removeItem(TOKEN);
    if (isDenial(error)) lockout ??= { error: error as Error, over: Promise.withResolvers() };
    throw error;
  }
}

export const whoAmI = (): CallerStatus | null => caller;

// Whether the caller is known to have a right, and can use it, so that a page asks for nothing that is refused.
export const may = (right: string): boolean =>
  caller?.rights.includes(right) === true && !(caller.suspended_at && SUSPENDED_RIGHTS.includes(right));

// The data of server-sent events, until the stream ends. Sets `position.isOver` if there will never be more, and
// resumes after `position.lastId`.
export async function* messages(url: string, signal?: AbortSignal, position: Position = {}): AsyncGenerator<string> {
  const headers = { accept: 'text/event-stream', ...(position.lastId && { 'last-event-id': position.lastId }) };
  const { status, body } = await request(url, { headers, signal });
  position.isOver = status === 204;
  if (position.isOver || !body) return;
  const reader = body.pipeThrough(new TextDecoderStream()).pipeThrough(new EventSourceParserStream()).getReader();
  for (;;) {
    const { value, done } = await reader.read();
    if (done) return;
    position.lastId = value.id ?? position.lastId;
    yield value.data;
  }
}
