// A part of test.js: a form changes only what was edited in it, and one bad value leaves the rest of its page.

import assert from 'node:assert/strict';
import { TOKEN } from './shop.js';
import { button, section, submit, until } from './tools.js';

const TRANSFER = String.raw`
name: transfer
inputs:
  account: {type: integer, default: 1234567890123456789}
  amount: {type: integer}
  note: {type: string, default: "one\r\ntwo"}
steps:
  - {id: order, value: input}
  - {id: allow, wait: {approval: order}}
`;

async function checkValues(page, { base, call, visit }) {
  await call('POST', '/v1/workflows', TRANSFER);
  await visit(page, '/workflows/transfer');
  await page.getByLabel('amount').fill('900');
  await button(page, 'Start').click();
  await button(page, 'Edit').click();
  const field = page.getByLabel('Edited value');
  await field.fill((await field.inputValue()).replace(': 900', ': 20'));
  await button(page, 'Approve the edited value').click();
  await section(page, 'Output').waitFor();
  // As text, because JavaScript would round the account.
  const url = `${base}/v1/sessions/${/ses_\w+/.exec(page.url())[0]}/output`;
  const output = await (await fetch(url, { headers: { authorization: `Bearer ${TOKEN}` } })).text();
  const fields = ['"account":1234567890123456789', '"amount":20', String.raw`"note":"one\r\ntwo"`];
  assert.deepEqual(output.slice(1, -1).split(',').sort(), fields);
}

async function checkRefusedEdit(page, { call, visit, refused }) {
  const input = { question: 'The tent of order A-2301 is broken.' };
  const { id } = await call('POST', '/v1/sessions', { workflow: 'support', input });
  await visit(page, `/sessions/${id}`);
  const card = page.getByRole('article', { name: `of ${id}` });
  await button(card, 'Edit').click();
  await card.getByLabel('Edited value').fill('{"order": "A-2301"}');
  await button(card, 'Approve the edited value').click();
  await card.getByRole('alert').getByText('amount').waitFor();
  await refused(400);
  assert.equal(await card.getByLabel('Edited value').inputValue(), '{"order": "A-2301"}');
  await card.getByLabel('Edited value').fill('{"order": "A-2301", "amount": 7}');
  await button(card, 'Approve the edited value').click();
  await section(page, 'Output').getByText('We have refunded $7').waitFor();
}

async function checkMemory(page, { call, visit }) {
  const read = async (key) => {
    const { version: _, written_at: __, ...record } = await call('GET', `/v1/memory/facts/record?key=${key}`);
    return record;
  };
  const write = (record) => call('POST', '/v1/memory/facts/records', { records: [record] });
  // Written before the namespace has terms, so it never expires.
  await write({ key: 'address', content: 'Main Street\r\nBergen' });
  await call('PUT', '/v1/memory/facts', { preset: 'semantic' });
  await write({ key: 'allergy', content: 'No peanutz.', long_term: true, reason: 'user_correction' });
  await visit(page, '/memory/facts');
  for (const [key, label, text, change] of [
    ['allergy', 'Content', 'No peanuts.', { content: 'No peanuts.' }],
    ['address', 'Metadata', '{"checked": true}', { metadata: { checked: true } }],
  ]) {
    const before = await read(key);
    await button(page.getByRole('row').filter({ hasText: key }), 'Edit').click();
    await page.getByLabel(label).fill(text);
    await submit(page, 'Save');
    assert.deepEqual(await read(key), { ...before, ...change });
  }
}

// Somebody else changes one setting while the form for both is open.
async function checkSettings(page, { call, visit }) {
  await call('PUT', '/v1/queues/refunds', { limit: 50, per_ms: 1000 });
  await visit(page, '/work');
  const row = section(page, 'Queues').getByRole('row').filter({ hasText: 'refunds' });
  await row.getByText('50 per 1 s').waitFor();
  await button(row, 'Set limit').click();
  await call('PUT', '/v1/queues/refunds', { limit: 50, per_ms: 2000 });
  await row.getByText('50 per 2 s').waitFor();
  await page.getByLabel('Tasks', { exact: true }).fill('60');
  await submit(page, 'Set limit');
  await row.getByText('60 per 2 s').waitFor();

  await visit(page, '/tenants');
  await button(section(page, 'shop'), 'Set quotas').click();
  await call('POST', '/v1/tenants/shop/quotas', { quotas: { sessions: 600 } });
  await section(page, 'shop').getByText('of 600').waitFor();
  await page.getByLabel('Workers').fill('11');
  const sent = page.waitForRequest('**/quotas');
  await submit(page, 'Set quotas');
  assert.deepEqual((await sent).postDataJSON(), { quotas: { workers: 11 } });
}

// Release 0.4 has stored such expiries. No node answers without roles.
async function checkBadValues(page, { visit, problems }) {
  const far = '29406-01-31T00:00:00Z';
  await page.route('**/v1/tokens?*', async (route) => {
    const { tokens } = await (await route.fetch()).json();
    const odd = { ...tokens[0], id: 'odd', name: 'lasting', expires_at: far, revoked_at: null, roles: null };
    await route.fulfill({ json: { tokens: [odd, ...tokens] } });
  });
  await visit(page, '/tokens');
  const row = page.getByRole('row').filter({ hasText: 'lasting' });
  for (const part of [row.getByText(far), row.getByText('Cannot be shown'), button(row, 'Revoke')])
    await part.waitFor();
  await page.getByText('help-desk').waitFor();
  await until('the error in the console', () => problems.at(-1)?.includes('TypeError'));
  problems.pop();

  await button(page, 'Create a token').click();
  await page.getByLabel('Name').fill('far');
  await page.getByLabel('Valid for days').fill('9999999');
  await button(page, 'Create').click();
  assert.ok(await page.getByLabel('Valid for days').evaluate(({ validity }) => validity.rangeOverflow));
}

export async function checkEdits(shop) {
  const page = await shop.open(1280);
  for (const check of [checkValues, checkRefusedEdit, checkMemory, checkSettings, checkBadValues]) {
    await check(page, shop);
  }
  await page.unrouteAll({ behavior: 'ignoreErrors' });
  await page.close();
}
