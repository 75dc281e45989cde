// Signing in: with a token that the user enters, or at an OpenID Connect issuer, by the authorization code flow with
// PKCE (RFC 7636). The issuer's tokens stay in memory, so they end with the page.

import { signInSettings } from '../settings.js';
import { holdToken } from './api';

type Settings = NonNullable<typeof signInSettings>;
type Attempt = { state: string; verifier: string; tokenUrl: string; page: string };
type Metadata = { issuer: string; token_endpoint: string; authorization_endpoint: string };
type Tokens = { access_token?: string; refresh_token?: string; expires_in?: number };

// What the page has to know when the issuer sends the browser back.
const ATTEMPT = 'orchestra-sign-in';
// The share of a token's lifetime after which it is renewed.
const RENEW_AFTER = 0.75;

let renewal: number | undefined;

const redirectUri = () => location.origin + location.pathname;
const base64Url = (bytes: Uint8Array) =>
  btoa(String.fromCharCode(...bytes))
    .replaceAll('+', '-')
    .replaceAll('/', '_')
    .replaceAll('=', '');
const randomText = () => base64Url(crypto.getRandomValues(new Uint8Array(32)));

async function ask<T>(url: string, init?: RequestInit): Promise<T> {
  const response = await fetch(url, init).catch(() => {
    throw new Error(`cannot reach ${url}`);
  });
  const body = await response.json().catch(() => null);
  if (response.ok && body) return body;
  throw new Error(body?.error_description ?? body?.error ?? `${url} returned ${response.status}`);
}

export async function leaveForIssuer(settings: Settings): Promise<void> {
  if (!window.isSecureContext) throw new Error('the dashboard must be served over HTTPS');
  const metadata = await ask<Metadata>(`${settings.issuer.replace(/\/$/, '')}/.well-known/openid-configuration`);
  if (metadata.issuer !== settings.issuer) throw new Error(`${settings.issuer} calls itself ${metadata.issuer}`);
  const attempt: Attempt = {
    state: randomText(),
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
  sessionStorage.setItem(ATTEMPT, JSON.stringify(attempt));
  location.assign(url);
}

async function redeem(settings: Settings, tokenUrl: string, grant: Record<string, string>): Promise<void> {
  // Some issuers give a token for this API only if it is named here too (RFC 8707).
  const { resource } = settings.parameters;
  const body = new URLSearchParams({ ...grant, client_id: settings.client_id, ...(resource && { resource }) });
  const tokens = await ask<Tokens>(tokenUrl, { method: 'POST', body });
  if (!tokens.access_token) throw new Error('the issuer sent no access token');
  holdToken(tokens.access_token);
  const refresh_token = tokens.refresh_token ?? grant.refresh_token;
  if (!refresh_token || !tokens.expires_in || tokens.expires_in < 0) return;
  // If this fails, the token expires, and the user is asked to sign in again.
  const renew = () => redeem(settings, tokenUrl, { grant_type: 'refresh_token', refresh_token }).catch(() => {});
  renewal = setTimeout(renew, Math.min(tokens.expires_in, 86_400) * 1000 * RENEW_AFTER);
}

// Gets the token if the issuer has sent the browser here, and restores the address of the page that was asked for.
export async function finishSignIn(): Promise<void> {
  const settings = signInSettings;
  const answer = new URLSearchParams(location.search);
  if (!settings || !answer.has('state')) return;
  const attempt: Attempt | null = JSON.parse(sessionStorage.getItem(ATTEMPT) ?? 'null');
  sessionStorage.removeItem(ATTEMPT);
  history.replaceState(null, '', location.pathname + (attempt?.page ?? ''));
  if (!attempt || attempt.state !== answer.get('state')) throw new Error('this sign-in was not begun here');
  if (answer.has('iss') && answer.get('iss') !== settings.issuer) throw new Error('another issuer has answered');
  if (answer.has('error')) throw new Error(answer.get('error_description') ?? `${answer.get('error')}`);
  const grant = { code: answer.get('code') ?? '', redirect_uri: redirectUri(), code_verifier: attempt.verifier };
  await redeem(settings, attempt.tokenUrl, { grant_type: 'authorization_code', ...grant });
}

// Forgets the token, and stops renewing it.
export function signOut(): void {
  clearTimeout(renewal);
  holdToken('');
}
