// The dashboard signs in at a real OpenID Connect issuer, at a node and through a router.
// BINARY=path/to/orchestra CHROMIUM=path/to/chromium node sign-in.js

import assert from 'node:assert/strict';
import { generateKeyPairSync } from 'node:crypto';
import { mkdtemp, rm } from 'node:fs/promises';
import { createServer } from 'node:http';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import Provider from 'oidc-provider';
import { button, caller, chrome, flaws, freePort, link, serveBundle, startNode, startRouter } from './tools.js';

const TOKEN = 'token-of-the-sign-in-test';
const RESOURCE = 'urn:orchestra';
const WORKFLOW = "name: order\nsteps: [{id: a, value: '1'}]";

process.env.SIGN_IN_TEST_TOKEN = TOKEN;
const directory = await mkdtemp(join(tmpdir(), 'orchestra-sign-in-'));
const port = await freePort();
// Another site than the dashboard, as a real issuer is.
const issuer = `http://localhost:${port}`;
const CONFIG = `
[[tokens]]
tenant = "shop"
token_env = "SIGN_IN_TEST_TOKEN"
[auth.jwt.corp]
issuer = "${issuer}"
audience = "orchestra"
leeway_seconds = 0
[dashboard]
client_id = "dashboard"
scope = "openid api"
parameters = {resource = "${RESOURCE}"}
`;
// How the user behaves at the issuer, and what the issuer grants.
const next = { declines: false, audience: 'orchestra', seconds: 600, role: 'developer' };
const running = [];
const server = createServer().listen(port, '127.0.0.1');
const browser = await chrome();

function serveIssuer(dashboards) {
  const key = generateKeyPairSync('rsa', { modulusLength: 2048 }).privateKey.export({ format: 'jwk' });
  const provider = new Provider(issuer, {
    clients: [
      {
        client_id: 'dashboard',
        // For such a client, the issuer insists on PKCE.
        token_endpoint_auth_method: 'none',
        grant_types: ['authorization_code', 'refresh_token'],
        redirect_uris: dashboards.map((base) => `${base}/`),
      },
    ],
    jwks: { keys: [{ ...key, kid: 'first' }] },
    clientBasedCORS: (_, origin) => dashboards.includes(origin),
    issueRefreshToken: () => true,
    findAccount: (_, accountId) => ({ accountId, claims: () => ({ sub: accountId }) }),
    extraTokenClaims: () => ({ tenant: 'shop', roles: [next.role] }),
    ttl: {
      AccessToken: () => next.seconds,
      Grant: 600,
      IdToken: 600,
      Interaction: 600,
      RefreshToken: 600,
      Session: 600,
    },
    features: {
      devInteractions: { enabled: false },
      resourceIndicators: {
        enabled: true,
        getResourceServerInfo: () => ({ scope: 'api', audience: next.audience, accessTokenFormat: 'jwt' }),
      },
    },
  });
  const answer = provider.callback();
  server.on('request', async (request, response) => {
    if (!request.url.startsWith('/interaction/')) return answer(request, response);
    const grant = new provider.Grant({ accountId: 'ann', clientId: 'dashboard' });
    grant.addOIDCScope('openid');
    grant.addResourceScope(RESOURCE, 'api');
    const granted = { login: { accountId: 'ann' }, consent: { grantId: await grant.save() } };
    const declined = { error: 'access_denied', error_description: 'the user has declined' };
    return provider.interactionFinished(request, response, next.declines ? declined : granted);
  });
}

const signIn = (page) => page.getByRole('button', { name: `Sign in with localhost:${port}` }).click();
const alerted = (page, text) => page.getByRole('alert').getByText(text).waitFor();

async function newPage() {
  const context = await browser.newContext();
  await serveBundle(context);
  return context.newPage();
}

async function checkFailures(page, base) {
  await page.goto(`${base}/?code=made-up&state=made-up`);
  await alerted(page, 'this sign-in was not begun here');
  await page.goto(`${base}/#/sessions`);
  next.declines = true;
  await signIn(page);
  await alerted(page, 'the user has declined');
  assert.deepEqual(await flaws(page), []);
  Object.assign(next, { declines: false, audience: 'another-api' });
  await signIn(page);
  await alerted(page, 'was not accepted');
  next.audience = 'orchestra';
  await page.getByLabel('Token').fill(TOKEN);
  await page.getByRole('button', { name: 'Sign in', exact: true }).click();
  await page.getByRole('button', { name: 'Sign out' }).click();
  await page.getByLabel('Token').waitFor();
}

async function checkSignIn(page, base, session) {
  const wanted = `${base}/#/sessions`;
  await page.goto(wanted);
  next.seconds = 4;
  const renewed = page.waitForResponse(
    (response) => response.request().postData()?.includes('grant_type=refresh_token') ?? false,
  );
  await signIn(page);
  await page.locator(`a[href$="${session}"]`).first().waitFor();
  assert.equal(page.url(), wanted, 'the code is gone from the address');
  const token = (await (await renewed).json()).access_token;
  assert.ok(token, 'the issuer renews the token');
  assert.equal(await page.evaluate(() => sessionStorage.length + localStorage.length), 0, 'no token is stored');
  await page.getByRole('button', { name: 'Sign out' }).click();
  await page.getByLabel('Token').waitFor();
}

// The issuer is away until the token has expired, and later narrows the role.
async function checkExpiry(page, base) {
  const [again, labels] = [page.getByRole('dialog', { name: 'Sign in again' }), page.getByLabel('Labels')];
  const isRenewal = (route) => route.request().postData()?.includes('grant_type=refresh_token');
  const loseRenewals = () =>
    page.route(`${issuer}/token`, (route) => (isRenewal(route) ? route.abort() : route.fallback()));
  await page.goto(`${base}/#/workflows/order`);
  await signIn(page);
  await labels.fill('typed=before');
  await loseRenewals();
  await again.waitFor();
  await page.unroute(`${issuer}/token`);
  await again.waitFor({ state: 'detached' });

  await loseRenewals();
  await again.waitFor();
  const [popup] = await Promise.all([page.waitForEvent('popup'), signIn(page)]);
  await again.waitFor({ state: 'detached' });
  await page.unroute(`${issuer}/token`);
  if (!popup.isClosed()) await popup.waitForEvent('close');
  assert.equal(await labels.inputValue(), 'typed=before');

  next.role = 'viewer';
  await button(page, 'Start').waitFor({ state: 'detached' });
  await link(page, 'Overview').click();
  await page.getByText('this token may not read them: nodes and alerts').waitFor();
  assert.deepEqual([await link(page, 'Sessions').count(), await link(page, 'Cluster').count()], [1, 0]);
}

try {
  // The issuer has to know the dashboards, and the node asks it for its keys when it starts.
  const ports = [await freePort(), await freePort()];
  serveIssuer(ports.map((number) => `http://127.0.0.1:${number}`));
  const node = await startNode(directory, CONFIG, running, ports[0]);
  const router = await startRouter(directory, node, '', running, ports[1]);
  const call = caller(node, { authorization: `Bearer ${TOKEN}` });
  await call('POST', '/v1/workflows', WORKFLOW);
  const { id } = await call('POST', '/v1/sessions', { workflow: 'order' });
  const policy = (await fetch(node)).headers.get('content-security-policy');
  assert.ok(policy.endsWith(`; connect-src 'self' ${issuer}`), policy);
  await checkFailures(await newPage(), node);
  for (const base of [node, router]) await checkSignIn(await newPage(), base, id);
  await checkExpiry(await newPage(), node);
  console.log('sign-in: passed');
} catch (error) {
  for (const started of running) console.error(started.lastLines());
  throw error;
} finally {
  await browser.close();
  server.close();
  for (const started of running) await started.kill();
  await rm(directory, { recursive: true });
}
