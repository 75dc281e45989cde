// The ways on from a failure: a fork that goes on and repeats nothing, and the retry of a parent and its child.

import assert from 'node:assert/strict';
import { Worker } from '../../sdk/typescript/dist/index.js';
import { scenario } from './scenario.js';
import { openShop, TOKEN } from './shop.js';
import { button, link, outcomes, section, submit, until } from './tools.js';

const PAID = '{id: draft, agent: {role: analyst, prompt: Summarize.}}';
const afterPaid = (name, step, head = '') => `name: ${name}\n${head}\nsteps: [${PAID}, ${step}]`;
const GATE = '{id: gate, wait: {signal: go}}';
const kid = (value) => `name: kid\nsteps: [${PAID}, {id: end, value: '${value}'}]`;
const mother = (more) => afterPaid('mother', `{id: one, child: {workflow: kid${more}}}`);
const WORKFLOWS = [
  afterPaid('unhurried', '{id: check, wait: {approval: draft}}'),
  afterPaid('hurried', '{id: check, wait: {approval: draft, timeout: 1h}}'),
  afterPaid('second', '{id: first, wait: {approval: draft}}, {id: check, wait: {signal: go, timeout: 1h}}'),
  afterPaid('limited', GATE, 'limits: {duration: 1h}'),
  afterPaid('slow', '{id: work, task: {queue: slow}, timeout: 2s, retry: {max_attempts: 1}}'),
  afterPaid('asking', '{id: work, task: {queue: asking}, retry: {max_attempts: 1}}'),
  afterPaid('counted', GATE, 'limits: {steps: 1}'),
  kid('1 / 0'),
  mother(''),
];

const shownSession = (page) => /ses_\w+/.exec(page.url())[0];

async function prepare({ directory, running, open, ...tools }) {
  const { base, grpc, call } = await openShop(directory, running);
  for (const source of WORKFLOWS) await call('POST', '/v1/workflows', source);
  const describe = (id) => call('GET', `/v1/sessions/${id}/describe`);
  const reach = (id, status) =>
    until(`${id} to be ${status}`, () => describe(id).then((now) => now.status === status && now));
  const start = async (workflow) => (await call('POST', '/v1/sessions', { workflow })).id;
  return { ...tools, grpc, call, reach, start, page: await open(base, '/sessions', { token: TOKEN }) };
}

async function checkForks({ page, call, reach, start, visit, sound }, counts) {
  const decide = async (id, decision) => {
    const { step, digest } = (await reach(id, 'waiting')).coming.find(({ approval }) => approval);
    await call('POST', `/v1/sessions/${id}/approve`, { decision, step, digest });
  };
  const names = ['unhurried', 'hurried', 'asking', 'hurried', 'second', 'limited', 'asking', 'slow', 'counted'];
  const ids = await Promise.all(names.map(start));
  for (const id of ids.slice(0, 3)) await decide(id, 'reject');
  await decide(ids[4], 'approve');
  for (const id of ids.slice(3, 7)) await reach(id, 'waiting');
  await reach(ids[7], 'failed');
  await call('POST', '/v1/clock/skip', { by_ms: 2 * 3_600_000 });

  for (const [place, id] of ids.slice(0, -1).entries()) {
    const { usage } = await reach(id, 'failed');
    await visit(page, `/sessions/${id}`);
    if (place === 3) {
      await section(page, 'Cause').getByText('nothing came within 60 min').waitFor();
      await sound(page, 'timed-out');
    }
    await button(page, 'Fork before the failure').click();
    await page.waitForURL(({ hash }) => !hash.includes(id));
    const copy = shownSession(page);
    if (names[place] !== 'slow') {
      const { coming } = await reach(copy, 'waiting');
      assert.ok(coming.every(({ step }) => step !== 'first'));
      if (coming.some(({ approval }) => approval)) await decide(copy, 'approve');
      else await call('POST', `/v1/sessions/${copy}/signal`, { name: 'go', payload: 1 });
    }
    assert.deepEqual((await reach(copy, 'completed')).usage.cost_microusd, usage.cost_microusd);
    const { sessions } = await call('GET', `/v1/sessions?text=${copy}&own_usage=true`);
    assert.equal(sessions[0].own_usage.cost_microusd, 0, names[place]);
  }
  assert.equal(counts.charged, 2);

  // Its copy would be at the same limit.
  await visit(page, `/sessions/${ids.at(-1)}`);
  await page.getByLabel('Add steps').fill('5');
  assert.equal(await button(page, 'Fork before the failure').count(), 0);
  await button(page, 'Resume').click();
  await reach(ids.at(-1), 'waiting');
}

async function checkPublished({ page, start, reach, visit }) {
  const id = await start('asking');
  await reach(id, 'waiting');
  await visit(page, `/sessions/${id}`);
  await section(page, 'Published').getByText('0.12345678901234568').waitFor();
}

async function checkParents({ page, call, reach, start, visit, sound }) {
  const cause = section(page, 'Cause');
  const id = await start('mother');
  await reach(id, 'failed');
  const [{ id: child }] = (await call('GET', `/v1/sessions?parent=${id}`)).sessions;
  await visit(page, `/sessions/${child}`);
  assert.equal(await button(page, 'Retry').count(), 0);
  await sound(page, 'failed-child');
  await button(page, 'Retry its parent').click();
  await outcomes(page).getByText(`Retried ${id}.`).waitFor();
  await reach(id, 'failed');

  // The changed step starts a new child, which fails for another reason.
  await link(page, 'Its parent mother').click();
  await link(cause, child).waitFor();
  await call('POST', '/v1/workflows', kid('[1] + 2'));
  await cause.getByText('Version 2 of kid has been applied since').waitFor();
  await call('POST', '/v1/workflows', mother(', input: "2"'));
  await button(page, 'Retry with the latest version').waitFor();
  await sound(page, 'failed-parent');
  await button(page, 'Retry with the latest version').click();
  await cause.getByRole('link', { name: /^ses_/ }).filter({ hasNotText: child }).waitFor();
  const { error } = await call('GET', `/v1/sessions/${child}`);
  assert.equal(await cause.getByText(error.message).count(), 0);

  // Only the child's workflow is corrected, so no retry of the parent would run it.
  await call('POST', '/v1/workflows', kid('3'));
  await button(page, 'Fork with new children').click();
  await submit(page, 'Fork');
  await section(page, 'Output').getByText('3', { exact: true }).waitFor();

  // The first child is no longer needed, and goes on by itself.
  await visit(page, `/sessions/${child}`);
  await button(page, 'Retry with the latest version').click();
  await section(page, 'Output').getByText('3', { exact: true }).waitFor();
}

scenario('a failed session has a way on, which repeats no paid or approved work', async (given) => {
  const tools = await prepare(given);
  const counts = { charged: 0, slow: 0 };
  const asking = async (task) => {
    task.set('share', 0.12345678901234568);
    await task.run('charge', () => {
      counts.charged += 1;
    });
    const decision = await task.ask('Ship it?', 1, { timeout: '1h' });
    if (!decision?.approved) throw new Error('not approved');
  };
  const slow = (task) => {
    counts.slow += 1;
    return counts.slow > 1 || new Promise((resolve) => task.canceled.addEventListener('abort', resolve));
  };
  const worker = new Worker(tools.grpc, { token: TOKEN, log: () => {} }).task('asking', asking).task('slow', slow);
  const working = worker.run({ handleSignals: false });
  try {
    for (const check of [checkForks, checkPublished, checkParents]) await check(tools, counts);
  } finally {
    worker.stop({ abort: true });
    await working;
  }
});
