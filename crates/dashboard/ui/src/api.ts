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
const TOKEN = 'orchestra-token';

let token = sessionStorage.getItem(TOKEN) ?? '';
let throughRouter = false;
let probe: Promise<unknown> | undefined;
let caller: CallerStatus | null = null;

export const hasStatus = (error: unknown, status: number): boolean =>
  error instanceof ApiError && error.status === status;
// Whether the node has said no, so that nothing was done, and the same request would be refused again.
export const isRefusal = (error: unknown): boolean =>
  error instanceof ApiError && error.status < 500 && error.status !== 429;
export const hasToken = (): boolean => token !== '';
export const pause = (milliseconds: number): Promise<void> =>
  new Promise((resolve) => setTimeout(resolve, milliseconds));

export function setToken(value: string): void {
  token = value;
  sessionStorage.setItem(TOKEN, value);
}

// Uses a token only until the page is closed or reloaded.
export function holdToken(value: string): void {
  token = value;
  sessionStorage.removeItem(TOKEN);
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

async function request(url: string, init: RequestInit = {}): Promise<Response> {
  const headers = { ...init.headers, ...(token && { authorization: `Bearer ${token}` }) };
  // The path is made relative, because a proxy may serve the page below a prefix.
  const response = await fetch(url.replace(/^\//, ''), { ...init, headers }).catch((error) => {
    throw error.name === 'AbortError' ? error : new Unreachable('the node does not answer');
  });
  throughRouter ||= response.headers.has('orchestra-nearest');
  if (response.ok) return response;
  const problem = await response.json().catch(() => ({}));
  throughRouter ||= problem.code === 'region_unavailable';
  if (response.status === 401) dispatchEvent(new Event('unauthenticated'));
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

// Whether a router serves this page, as far as responses have told. A router answers the probe by itself, and names the
// nearest region.
export async function isRouted(): Promise<boolean> {
  probe ??= get('/health/live').catch(() => {});
  await probe;
  return throughRouter;
}

// For what a router asks of one region alone, by default its own. Returns null if that fails, so that a page can show
// the rest.
export async function getLocal<T>(url: string, signal: AbortSignal, region?: string): Promise<T | null> {
  const limited = (await isRouted()) ? AbortSignal.any([signal, AbortSignal.timeout(LOCAL_TIMEOUT_MS)]) : signal;
  try {
    return await get<T>(url, limited, region);
  } catch (error) {
    if (!throughRouter || hasStatus(error, 401) || signal.aborted) throw error;
    return null;
  }
}

// The idempotency keys of requests whose outcome is unknown. The same request gets the same key again, so that it takes
// effect once. On another page, it is a new request.
const unanswered = new Map<string, string>();
addEventListener('hashchange', () => unanswered.clear());

export async function send<T>(method: 'POST' | 'PUT' | 'DELETE', url: string, value?: unknown): Promise<T> {
  const body = value === undefined ? undefined : stringify(value);
  const identity = `${method} ${url} ${body}`;
  const key = unanswered.get(identity) ?? `dashboard-${crypto.getRandomValues(new Uint32Array(4)).join('-')}`;
  unanswered.set(identity, key);
  const headers = { 'idempotency-key': key, ...(body && { 'content-type': 'application/json' }) };
  try {
    const response = await request(url, { method, headers, body, signal: AbortSignal.timeout(SEND_TIMEOUT_MS) });
    const answer = parse(await response.text()) as T;
    unanswered.delete(identity);
    return answer;
  } catch (error) {
    if (isRefusal(error)) unanswered.delete(identity);
    if (error instanceof ApiError) throw error;
    throw new Unreachable('No answer has come, so this may or may not have been done.');
  }
}

export const post = <T>(url: string, body?: unknown): Promise<T> => send<T>('POST', url, body);

// Learns who the caller is. Fails only if the caller has to sign in.
export async function identify(): Promise<void> {
  caller = await getLocal<CallerStatus>('/v1/status', new AbortController().signal).catch((error) => {
    if (hasStatus(error, 401)) throw error;
    return null;
  });
}

export const whoAmI = (): CallerStatus | null => caller;

// Whether the caller has a right, so that a page need not ask for what would be refused and audited. If the node does
// not say, the request itself will.
export const may = (right: string): boolean => caller?.rights?.includes(right) ?? true;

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
