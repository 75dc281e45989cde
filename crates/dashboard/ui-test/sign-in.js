// The dashboard signs in at a real OpenID Connect issuer, at a node and through a router.
// BINARY=path/to/orchestra CHROMIUM=path/to/chromium node sign-in.js

import assert from 'node:assert/strict';
import { generateKeyPairSync } from 'node:crypto';
import { mkdtemp, rm } from 'node:fs/promises';
import { createServer } from 'node:http';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import Provider from 'oidc-provider';
import { caller, chrome, flaws, freePort, startNode, startRouter } from './tools.js';

const TOKEN = 'token-of-the-sign-in-test';
const RESOURCE = 'urn:orchestra';
const START = { workflow: { name: 'order', steps: [{ id: 'a', value: '1' }] } };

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
[dashboard]
client_id = "dashboard"
scope = "openid api"
parameters = {resource = "${RESOURCE}"}
`;
// How the user behaves at the issuer, and what the issuer grants.
const next = { declines: false, audience: 'orchestra', seconds: 600 };
const running = [];
const server = createServer().listen(port, '127.0.0.1');
const browser = await chrome();

function serveIssuer(dashboards) {
  const key = generateKeyPairSync('rsa', { modulusLength: 2048 }).privateKey.export({ format: 'jwk' });
  const provider = new Provider(issuer, {
    clients: [{
      client_id: 'dashboard',
      // For such a client, the issuer insists on PKCE.
      token_endpoint_auth_method: 'none',
      grant_types: ['authorization_code', 'refresh_token'],
      redirect_uris: dashboards.map((base) => `${base}/`),
    }],
    jwks: { keys: [{ ...key, kid: 'first' }] },
    clientBasedCORS: (_, origin) => dashboards.includes(origin),
    issueRefreshToken: () => true,
    findAccount: (_, accountId) => ({ accountId, claims: () => ({ sub: accountId }) }),
    extraTokenClaims: () => ({ tenant: 'shop', roles: ['developer'] }),
    ttl: { AccessToken: () => next.seconds, Grant: 600, IdToken: 600, Interaction: 600, RefreshToken: 600, Session: 600 },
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
  next.seconds = 2;
  const renewed = page.waitForResponse((response) => response.request().postData()?.includes('grant_type=refresh_token') ?? false);
  await signIn(page);
  await page.locator(`a[href$="${session}"]`).first().waitFor();
  assert.equal(page.url(), wanted, 'the code is gone from the address');
  const token = (await (await renewed).json()).access_token;
  assert.ok(token, 'the issuer renews the token');
  assert.equal(await page.evaluate(() => sessionStorage.length + localStorage.length), 0, 'no token is stored');
  await page.getByRole('button', { name: 'Sign out' }).click();
  await page.getByLabel('Token').waitFor();
}

try {
  // The issuer has to know the dashboards, and the node asks it for its keys when it starts.
  const ports = [await freePort(), await freePort()];
  serveIssuer(ports.map((number) => `http://127.0.0.1:${number}`));
  const node = await startNode(directory, CONFIG, running, ports[0]);
  const router = await startRouter(directory, node, '', running, ports[1]);
  const { id } = await caller(node)('POST', '/v1/sessions', START, { authorization: `Bearer ${TOKEN}` });
  const policy = (await fetch(node)).headers.get('content-security-policy');
  assert.ok(policy.endsWith(`; connect-src 'self' ${issuer}`), policy);
  await checkFailures(await browser.newPage(), node);
  for (const base of [node, router]) await checkSignIn(await browser.newPage(), base, id);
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
