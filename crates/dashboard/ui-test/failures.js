// A part of test.js: what the page of a failed session offers does nothing twice, and spends nothing past a limit.

import assert from 'node:assert/strict';
import { button, section, until } from './tools.js';

const WORKFLOWS = [
  `name: closing
steps: [{id: book, task: {queue: ledger}, retry: {max_attempts: 3, delay: 1ms}}]`,
  `name: strict-parent
steps: [{id: close, child: {workflow: closing}}]`,
  `name: lenient-parent
steps: [{id: all, map: {items: '[1]', on_failure: continue, steps: [{id: close, child: {workflow: closing}}]}}]`,
  `name: thrifty
limits: {tokens: 1}
steps:
  - {id: draft, agent: {role: analyst, prompt: Summarize the new products.}}
  - {id: edit, agent: {role: analyst, prompt: Shorten it.}}`,
  `name: thrifty-json
limits: {tokens: 1}
steps: [{id: draft, agent: {role: analyst, prompt: List the products., output: json}, retry: {max_attempts: 1}}]`,
  `name: exclusive
lock: {key: ledger}
steps:
  - {id: hold, when: input.holds, wait: {signal: go}}
  - {id: book, task: {queue: ledger}, retry: {max_attempts: 1}}`,
];

const run = (call, workflow, input) => call('POST', '/v1/sessions?wait_ms=60000', { workflow, input });

async function seqsOf(call, id, wanted) {
  const { events } = await call('GET', `/v1/sessions/${id}/events`);
  return events.filter(({ type }) => type === wanted).map(({ seq }) => seq);
}

// The body of the request that a click on the button sends.
async function click(page, name, action) {
  const sent = page.waitForRequest(`**/${action}`);
  await button(section(page, 'Cause'), name).click();
  return (await sent).postDataJSON();
}

async function checkForks(page, { call, visit, refused }) {
  const { id } = await run(call, 'closing');
  const attempts = await seqsOf(call, id, 'step_failed');
  assert.equal(attempts.length, 3);
  await visit(page, `/sessions/${id}`);
  assert.deepEqual(await click(page, 'Fork before the failure', 'fork'), { at: attempts.at(-1) - 1 });
  await page.getByRole('heading', { level: 1 }).filter({ hasNotText: id }).waitFor();

  const failed = await run(call, 'exclusive', { holds: false });
  const holder = await call('POST', '/v1/sessions', { workflow: 'exclusive', input: { holds: true } });
  await visit(page, `/sessions/${failed.id}`);
  await click(page, 'Fork before the failure', 'fork');
  await section(page, 'Cause').getByRole('alert').getByText(holder.id).waitFor();
  await refused(409);
}

async function checkChildren(page, { call, visit }) {
  const [strict, lenient] = [await run(call, 'strict-parent'), await run(call, 'lenient-parent')];
  const childOf = async ({ id }) => (await call('GET', `/v1/sessions?parent=${id}`)).sessions[0].id;
  const [awaited, left] = [await childOf(strict), await childOf(lenient)];
  // A fork would start the child anew.
  await visit(page, `/sessions/${strict.id}?view=events`);
  await section(page, 'Events').getByText('session failed').waitFor();
  assert.equal(await button(page, 'Fork before the failure').count(), 0);

  await visit(page, '/work');
  await page.getByLabel(`Select ${left}`).waitFor();
  assert.equal(await page.getByLabel(`Select ${awaited}`).count(), 0);
  await visit(page, `/sessions/${left}`);
  await click(page, 'Retry', 'retry');
  await until('the retry of the child', async () => (await seqsOf(call, left, 'session_retried')).length === 1);
}

async function checkLimits(page, { call, visit, sound }) {
  const { id, error } = await run(call, 'thrifty');
  assert.equal(error.code, 'limit_tokens');
  await visit(page, `/sessions/${id}`);
  await page.getByLabel('Add tokens').fill('5000');
  assert.equal(await button(page, 'Retry').count(), 0);
  await sound(page, 'session-at-limit');
  const [pause] = await seqsOf(call, id, 'session_failed');
  assert.deepEqual(await click(page, 'Resume', 'resume'), { pause, raise: { tokens: 5000 } });
  await section(page, 'Output').waitFor();

  const other = await run(call, 'thrifty-json');
  assert.equal(other.error.code, 'malformed_output');
  await visit(page, `/sessions/${other.id}`);
  await click(page, 'Retry', 'retry');
  // The retry calls nothing, and fails at the limit.
  await page.getByLabel('Add tokens').fill('5000');
  await click(page, 'Resume', 'resume');
  await until('another attempt', async () => (await seqsOf(call, other.id, 'step_failed')).length === 3);
}

export async function checkFailures(shop) {
  for (const source of WORKFLOWS) await shop.call('POST', '/v1/workflows', source);
  const page = await shop.open(390);
  await checkForks(page, shop);
  await checkChildren(page, shop);
  await checkLimits(page, shop);
  await page.close();
}
