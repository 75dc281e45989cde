// Signing in: with a token that the user enters, or at an OpenID Connect issuer, by the authorization code flow with
// PKCE (RFC 7636). The issuer's tokens stay in memory, so they end with the page.

import { signInSettings } from '../settings.js';
import { holdToken, pause, Unreachable } from './api';

type Settings = NonNullable<typeof signInSettings>;
type Attempt = { state: string; verifier: string; tokenUrl: string; page: string };
type Metadata = { issuer: string; token_endpoint: string; authorization_endpoint: string };
type Tokens = { access_token?: string; refresh_token?: string; expires_in?: number };

// What the page has to know when the issuer sends the browser back.
const ATTEMPT = 'orchestra-sign-in';
// The share of a token's lifetime after which it is renewed.
const RENEW_AFTER = 0.75;
// How often the clock is read, because timers stand still while a computer sleeps, and a failed renewal is repeated.
const RENEW_CHECK_MS = 1000;
const ISSUER_TIMEOUT_MS = 15_000;
// How the state of a sign-in begins that another window waits for.
const IN_POPUP = 'popup.';

// Aborts when the token in use is given up.
let inUse = new AbortController();
let popupAnswers: BroadcastChannel | undefined;

const redirectUri = () => location.origin + location.pathname;
const base64Url = (bytes: Uint8Array) =>
  btoa(String.fromCharCode(...bytes))
    .replaceAll('+', '-')
    .replaceAll('/', '_')
    .replaceAll('=', '');
const randomText = () => base64Url(crypto.getRandomValues(new Uint8Array(32)));

async function ask<T>(url: string, init?: RequestInit): Promise<T> {
  const response = await fetch(url, { ...init, signal: AbortSignal.timeout(ISSUER_TIMEOUT_MS) }).catch(() => {
    throw new Unreachable(`cannot reach ${url}`);
  });
  const body = await response.json().catch(() => null);
  if (response.ok && body) return body;
  const message = body?.error_description ?? body?.error ?? `${url} returned ${response.status}`;
  throw response.status >= 500 ? new Unreachable(message) : new Error(message);
}

// Returns the issuer's page at which the user signs in.
async function begin(settings: Settings, state: string): Promise<[URL, Attempt]> {
  if (!window.isSecureContext) throw new Error('the dashboard must be served over HTTPS');
  const metadata = await ask<Metadata>(`${settings.issuer.replace(/\/$/, '')}/.well-known/openid-configuration`);
  if (metadata.issuer !== settings.issuer) throw new Error(`${settings.issuer} calls itself ${metadata.issuer}`);
  const attempt: Attempt = {
    state,
    verifier: randomText(),
    tokenUrl: metadata.token_endpoint,
    page: location.hash,
  };
  const challenge = await crypto.subtle.digest('SHA-256', new TextEncoder().encode(attempt.verifier));
  const url = new URL(metadata.authorization_endpoint);
  const parameters = {
    ...settings.parameters,
    response_type: 'code',
    client_id: settings.client_id,
    redirect_uri: redirectUri(),
    scope: settings.scope,
    state: attempt.state,
    code_challenge: base64Url(new Uint8Array(challenge)),
    code_challenge_method: 'S256',
  };
  for (const [name, value] of Object.entries(parameters)) url.searchParams.set(name, value);
  return [url, attempt];
}

export async function leaveForIssuer(settings: Settings): Promise<void> {
  const [url, attempt] = await begin(settings, randomText());
  sessionStorage.setItem(ATTEMPT, JSON.stringify(attempt));
  location.assign(url);
}

// Signs in through another window, so that this page keeps what the user has typed.
export async function signInBeside(settings: Settings): Promise<void> {
  // Browsers open a window only at once after a click.
  const popup = window.open('', '_blank', 'popup,width=520,height=680');
  if (!popup) throw new Error('the browser has blocked the window for it; allow pop-ups for this site');
  const [url, attempt] = await begin(settings, IN_POPUP + randomText()).catch((error) => {
    popup.close();
    throw error;
  });
  // An issuer may cut the link between the windows, but not a channel.
  popupAnswers?.close();
  const channel = new BroadcastChannel(ATTEMPT);
  popupAnswers = channel;
  const { promise, resolve } = Promise.withResolvers<URLSearchParams>();
  channel.onmessage = ({ data }) => {
    const answer = new URLSearchParams(data);
    if (answer.get('state') === attempt.state) resolve(answer);
  };
  popup.location.assign(url);
  await accept(settings, attempt, await promise.finally(() => channel.close()));
}

async function accept(settings: Settings, attempt: Attempt, answer: URLSearchParams): Promise<void> {
  if (answer.has('iss') && answer.get('iss') !== settings.issuer) throw new Error('another issuer has answered');
  if (answer.has('error')) throw new Error(answer.get('error_description') ?? `${answer.get('error')}`);
  const grant = { code: answer.get('code') ?? '', redirect_uri: redirectUri(), code_verifier: attempt.verifier };
  stopRenewing();
  await redeem(settings, attempt.tokenUrl, { grant_type: 'authorization_code', ...grant });
}

async function redeem(settings: Settings, tokenUrl: string, grant: Record<string, string>): Promise<void> {
  const { signal } = inUse;
  // Some issuers give a token for this API only if it is named here too (RFC 8707).
  const { resource } = settings.parameters;
  const body = new URLSearchParams({ ...grant, client_id: settings.client_id, ...(resource && { resource }) });
  const tokens = await ask<Tokens>(tokenUrl, { method: 'POST', body });
  if (!tokens.access_token) throw new Error('the issuer sent no access token');
  if (signal.aborted) return;
  holdToken(tokens.access_token);
  const refresh_token = tokens.refresh_token ?? grant.refresh_token;
  if (!refresh_token || !tokens.expires_in || tokens.expires_in < 0) return;
  const renew = () => redeem(settings, tokenUrl, { grant_type: 'refresh_token', refresh_token });
  renewAt(Date.now() + tokens.expires_in * 1000 * RENEW_AFTER, renew, signal);
}

// Keeps trying while the issuer is away. If it refuses, the token expires, and the user is asked to sign in again.
async function renewAt(due: number, renew: () => Promise<void>, signal: AbortSignal): Promise<void> {
  for (;;) {
    await pause(RENEW_CHECK_MS);
    if (signal.aborted) return;
    if (Date.now() < due) continue;
    const failure = await renew().catch((error) => error);
    if (!(failure instanceof Unreachable)) return;
  }
}

export function stopRenewing(): void {
  inUse.abort();
  inUse = new AbortController();
}

// Gets the token if the issuer has sent the browser here, and restores the address of the page that was asked for.
export async function finishSignIn(): Promise<void> {
  const settings = signInSettings;
  const answer = new URLSearchParams(location.search);
  const state = answer.get('state');
  if (!settings || state === null) return;
  const attempt: Attempt | null = JSON.parse(sessionStorage.getItem(ATTEMPT) ?? 'null');
  sessionStorage.removeItem(ATTEMPT);
  history.replaceState(null, '', location.pathname + (attempt?.page ?? ''));
  if (state.startsWith(IN_POPUP)) {
    new BroadcastChannel(ATTEMPT).postMessage(String(answer));
    return window.close();
  }
  if (attempt?.state !== state) throw new Error('this sign-in was not begun here');
  await accept(settings, attempt, answer);
}

// Forgets the token, and all that was read with it.
export function signOut(): void {
  stopRenewing();
  holdToken('');
  location.reload();
}
