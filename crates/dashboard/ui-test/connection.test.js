// What every page says while its node is away, its tenant is suspended or its token is refused, and the overview's
// verdict when it has not seen everything.

import assert from 'node:assert/strict';
import { scenario } from './scenario.js';
import { button, caller, freePort, link, section, startNode } from './tools.js';

const [ADMIN, SHOP] = ['token-of-the-administrator', 'token-of-the-shop-developer'];
const config = (shopRole) => `
[[tokens]]
tenant = "operations"
subject = "ann"
token_env = "CONNECTION_ADMIN"
roles = ["cluster-admin"]
[[tokens]]
tenant = "shop"
token_env = "CONNECTION_SHOP"
roles = ["${shopRole}"]
[alerts]
every_seconds = 1
[[alerts.custom]]
name = "any session"
when = "session_completion.count > 0 over 1h"
severity = "warning"
`;
const WORKFLOW = "name: order\nsteps: [{id: total, value: '1'}]";
Object.assign(process.env, { CONNECTION_ADMIN: ADMIN, CONNECTION_SHOP: SHOP });

const banner = (page, text) => page.locator('.banners').getByRole('alert').filter({ hasText: text });
const verdict = (page, name) => section(page, 'Health').getByRole('heading', { name, exact: true }).waitFor();
const bearer = (token) => ({ authorization: `Bearer ${token}` });
const stored = (page) => page.evaluate(() => sessionStorage.getItem('orchestra-token'));

async function enter(place, token) {
  await place.getByLabel('Token').fill(token);
  await button(place, 'Sign in').click();
}

// A node that can be started again at its address.
async function startSite(directory, running) {
  const [port, peer] = [await freePort(), await freePort()];
  const start = (role = 'developer') => startNode(directory, config(role), running, port, { peer });
  const base = await start();
  await caller(base, bearer(SHOP))('POST', '/v1/workflows', WORKFLOW);
  return { base, start, node: () => running.at(-1), call: caller(base, bearer(ADMIN)) };
}

scenario('a node that hangs or dies is missed on every page', async ({ directory, running, open, visit, sound }) => {
  const { base, start, node } = await startSite(directory, running);
  const [overview, cluster] = [await open(base, '/', { token: ADMIN }), await open(base, '/cluster', { token: ADMIN })];
  const [form, stranger] = [await open(base, '/workflows/order', { token: SHOP }), await open(base)];
  await verdict(overview, 'Healthy');
  await section(cluster, 'Nodes').getByText('up', { exact: true }).waitFor();
  await form.getByLabel('Labels').fill('typed=before');
  const everyPage = (state) =>
    Promise.all([overview, cluster, form].map((page) => banner(page, /No connection since \d/).waitFor({ state })));

  node().signal('SIGSTOP');
  await everyPage('visible');
  await verdict(overview, 'Unknown');
  await section(cluster, 'Nodes').getByText('unknown').waitFor();
  for (const page of [overview, cluster]) assert.equal(await page.locator('main .good').count(), 0);
  node().signal('SIGCONT');
  await everyPage('detached');
  await section(cluster, 'Nodes').getByText('up', { exact: true }).waitFor();

  await node().kill();
  await everyPage('visible');
  await verdict(overview, 'Unknown');
  await sound(overview, 'no-connection');
  await visit(cluster, '/sessions');
  await banner(cluster, 'No connection since').waitFor();
  await enter(stranger, 'a-wrong-token');
  await stranger.getByText('Cannot check the token: the node does not answer').waitFor();
  assert.deepEqual([await stranger.getByRole('navigation').count(), await stored(stranger)], [0, null]);

  await start();
  await everyPage('detached');
  assert.equal(await form.getByLabel('Labels').inputValue(), 'typed=before');
  await button(stranger, 'Sign in').click();
  await stranger.getByText('The token has expired or was not accepted.').waitFor();
  await enter(stranger, SHOP);
  await link(stranger, 'Sessions').waitFor();

  // The page has come, and its first request is lost.
  await stranger.route('**/v1/status', (route) => route.abort());
  await stranger.reload();
  await banner(stranger, 'No connection.').waitFor();
  assert.deepEqual([await stranger.getByRole('navigation').count(), await stored(stranger)], [0, SHOP]);
  await stranger.unroute('**/v1/status');
  await link(stranger, 'Sessions').waitFor();

  await node().kill();
  await start('viewer');
  await button(form, 'Start').waitFor({ state: 'detached' });
});

scenario('a suspension and a refused token are followed', async ({ directory, running, open, visit, sound }) => {
  const { base, call } = await startSite(directory, running);
  const shop = await open(base, '/workflows/order', { token: SHOP });
  await button(shop, 'Start').waitFor();
  // Requests that hang take up all six connections of the browser, as they do without a quorum.
  await shop.evaluate(async (headers) => {
    globalThis.hanging = new AbortController();
    const { signal } = globalThis.hanging;
    const stream = () => fetch('v1/changes', { headers, signal, cache: 'no-store' });
    globalThis.streams = await Promise.all(Array.from({ length: 6 }, stream));
  }, bearer(ADMIN));
  await call('POST', '/v1/tenants/shop/suspend');
  await banner(shop, /shop has been suspended .* cancel or delete sessions/).waitFor();
  await shop.evaluate(() => globalThis.hanging.abort());
  await button(shop, 'Start').waitFor({ state: 'detached' });
  await visit(shop, '/');
  await verdict(shop, 'Suspended');
  await sound(shop, 'suspended');
  await call('POST', '/v1/tenants/shop/resume');
  await verdict(shop, 'No problem seen');
  await section(shop, 'Health').getByText('this token may not read them: nodes and alerts').waitFor();
  assert.equal(await banner(shop, 'suspended').count(), 0);

  const create = (name, roles) => call('POST', '/v1/tokens', { name, subject: 'bob', roles });
  const [first, second] = [await create('first', ['tenant-admin']), await create('second', ['tenant-admin'])];
  const page = await open(base, '/tokens', { token: first.secret });
  const [again, creation] = ['Sign in again', 'Create a token'].map((name) => page.getByRole('dialog', { name }));
  await button(page, 'Create a token').click();
  await creation.getByLabel('Name').fill('half-typed');
  await call('DELETE', `/v1/tokens/${first.token.id}`);
  await again.getByText('The token has expired or was not accepted.').waitFor();
  await sound(page, 'sign-in-again');
  await page.keyboard.press('Escape');
  await enter(again, (await create('worker', ['worker'])).secret);
  await again.getByText(/cannot learn what this token may do.*status\.read/).waitFor();
  await enter(again, second.secret);
  await again.waitFor({ state: 'detached' });
  assert.equal(await creation.getByLabel('Name').inputValue(), 'half-typed');

  // Somebody else gets nothing of what was open.
  await call('DELETE', `/v1/tokens/${second.token.id}`);
  await enter(again, SHOP);
  await page.getByRole('heading', { name: 'Not allowed' }).waitFor();
  assert.equal(await page.getByRole('dialog').count(), 0);
});

scenario('the overview is healthy only when it has seen all', async ({ directory, running, open, sound }) => {
  const { base } = await startSite(directory, running);
  const page = await open(base, '/', { token: ADMIN });
  const health = section(page, 'Health');
  await verdict(page, 'Healthy');
  await sound(page, 'overview-healthy');
  await page.route(/\/v1\/(alerts|inbox)/, (route) => route.abort());
  await page.reload();
  await verdict(page, 'Not fully known');
  await health.getByText('Cannot read the alerts').waitFor();
  await section(page, 'Waiting for a person').getByRole('alert').waitFor();
  await page.unrouteAll();

  await page.route('**/v1/queues', () => {});
  for (const ended of [1, 2]) {
    await caller(base, bearer(SHOP))('POST', '/v1/sessions', { workflow: 'order' });
    await health.getByText(new RegExp(`^Alert any session: .*\\b${ended}\\b`)).waitFor();
  }
});
