// A part of test.js: people see what they approve, and decide about nothing else.

import assert from 'node:assert/strict';
import { TOKEN } from './shop.js';
import { button, link, outcomes, until } from './tools.js';

const REFUNDS = `
name: refunds
steps:
  - id: both
    fork:
      first: [{id: small, value: 'input.small'}, {id: allow_small, wait: {approval: small}}]
      second: [{id: large, value: 'input.large'}, {id: allow_large, wait: {approval: large}}]
`;
const SINGLE = `
name: single
steps:
  - {id: note, value: 'input'}
  - {id: allow_note, wait: {approval: note}}
`;
// As text, because JavaScript would round the account.
const SMALL = '{"amount":60,"account":1234567890123456789,"to":"<b>Ann</b>\\u202e\\u200b\\u00a0\\udb40\\udc41"}';
const LARGE = `{"amount":9000,"reason":"${'word '.repeat(2000)}end"}`;

async function checkDollars(page, { call, visit, refused }) {
  const { id } = await call('POST', '/v1/sessions', { workflow: 'catalogue' });
  await visit(page, `/sessions/${id}`);
  const card = page.getByRole('article', { name: `Budget of ${id}` });
  await card.getByLabel('Add US dollars').fill('0.0001');
  await button(card, 'Resume').click();
  assert.match(await card.getByRole('alert').textContent(), /^\$0\.\d+ of \$0\.0011 would be spent/);
  await refused(409);
  await card.getByLabel('Add US dollars').fill('2');
  await button(card, 'Resume').click();
  await outcomes(page).getByText('with another $2.00').waitFor();
}

export async function checkApprovals({ base, call, open, visit, sound, refused }) {
  for (const source of [REFUNDS, SINGLE]) await call('POST', '/v1/workflows', source);
  const waiting = async (id) =>
    (await call('GET', `/v1/sessions/${id}/describe`)).coming.filter((step) => step.approval);
  const body = `{"workflow":"refunds","input":{"small":${SMALL},"large":${LARGE}}}`;
  const started = await fetch(`${base}/v1/sessions`, {
    method: 'POST',
    headers: { 'content-type': 'application/json', authorization: `Bearer ${TOKEN}` },
    body,
  });
  const { id } = await started.json();
  await until('both approvals', async () => (await waiting(id)).length === 2);
  const [small, large] = await waiting(id).then((steps) => steps.toSorted((a, b) => a.value.amount - b.value.amount));

  const page = await open(390);
  const card = ({ step }, session = id) => page.getByRole('article', { name: `Step ${step} of ${session}` });
  const click = async (approval, name) => {
    const sent = page.waitForRequest('**/approve');
    await button(approval, name).click();
    const { decision, step, digest } = (await sent).postDataJSON();
    return [decision, step, digest];
  };
  for (const path of ['/inbox', `/sessions/${id}`]) {
    await visit(page, path);
    for (const [approval, json] of [
      [small, SMALL],
      [large, LARGE],
    ]) {
      const value = card(approval).locator('pre');
      assert.equal((await value.textContent()).replace(/\n */g, '').replaceAll('": ', '":'), json);
      assert.ok(
        await value.evaluate((pre) => pre.scrollHeight <= pre.clientHeight && pre.scrollWidth <= pre.clientWidth),
      );
    }
    assert.equal(await card(small).locator('mark').count(), 4);
    await sound(page, 'approvals');
  }

  // The node refuses a decision about another value, and the page says so.
  const stale = (route) => route.continue({ postData: { ...route.request().postDataJSON(), digest: small.digest } });
  await page.route('**/approve', stale, { times: 1 });
  await click(card(large), 'Approve');
  await card(large).getByText('Nothing was decided').waitFor();
  assert.equal((await waiting(id)).length, 2);
  await refused(409);
  assert.deepEqual(await click(card(small), 'Approve'), ['approve', small.step, small.digest]);
  await card(small).waitFor({ state: 'detached' });
  assert.deepEqual(
    (await waiting(id)).map(({ step }) => step),
    [large.step],
  );
  // A value that the node leaves out, as it does beyond 2 MiB, cannot be approved before it is loaded.
  await page.route(
    '**/v1/inbox?*',
    async (route) => {
      const json = await (await route.fetch()).json();
      const entry = json.approvals.find(({ session }) => session === id);
      if (entry) Object.assign(entry, { value: undefined, value_url: `/v1/sessions/${id}/approvals/${entry.ref}` });
      await route.fulfill({ json });
    },
    { times: 1 },
  );
  await visit(page, '/inbox');
  assert.equal(await card(large).getByRole('button', { name: 'Approve' }).count(), 0);
  await card(large).getByRole('button', { name: 'Show the value' }).click();
  await card(large).getByText('"amount": 9000').waitFor();
  await button(card(large), 'Approve').waitFor();
  await button(card(large), 'Reject').click();
  await card(large).getByLabel('Reason').fill('too much');
  assert.deepEqual(await click(card(large), 'Reject'), ['reject', large.step, large.digest]);
  await card(large).waitFor({ state: 'detached' });
  assert.match((await call('GET', `/v1/sessions/${id}`)).error.message, /too much/);

  // The newest is beyond the first page.
  const notes = await Promise.all(
    Array.from({ length: 20 }, () => call('POST', '/v1/sessions', { workflow: 'single', input: 'older' })),
  );
  for (const note of notes) await until('an approval', async () => (await waiting(note.id)).length === 1);
  const newest = await call('POST', '/v1/sessions', { workflow: 'single', input: 'one line\nand another' });
  const [note] = await until('the last approval', () => waiting(newest.id).then((steps) => steps.length > 0 && steps));
  await link(page, 'Next page').click();
  assert.equal(await card(note, newest.id).locator('pre').innerText(), '"one line\\n\nand another"');
  // A refresh leaves the focus on a button.
  await card(note, newest.id).getByRole('button', { name: 'Approve' }).focus();
  const later = await call('POST', '/v1/sessions', { workflow: 'single', input: 'later' });
  await card(note, later.id).waitFor();
  await page.keyboard.press('Enter');
  await card(note, newest.id).waitFor({ state: 'detached' });
  assert.equal((await call('GET', `/v1/sessions/${newest.id}`)).status, 'completed');
  await link(page, 'First page').click();
  await link(page, 'Next page').waitFor();
  await checkDollars(page, { call, visit, refused });
  await page.close();
}
