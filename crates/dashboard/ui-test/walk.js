// A part of test.js: what people do on the dashboard, from the first click to the last.

import assert from 'node:assert/strict';
import { TARGET_MS } from './shop.js';
import { button, download, link, section, submit, TIMEOUT_MS, until } from './tools.js';

// On a narrow screen, the navigation is behind a button.
async function navigate(page, name) {
  if (await button(page, 'Menu').isVisible()) await button(page, 'Menu').click();
  await link(page.getByRole('navigation', { name: 'Pages' }), name).click();
}

const shownSession = (page) => /ses_\w+/.exec(page.url())[0];

async function startAndApprove(page, { call, vendor, sound }) {
  await navigate(page, 'Workflows');
  await link(page, 'support').click();
  await page.getByLabel('question').fill('My tent from order A-2207 arrived with a broken pole. Can you help?');
  await page.getByLabel('Labels').fill('channel=chat');
  let release;
  vendor.hold = new Promise((resolve) => {
    release = resolve;
  });
  await button(page, 'Start').click();

  // The vendor has not sent the last word yet.
  const conversation = section(page, 'Conversation');
  await conversation.getByText('A broken pole is our fault, so I will refund the', { exact: true }).waitFor();
  await conversation.getByText('Can you help?').waitFor();
  await conversation.getByText('I need the state of the order first.').waitFor();
  await conversation.getByRole('article', { name: 'Call of orders' }).getByText('Trail tent 2P').waitFor();
  await sound(page, 'streaming');
  release();

  const id = shownSession(page);
  await navigate(page, 'Inbox');
  const card = page.getByRole('article', { name: `of ${id}` });
  await card.getByRole('heading', { name: 'Call of refund' }).waitFor();
  await button(card, 'Edit').click();
  await card.getByLabel('Edited value').fill('{"order": "A-2207", "amount": 40,}');
  await button(card, 'Approve the edited value').click();
  await card.getByText('The value is not JSON').waitFor();
  await card.getByLabel('Edited value').fill('{"order": "A-2207", "amount": 40}');
  await sound(page, 'editing');
  await button(card, 'Approve the edited value').click();
  await card.waitFor({ state: 'detached' });
  await page.goBack();
  await conversation.getByText('Edited and approved by ann').waitFor();
  await section(page, 'Output').getByText('We have refunded $40').waitFor();
  const { labels, input } = await call('GET', `/v1/sessions/${id}`);
  assert.deepEqual([labels, input.urgent], [{ channel: 'chat' }, false]);
  return id;
}

async function findFailure(page, { call, ids }) {
  await navigate(page, 'Overview');
  await section(page, 'Health').getByRole('heading', { name: 'Failing' }).waitFor();
  await page.getByRole('link', { name: /^Failed \d/ }).click();
  await page.getByLabel('Text or id').fill('a-1042');
  await button(page, 'Search').click();
  await page.getByText('Bergen Tours').waitFor({ state: 'detached' });
  await page.getByRole('link', { name: ids.failed }).click();
  const cause = section(page, 'Cause');
  await cause.getByText('the ledger is closed for the month').waitFor();
  await cause.getByText(/In the step book, after \d+ attempts/).waitFor();
  await link(cause, 'book').click();
  await section(page, 'Step book').getByText('work, attempt 3').first().waitFor();
  assert.ok((await section(page, 'Waterfall').getByRole('link', { name: 'book' }).locator('.bar.failed').count()) >= 3);
  const { events } = await call('GET', `/v1/sessions/${ids.failed}`);
  await button(cause, 'Retry').click();
  await until('the retry', async () => (await call('GET', `/v1/sessions/${ids.failed}`)).events > events);
}

async function followBreach(page, { call, ids }) {
  await navigate(page, 'Service levels');
  const row = section(page, 'Objectives').getByRole('row').filter({ hasText: 'support answers' });
  await row.getByText('breached').waitFor();
  await link(row, 'support answers').click();
  await section(page, 'By workflow').getByRole('link', { name: 'support' }).waitFor();
  await section(page, 'Histogram').getByRole('link').last().click();
  await page.getByRole('link', { name: 'Took at least' }).waitFor();
  await page.goBack();

  // The same from a slot of the chart.
  const { events } = await call('GET', `/v1/sessions/${ids.answered}/events`);
  const minute = events.find(({ type }) => type === 'tools_called').at.slice(0, 16);
  const plot = section(page, 'Percentiles').locator('.u-over');
  // At the end of each minute, the slots move on by one.
  await until(
    'the slow minute',
    async () => {
      await section(page, 'Percentiles').locator('canvas').waitFor();
      const { points } = (await call('GET', '/v1/sla/series?objective=support+answers')).total;
      const slot = points.findIndex(({ at }) => at.startsWith(minute));
      const { width } = await plot.boundingBox();
      await plot.click({ position: { x: (width * (slot + 0.5)) / points.length, y: 40 } });
      await page.getByRole('link', { name: /^Active since/ }).waitFor();
      if (decodeURIComponent(page.url()).includes(`active_since=${minute}`)) return true;
      await page.goBack();
      return false;
    },
    4 * TIMEOUT_MS,
  );
  await page.getByLabel('Text or id').fill('abroad');
  await button(page, 'Search').click();
  await page.waitForURL(/abroad/);
  await page
    .getByRole('link', { name: /^support ses_/ })
    .last()
    .click();
  await link(page, 'Profile').click();
  await section(page, 'Where time and money went')
    .getByRole('row')
    .filter({ hasText: 'bottleneck' })
    .getByText('desk')
    .waitFor();
  assert.ok((await call('GET', `/v1/sessions/${shownSession(page)}/profile`)).duration_ms >= TARGET_MS);
}

// Returns the id of the session that was started.
export async function walk(page, shop) {
  const id = await startAndApprove(page, shop);
  await findFailure(page, shop);
  await followBreach(page, shop);
  return id;
}

async function editMemory(page, { call }) {
  await navigate(page, 'Memory');
  await link(page, 'policies').click();
  await page.getByLabel('Text').fill('parcels');
  await button(page, 'Search').click();
  await page.getByRole('columnheader', { name: 'Score' }).waitFor();
  await button(page.getByRole('row').filter({ hasText: 'delivery' }), 'Edit').click();
  await page.getByLabel('Content').fill('Parcels take three days.');
  await submit(page, 'Save');
  await page.getByText('Parcels take three days.').waitFor();
  const { metadata, importance, expires_at: expiry } = await call('GET', '/v1/memory/policies/record?key=delivery');
  assert.deepEqual([metadata, importance, expiry], [{ owner: 'logistics' }, 0.8, null]);
}

async function useToken(page, { base }) {
  await navigate(page, 'Tokens');
  await button(page, 'Create a token').click();
  await page.getByLabel('Name').fill('wall-screen');
  await submit(page, 'Create');
  const secret = await page.locator('.secret').textContent();
  // A viewer is offered nothing that would be refused.
  const viewer = await page.context().browser().newPage();
  await viewer.goto(`${base}/#/inbox`);
  await viewer.getByLabel('Token').fill(secret);
  await button(viewer, 'Sign in').click();
  await viewer.getByRole('heading', { name: 'Call of refund' }).waitFor();
  assert.deepEqual([await button(viewer, 'Approve').count(), await link(viewer, 'Tokens').count()], [0, 0]);
  await button(page.getByRole('row').filter({ hasText: 'wall-screen' }), 'Revoke').click();
  await submit(page, 'Revoke');
  await viewer.getByText('The token has expired or was not accepted.').waitFor();
  await viewer.close();
  await navigate(page, 'Audit log');
  await button(page, 'Verify the chain').click();
  await page.getByText('is intact').waitFor();
}

// The other pages.
export async function operate(page, shop) {
  const { call, visit, ids } = shop;
  await visit(page, '/workflows/support?view=versions');
  await page.locator('ins', { hasText: 'Look up an order' }).waitFor();
  await page.locator('del', { hasText: 'timeout: 4h' }).waitFor();

  await navigate(page, 'Schedules');
  const schedule = page.getByRole('row').filter({ hasText: 'nightly-reviews' });
  await button(schedule, 'Pause').click();
  await schedule.getByText('paused').waitFor();
  await button(schedule, 'Run now').click();
  await section(page, 'Output').getByText('Most reviews are good.').waitFor();

  await navigate(page, 'Queues');
  await link(page.getByRole('row').filter({ hasText: /^ledger/ }), 'Dead letters').click();
  await page.getByText('Failed in the queue ledger').waitFor();
  await page.getByRole('button', { name: 'Select all' }).click();
  await page.getByRole('button', { name: /^Retry \d+ selected/ }).click();
  await page.getByText(/^Retried \d+ sessions/).waitFor();

  await visit(page, `/sessions/${ids.failed}`);
  await button(page, 'Fork before the failure').click();
  await page.getByRole('heading', { level: 1 }).filter({ hasNotText: ids.failed }).waitFor();
  await link(page, 'Events').click();
  await section(page, 'Events').getByText('session imported').waitFor();

  await visit(page, `/sessions/${ids.report}`);
  await section(page, 'Conversation').getByText('Summarize the reviews about boots.').waitFor();
  await section(page, 'Conversation').getByText('Fell back from local/busy').waitFor();
  await visit(page, `/sessions/${ids.answered}?view=graph`);
  await section(page, 'Path taken').locator('a', { hasText: 'orders' }).waitFor();
  assert.equal(await page.locator('.untaken', { hasText: 'call_back' }).count(), 1);

  await navigate(page, 'Monthly report');
  const [name, csv] = await download(page, button(page, 'Download the objectives as CSV'));
  assert.match(`${name} ${csv}`, /^service-levels-\d{4}-\d\d\.csv .*support answers/s);

  await navigate(page, 'Tenants');
  await button(section(page, 'shop'), 'Set quotas').click();
  await page.getByLabel('US dollars per month').fill('25.5');
  await submit(page, 'Set quotas');
  assert.equal((await call('GET', '/v1/budgets')).budgets[0].cost_microusd, 25_500_000);
  await editMemory(page, shop);
  await useToken(page, shop);
}
