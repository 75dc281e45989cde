// Queues, dead letters, schedules and versions of workers: an action hits what was chosen, however its list changes.

import assert from 'node:assert/strict';
import { scenario } from './scenario.js';
import { button, caller, freePort, link, orchestra, outcomes, section, startNode, submit, until } from './tools.js';

const WORKFLOWS = [
  `name: failing
steps: [{id: book, task: {queue: ledger}, retry: {max_attempts: 1}}]`,
  `name: shipping
steps: [{id: pack, task: {queue: orders}}, {id: hold, wait: {signal: go}}, {id: ship, task: {queue: orders}}]`,
];

async function openNode({ directory, running, open }, path) {
  const grpc = await freePort();
  const base = await startNode(directory, '', running, undefined, { grpc });
  const call = caller(base);
  for (const source of WORKFLOWS) await call('POST', '/v1/workflows', source);
  const work = (options, command) => {
    const worker = orchestra(['run-worker', '--endpoints', `http://127.0.0.1:${grpc}`, ...options, '--', ...command]);
    running.push(worker);
    return worker;
  };
  const page = await open(base, path);
  return { call, work, page, row: (text, place = page) => place.getByRole('row').filter({ hasText: text }) };
}

async function checkLimits({ call, page, row }) {
  const limits = async () =>
    (await call('GET', '/v1/queues')).queues.map((queue) => [queue.queue, queue.limit, queue.per_ms]);
  await call('PUT', '/v1/queues/mail', { limit: 5 });
  await button(row('mail'), 'Set limit').click();
  await call('PUT', '/v1/queues/alerts', { limit: 1 });
  await row('alerts').waitFor();
  await page.getByLabel('Tasks', { exact: true }).fill('7');
  await submit(page, 'Set limit');
  await outcomes(page).getByText('Limited the queue mail to 7 tasks at once.').waitFor();
  assert.deepEqual(await limits(), [
    ['alerts', 1, null],
    ['mail', 7, null],
  ]);

  // Somebody pauses the queue while only its period is edited.
  await button(row('alerts'), 'Set limit').click();
  await call('PUT', '/v1/queues/alerts', { limit: 0 });
  await page.getByLabel('Period in seconds').fill('2');
  await button(page.getByRole('dialog'), 'Set limit').click();
  await page.getByRole('dialog').getByText('somebody has changed it to "paused"').waitFor();
  assert.deepEqual((await limits())[0], ['alerts', 0, null]);
  await submit(page, 'Set limit');
  await outcomes(page).getByText('Limited the queue alerts to 1 task per 2 s.').waitFor();
  assert.deepEqual((await limits())[0], ['alerts', 1, 2000]);
}

async function checkDeadLetters({ call, work, page, row }, sound) {
  work(['--queue', 'ledger'], ['false']);
  const fail = async () => (await call('POST', '/v1/sessions?wait_ms=30000', { workflow: 'failing' })).id;
  const [chosen, deleted, other] = [await fail(), await fail(), await fail()];
  for (const id of [chosen, deleted]) await page.getByLabel(`Select ${id}`).check();
  await call('DELETE', `/v1/sessions/${deleted}`);
  const newest = await fail();
  await row(newest).waitFor();
  await row(deleted).getByText('no longer on this page').waitFor();
  await button(page, 'Retry 2 selected').click();
  await section(page, 'Dead letters')
    .getByRole('alert')
    .filter({ hasText: deleted })
    .getByText('Retried 1 session.')
    .waitFor();
  await sound(page, 'queues');
  const wasRetried = async (id) =>
    (await call('GET', `/v1/sessions/${id}/events`)).events.some(({ type }) => type === 'session_retried');
  assert.deepEqual(await Promise.all([chosen, other, newest].map(wasRetried)), [true, false, false]);
}

async function checkSchedules({ call, page, row }) {
  const set = (name) => call('PUT', `/v1/schedules/${name}`, { cron: '0 7 1 1 *', workflow: 'failing' });
  await set('monthly');
  await button(row('monthly'), 'Pause').focus();
  await set('annual');
  await row('annual').waitFor();
  await page.keyboard.press('Enter');
  await outcomes(page).getByText('Paused the schedule monthly.').waitFor();
  const { schedules } = await call('GET', '/v1/schedules');
  assert.deepEqual(
    schedules.map(({ paused }) => paused),
    [false, true],
  );
}

scenario('actions on queues, dead letters and schedules hit what was chosen', async (tools) => {
  const node = await openNode(tools, '/work');
  await checkLimits(node);
  await checkDeadLetters(node, tools.sound);
  await tools.visit(node.page, '/schedules');
  await checkSchedules(node);
});

scenario('versions show which workers are needed, and stranded sessions can be moved', async (tools) => {
  const { call, work, page, row } = await openNode(tools, '/versions');
  await page.getByText('No worker has a version').waitFor();
  const find = async (version) =>
    (await call('GET', '/v1/versions')).versions.find((other) => other.queue === 'orders' && other.version === version);
  const deploy = async (version, ...more) => {
    const options = ['--name', `packer-${version}`, '--worker-version', version, '--queue', 'orders', ...more];
    const worker = work(options, ['echo', `"${version}"`]);
    await until(`version ${version}`, async () => (await find(version))?.is_newest);
    return worker;
  };
  const start = async () => {
    const { id } = await call('POST', '/v1/sessions', { workflow: 'shipping' });
    await until('the first task', async () =>
      (await call('GET', `/v1/sessions/${id}/describe`)).coming.some(({ signal }) => signal),
    );
    return id;
  };
  const oldest = await deploy('v1');
  const stranded = [await start(), await start()];
  await deploy('v2');
  const single = await start();
  await deploy('v3', '--queue', 'labels');
  await deploy('v4');
  await oldest.kill();

  const orders = section(page, 'Queue orders');
  await orders.getByText('Version v1 has 2 sessions, but no worker.').waitFor();
  await row('packer-v4', orders).getByText('gets new sessions').waitFor();
  await row('packer-v3', orders).getByText('its workers also serve labels').waitFor();
  await row('packer-v2', orders).getByText('1 session').click();
  assert.equal(await link(orders, single).getAttribute('href'), `#/sessions/${single}`);
  await tools.sound(page, 'versions');
  await button(orders, 'Move').click();
  await page.getByLabel('To version').selectOption('v3');
  await submit(page, 'Move');
  await row('packer-v2', orders).getByText('can be shut down').waitFor();
  assert.deepEqual((await find('v3')).session_ids, [single]);

  await button(row('stranded', orders), 'Move all').click();
  await submit(page, 'Move');
  await outcomes(page).getByText('Moved 2 sessions to version v4.').waitFor();
  assert.deepEqual((await find('v4')).session_ids.toSorted(), stranded.toSorted());

  // Nobody is told to shut down workers on the strength of an old answer.
  await page.route('**/v1/versions', (route) => route.abort());
  await row('packer-v2', orders).getByText('unknown').waitFor();
});
