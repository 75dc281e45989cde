// Decisions in the inbox: each counts for the card that was meant, and its refusal is shown there.

import assert from 'node:assert/strict';
import { createHash } from 'node:crypto';
import { scenario } from './scenario.js';
import { button, caller, link, startNode, submit, until } from './tools.js';

const tokenOf = (subject) => `the-token-of-${subject}-in-the-inbox-test`;
const entry = (subject, roles) => `[[tokens]]
tenant = "shop"
subject = "${subject}"
token_sha256 = "${createHash('sha256').update(tokenOf(subject)).digest('hex')}"
roles = ${JSON.stringify(roles)}
`;
const CONFIG = `${entry('ann', ['tenant-admin'])}${entry('bob', ['approver'])}`;
const RULES = { plain: undefined, other: { not: 'starter' }, two: { count: 2 }, special: { role: 'approver' } };

function sourceOf(name) {
  const steps = [
    { id: 'note', value: 'input' },
    { id: 'allow', wait: { approval: 'note', by: RULES[name] } },
  ];
  return JSON.stringify({ name, steps });
}

async function openInbox({ directory, running, open }) {
  const base = await startNode(directory, CONFIG, running);
  const [ann, bob] = ['ann', 'bob'].map((name) => caller(base, { authorization: `Bearer ${tokenOf(name)}` }));
  for (const name of Object.keys(RULES)) await ann('POST', '/v1/workflows', sourceOf(name));
  const waiting = async () => {
    const { approvals, paused = [] } = await ann('GET', '/v1/inbox?limit=100');
    return [...approvals, ...paused].map(({ session }) => session);
  };
  const start = async (workflow = 'plain') => {
    const { id } = await ann('POST', '/v1/sessions', { workflow, input: { amount: 60 } });
    await until('the approval', async () => (await waiting()).includes(id));
    return id;
  };
  const page = await open(base, '/inbox', { token: tokenOf('ann') });
  const card = (id) => page.getByRole('article', { name: `of ${id}` });
  const reject = (id) => bob('POST', `/v1/sessions/${id}/approve`, { decision: 'reject' });
  return { ann, waiting, start, page, card, reject };
}

// The middle of a button that is ready for a click.
async function aim(control) {
  await control.click({ trial: true });
  const { x, y, width, height } = await control.boundingBox();
  return [x + width / 2, y + height / 2];
}

// Holds the requests that match until the returned function is called.
async function hold(page, pattern) {
  const { promise, resolve } = Promise.withResolvers();
  await page.route(pattern, (route) => promise.then(() => route.continue()).catch(() => {}));
  return resolve;
}

async function checkQuickDecisions({ page, card, waiting }, ids, sound) {
  const places = [];
  for (const id of ids.slice(0, 3)) places.push(await aim(button(card(id), 'Approve')));
  const below = await card(ids[3]).boundingBox();
  const answer = await hold(page, '**/approve');
  for (const place of places.slice(0, 2)) await page.mouse.click(...place);
  answer();
  // The next items of the list show that it has been refreshed.
  await card(ids[21]).waitFor();
  await page.mouse.click(...places[2]);
  await card(ids[22]).waitFor();
  assert.deepEqual(await card(ids[3]).boundingBox(), below);
  assert.match(await page.locator('.settled').last().textContent(), new RegExp(`^Approved .*${ids[2]}`));
  // Another click at the same place meets no other card.
  await page.mouse.click(...places[2]);
  await sound(page, 'inbox-decided');
  assert.deepEqual(await waiting(), ids.slice(3));
}

async function checkMovedCard({ page, card, waiting }, ids) {
  // The page's clock stands still from the moment of the move, however slow the machine is.
  await page.clock.install();
  await page.clock.pauseAt(Date.now() + 60_000);
  await page.mouse.move(0, 0);
  await until('the decided cards to go', async () => {
    await page.clock.runFor(100);
    return (await page.locator('.settled').count()) === 0;
  });
  const { x, y } = await button(card(ids[3]), 'Approve').boundingBox();
  await page.mouse.click(x + 5, y + 5);
  await page.clock.resume();
  await page.getByRole('alert').getByText('your click did not count').waitFor();
  assert.deepEqual(await waiting(), ids.slice(3));
}

async function checkSecondPage({ page, card }, ids) {
  await link(page, 'Next page').click();
  await card(ids[23]).waitFor();
  assert.equal(await page.getByRole('article').count(), 2);
  // By keyboard, the focus stays at the place of the decided card.
  await button(card(ids[23]), 'Approve').focus();
  await page.keyboard.press('Enter');
  await card(ids[23]).waitFor({ state: 'detached' });
  await page.keyboard.press('Tab');
  assert.match(await page.evaluate(() => document.activeElement.textContent), new RegExp(ids[24]));
  await button(card(ids[24]), 'Approve').click();
  await page.getByText('Other pages may have more').waitFor();
  assert.equal(await page.getByText('Nothing waits').count(), 0);
  await link(page, 'First page').click();
  await card(ids[3]).waitFor();
}

async function checkRefusals({ page, card, reject }, ids) {
  const isInView = async (element) => {
    await element.waitFor();
    const { y, height } = await element.boundingBox();
    return y >= 0 && y + height <= page.viewportSize().height + 1;
  };
  await button(card(ids[15]), 'Approve').click();
  await until('the refusal', () => isInView(card(ids[15]).getByRole('alert').getByText('somebody other than ann')));
  assert.ok((await page.evaluate(() => scrollY)) > 1000);

  const answer = await hold(page, `**/${ids[17]}/approve`);
  await button(card(ids[17]), 'Approve').click();
  await reject(ids[17]);
  answer();
  await card(ids[17]).getByText('no longer listed').waitFor();
  await until('the refusal', () => isInView(card(ids[17]).getByRole('alert').getByText('already rejected by bob')));
  await button(page, 'Dismiss').click();
  await card(ids[17]).waitFor({ state: 'detached' });
}

scenario('in a long inbox, each decision counts or is refused at its item', async (tools) => {
  const inbox = await openInbox(tools);
  await inbox.page.getByText('Nothing waits for a person').waitFor();
  const ids = [];
  for (let place = 0; place < 25; place += 1) ids.push(await inbox.start(place === 15 ? 'other' : 'plain'));
  await inbox.card(ids[19]).waitFor();
  await inbox.page.setViewportSize({ width: 1280, height: 1000 });
  await checkQuickDecisions(inbox, ids, tools.sound);
  await checkMovedCard(inbox, ids);
  await checkSecondPage(inbox, ids);
  await checkRefusals(inbox, ids);
});

async function checkDrafts({ page, card, start, reject }, sound) {
  const [first, edited, rejected] = [await start(), await start(), await start()];
  await button(card(edited), 'Edit').click();
  await card(edited).getByLabel('Edited value').fill('{"amount": 7');
  await button(card(rejected), 'Reject').click();
  await page.keyboard.type('too ');
  for (const id of [first, edited, rejected]) await reject(id);
  await card(rejected).getByText('no longer listed').waitFor();
  await page.route('**/v1/inbox?*', (route) => route.abort());
  const later = await start();
  await page.getByText('Not refreshed since').waitFor();
  await page.keyboard.type('much');
  await page.unroute('**/v1/inbox?*');
  await card(later).waitFor();
  assert.equal(await card(edited).getByLabel('Edited value').inputValue(), '{"amount": 7');
  assert.equal(await card(rejected).getByLabel('Reason').inputValue(), 'too much');
  await sound(page, 'inbox-drafts');
}

async function checkRules({ page, card, start }) {
  const [two, special] = [await start('two'), await start('special')];
  await card(special).getByText('You do not have that role').waitFor();
  assert.deepEqual([await card(special).getByRole('button').count(), await button(card(two), 'Edit').count()], [0, 0]);
  await button(card(two), 'Approve').click();
  await card(two).getByText('Approved by ann').waitFor();
  assert.deepEqual(await card(two).getByRole('button').allTextContents(), ['Reject']);
  assert.equal(await page.getByText('by shop').count(), 0);
}

async function checkPauses({ ann, page, card }, sound) {
  const steps = ['one', 'two', 'three', 'four'].map((id) => ({ id, value: '1' }));
  await ann(
    'POST',
    '/v1/workflows',
    JSON.stringify({ name: 'short', limits: { steps: 1, on_exceeded: 'pause' }, steps }),
  );
  const start = async () => (await ann('POST', '/v1/sessions', { workflow: 'short' })).id;
  const [resumed, canceled] = [await start(), await start()];
  await card(resumed).getByLabel('Add steps').fill('10');
  await card(resumed).getByText('Other limits').click();
  await card(resumed).getByLabel('Add US dollars').fill('2');
  await button(card(resumed), 'Resume').click();
  await card(resumed).getByRole('alert').getByText('Add US dollars: the session has no such limit').waitFor();
  await sound(page, 'inbox-paused');
  await card(resumed).getByLabel('Add US dollars').fill('');
  await button(card(resumed), 'Resume').click();
  await page.locator('.settled').getByText('with another 10 steps').waitFor();
  await button(card(canceled), 'Cancel the session').click();
  await submit(page, 'Cancel the session');
  assert.equal((await ann('GET', `/v1/sessions/${canceled}`)).status, 'canceled');
}

scenario('a card keeps what was typed, and offers what its rule allows', async (tools) => {
  const inbox = await openInbox(tools);
  await checkDrafts(inbox, tools.sound);
  await checkRules(inbox);
  await checkPauses(inbox, tools.sound);
});

scenario(
  'on a node without tokens, the tenant is not named as the approver',
  async ({ directory, running, open, visit }) => {
    const base = await startNode(directory, '', running);
    const call = caller(base);
    await call('POST', '/v1/workflows', sourceOf('plain'));
    const { id } = await call('POST', '/v1/sessions', { workflow: 'plain', input: 1 });
    const page = await open(base, `/sessions/${id}`);
    await button(page, 'Approve').click();
    await page.locator('.decided').getByText('Approved').waitFor();
    assert.doesNotMatch(await page.locator('main').innerText(), /\bdefault\b/);
    await visit(page, `/sessions/${id}?view=events`);
    await page.getByText('approval decided').waitFor();
    assert.doesNotMatch(await page.locator('main').innerText(), /\bdefault\b/);
  },
);
