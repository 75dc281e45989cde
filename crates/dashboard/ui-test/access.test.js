// Tenants, tokens and the audit log, as an administrator uses them.

import assert from 'node:assert/strict';
import { scenario } from './scenario.js';
import { button, caller, link, outcomes, section, startNode, submit, until } from './tools.js';

const TOKEN = 'token-of-the-access-test';
const CONFIG = `
[audit]
key_env = "ACCESS_AUDIT_KEY"
[[tokens]]
tenant = "operations"
subject = "ann"
token_env = "ACCESS_TOKEN"
roles = ["cluster-admin"]
[[tokens]]
tenant = "shop"
token_env = "ACCESS_SHOP_TOKEN"
[access_roles.keeper]
rights = ["status.read", "tokens.read", "tokens.write"]
`;
Object.assign(process.env, {
  ACCESS_TOKEN: TOKEN,
  ACCESS_SHOP_TOKEN: 'token-of-the-shop-in-the-test',
  ACCESS_AUDIT_KEY: 'a1'.repeat(32),
});

async function checkQuotas(page, call) {
  const limits = async () => {
    const [{ quotas }] = (await call('GET', '/v1/tenants?tenant=shop')).tenants;
    return Object.fromEntries(quotas.flatMap(({ quota, limit }) => (limit === null ? [] : [[quota, limit]])));
  };
  const setElsewhere = (quotas) => call('POST', '/v1/tenants/shop/quotas', { quotas });
  const [shop, dialog] = [section(page, 'shop'), page.getByRole('dialog')];
  await setElsewhere({ workers: 3, tokens: 1000 });
  await shop.getByText('of 1,000').waitFor();

  await button(shop, 'Set quotas').click();
  await dialog.getByLabel('US dollars per month').fill('12.5');
  await setElsewhere({ workers: 7, tokens: 2000 });
  await page.locator('main').getByText('of 2,000').waitFor();
  assert.equal(await dialog.getByLabel('US dollars per month').inputValue(), '12.5');
  await submit(page, 'Set quotas');
  await outcomes(page).getByText('Set the quotas of shop.').waitFor();
  assert.deepEqual(await limits(), { workers: 7, tokens: 2000, cost_microusd: 12_500_000 });

  await button(shop, 'Set quotas').click();
  await dialog.getByLabel('Workers').fill('8');
  await setElsewhere({ workers: 9 });
  await button(dialog, 'Set quotas').click();
  await dialog.getByRole('alert').getByText('"Workers" to 9').waitFor();
  assert.equal((await limits()).workers, 9);
  await submit(page, 'Set quotas');
  assert.equal((await limits()).workers, 8);
}

async function createWithDefaults(page, name) {
  await button(page, 'Create a token').click();
  await page.getByRole('dialog').getByLabel('Name').fill(name);
  await submit(page, 'Create');
  return section(page, `The secret of ${name}`).locator('pre').textContent();
}

async function checkAudit(page, { call, visit, sound }) {
  for (let number = 1; number <= 60; number += 1) await call('PUT', `/v1/queues/q${number}`, { limit: number });
  await visit(page, '/audit');
  // Reading the log is recorded too, which would shift the rows.
  await link(page, 'Set queue').first().click();
  const [first, second] = [0, 1].map((index) => page.locator('tbody tr').nth(index));
  await first.getByText('q60', { exact: true }).waitFor();
  await second.getByText('q59', { exact: true }).waitFor();
  await first.getByText('Details').click();
  await first.getByText('{"limit":60}').waitFor();
  await sound(page, 'audit-details');
  await link(page, 'Next page').click();
  await first.getByText('q10', { exact: true }).waitFor();

  await page.getByLabel('Action').fill('set queue');
  await page.getByLabel('Concerning').fill('q3');
  await button(page, 'Search').click();
  await first.getByText('q3', { exact: true }).waitFor();
  assert.equal(await page.locator('tbody tr').count(), 1);
  await link(first, 'ann').waitFor();
}

async function checkRejection(page, { call, visit }) {
  const steps = [
    { id: 'amount', value: '900' },
    { id: 'release', wait: { approval: 'amount' } },
  ];
  const { id } = await call('POST', '/v1/sessions', { workflow: { name: 'payout', steps } });
  await until('the approval', async () => (await call('GET', '/v1/inbox')).approvals.length === 1);
  await call('POST', `/v1/sessions/${id}/approve`, { decision: 'reject', step: 'release', reason: 'private' });
  await visit(page, `/audit?object=${id}`);
  await link(page, 'Reject step').waitFor();
  const { entries } = await call('GET', `/v1/audit?object=${id}`);
  assert.deepEqual(JSON.parse(entries[0].request), { decision: 'reject', step: 'release' });
}

scenario('an administrator manages a new cluster', async ({ directory, running, open, visit, sound }) => {
  const base = await startNode(directory, CONFIG, running);
  const call = caller(base, { authorization: `Bearer ${TOKEN}` });
  const page = await open(base, '/tenants', { token: TOKEN });
  assert.deepEqual(await page.locator('main h2').allTextContents(), ['operations', 'shop']);
  assert.equal(await button(section(page, 'operations'), 'Suspend').count(), 0, 'nobody can suspend their own');
  await checkQuotas(page, call);
  await visit(page, '/tenants?tenant=shpo');
  await page.getByText('No tenant has "shpo" in its name.').waitFor();

  await visit(page, '/tokens');
  const secret = await createWithDefaults(page, 'reports');
  assert.deepEqual((await caller(base, { authorization: `Bearer ${secret}` })('GET', '/v1/status')).roles, ['viewer']);
  await button(page, 'Create a token').click();
  await sound(page, 'token-form');
  await button(page.getByRole('dialog'), 'Back').click();

  // This one has fewer rights than a viewer, and ends long before the 90 days of the form.
  const expires_at = new Date(Date.now() + 3_600_000).toISOString();
  const keeper = await call('POST', '/v1/tokens', { name: 'keeper', roles: ['keeper'], expires_at });
  await createWithDefaults(await open(base, '/tokens', { token: keeper.secret }), 'successor');
  const { tokens } = await call('GET', '/v1/tokens');
  const successor = tokens.find(({ name }) => name === 'successor');
  assert.deepEqual([successor.roles, successor.expires_at], [['keeper'], keeper.token.expires_at]);

  await checkAudit(page, { call, visit, sound });
  await checkRejection(page, { call, visit });

  await call('POST', '/v1/memory/notes/records', { records: [{ key: 'a', content: 'The only one.' }] });
  await call('POST', '/v1/tenants/operations/quotas', { quotas: { memory_records: 1 } });
  await visit(page, '/');
  await section(page, 'Health').getByText('operations has used up its records in memory').waitFor();
});

scenario('a node without settings says what it lacks', async ({ directory, running, open, visit }) => {
  const page = await open(await startNode(directory, '', running), '/tenants');
  await section(page, 'default').waitFor();
  await visit(page, '/tokens');
  await page.getByText('This cluster accepts every client').waitFor();
  assert.equal(await button(page, 'Create a token').count(), 0);
  await visit(page, '/audit');
  await page.getByText('This cluster keeps no audit log').waitFor();
});
