// An alert from its first evaluation to its receivers, at a node that neither evaluates nor sends it.

import assert from 'node:assert/strict';
import { createHmac } from 'node:crypto';
import { once } from 'node:events';
import { createServer } from 'node:http';
import { scenario } from './scenario.js';
import { caller, freePort, link, section, startMember, TIMEOUT_MS, until } from './tools.js';

const SECRET = 'secret-of-the-pager';
const BROKEN = 'name: broken\nsteps: [{id: divide, value: "1 / input"}]';
const alerting = (pager) => `
[alerts]
documented = false
budgets = false
every_seconds = 1
webhook = {url = "${pager}/alerts", secret_env = "PAGER_SECRET"}
heartbeat = {url = "${pager}/alive", every_seconds = 5}
[[alerts.custom]]
name = "any end"
when = "session_completion{workflow=broken}.count > 0 over 1h"
severity = "warning"
[[alerts.custom]]
name = "many failures"
when = "session_completion{workflow=broken}.failed > 50% over 1h"
severity = "critical"
`;
process.env.PAGER_SECRET = SECRET;

const row = (page, title, text) => section(page, title).getByRole('row').filter({ hasText: text });

// Receives notifications and heartbeats, and answers them with its `status`.
async function startPager(running) {
  const port = await freePort();
  const pager = { url: `http://127.0.0.1:${port}`, status: 200, accepted: [] };
  const server = createServer(async (request, response) => {
    const body = Buffer.concat(await request.toArray()).toString();
    if (pager.status === 200) pager.accepted.push({ path: request.url, headers: request.headers, body });
    response.writeHead(pager.status).end();
  });
  pager.listen = () => once(server.listen(port, '127.0.0.1'), 'listening');
  pager.kill = () => server.close().closeAllConnections();
  pager.told = (name) => pager.accepted.find(({ path, body }) => path === '/alerts' && body.includes(name));
  running.push(pager);
  await pager.listen();
  return pager;
}

async function checkPresentValue(page, fail, pager) {
  const alert = row(page, 'Alerts', 'any end').first();
  const value = alert.locator('[data-title="Value"]');
  await fail(1);
  await alert.getByText('sent', { exact: true }).waitFor();
  await value.getByText('1', { exact: true }).waitFor();
  const raisedAt = await value.locator('time').getAttribute('datetime');
  await fail(2);
  await value.getByText('3', { exact: true }).waitFor();
  assert.ok((await value.locator('time').getAttribute('datetime')) > raisedAt);

  const { headers, body } = pager.told('any end');
  const signed = `${headers['webhook-id']}.${headers['webhook-timestamp']}.${body}`;
  assert.equal(headers['webhook-signature'], `v1,${createHmac('sha256', SECRET).update(signed).digest('base64')}`);
  assert.equal(JSON.parse(body).status, 'firing');
}

scenario('an alert shows its present value, and whether anybody is told', async (place) => {
  const pager = await startPager(place.running);
  const first = await startMember(place, 'anna', `shards = 1\nfound = true\n${alerting(pager.url)}`);
  const joining = (name) => startMember(place, name, `join = ["${first.peer}"]\n${alerting(pager.url)}`);
  const members = [first, ...(await Promise.all(['bert', 'cleo'].map(joining)))];
  const call = caller(first.base);
  // The leader of shard 0 sends, and hands over until it is the voter with the lowest number.
  const sender = await until('the lasting leader of three voters', async () => {
    const { placement, shards, nodes } = await call('GET', '/v1/cluster');
    const { voters, leader } = shards[0];
    const isLasting = placement.settled && voters.length === 3 && leader === Math.min(...voters);
    return isLasting && nodes.find(({ id }) => id === leader);
  });
  const [reader, idle] = members.filter(({ name }) => name !== sender.name);
  await call('POST', '/v1/workflows', BROKEN);
  const fail = (length) =>
    Promise.all(
      Array.from({ length }, () => call('POST', '/v1/sessions?wait_ms=30000', { workflow: 'broken', input: 0 })),
    );

  const page = await place.open(reader.base, '/sla');
  const [webhook, heartbeat] = ['Webhook', 'Heartbeat'].map((name) => row(page, 'Who is told', new RegExp(`^${name}`)));
  const bothShow = (text) => Promise.all([webhook, heartbeat].map((receiver) => receiver.getByText(text).waitFor()));
  await webhook.getByText('untried').waitFor();
  await checkPresentValue(page, fail, pager);
  await bothShow('accepted');
  await bothShow(sender.name);
  assert.ok(pager.accepted.some(({ path }) => path === '/alive'));

  const overview = await place.open(reader.base, '/');
  pager.status = 403;
  await fail(17);
  await bothShow(/failed since .* refused with HTTP 403/);
  const failures = row(page, 'Alerts', 'many failures');
  await failures.getByText('not sent').waitFor();
  await section(overview, 'Health')
    .getByText(/^Nobody is told of alerts/)
    .waitFor();
  await section(overview, 'Health')
    .getByText(/any end: 20$/)
    .waitFor();
  await overview.close();

  pager.kill();
  await heartbeat.getByText(/not delivered/).waitFor();
  pager.status = 200;
  await pager.listen();
  // The delays between notifications double, so the next one is as far away as the first refusal.
  await until('the notification', () => pager.told('many failures'), 4 * TIMEOUT_MS);
  await bothShow('accepted');
  await failures.getByText('sent', { exact: true }).waitFor();

  await link(failures, 'many failures').click();
  await page.locator('.stat', { hasText: /^Failed 20 / }).waitFor();
  await page.goBack();
  await failures.getByRole('link', { name: /^Failed sessions of broken active since/ }).click();
  await until(
    'the failed sessions',
    async () => (await page.getByRole('link', { name: /^broken ses_/ }).count()) === 20,
  );

  await idle.kill();
  await place.visit(page, '/sla');
  for (const title of ['Alerts', 'Objectives']) {
    await section(page, title).getByText(`Nodes not responding: ${idle.name}.`).waitFor();
  }
  assert.equal(await page.getByText('met', { exact: true }).count(), 0);
  await place.sound(page, 'alerts');
});
