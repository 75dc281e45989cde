// A part of test.js: budgets that pause, children, live text, the calls of a step, and large values.

import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';
import { readFile } from 'node:fs/promises';
import { until } from './tools.js';

const PART = `
name: part
steps:
  - {id: write, agent: {role: architect, prompt: 'write <i>this</i>'}}
`;
const WHOLE = `
name: whole
limits: {tokens: 1, on_exceeded: pause}
steps:
  - {id: first, child: {workflow: part}}
  - {id: second, agent: {role: architect, prompt: 'go on'}}
  - {id: end, wait: {signal: go}}
`;
const ECHO = `
name: echo
steps:
  - {id: copy, value: 'input'}
  - {id: check, wait: {approval: copy}}
`;

async function download(page, button) {
  const [saved] = await Promise.all([page.waitForEvent('download'), button.click()]);
  return [saved.suggestedFilename(), await readFile(await saved.path())];
}

async function checkTree(page, { call, visit, sound }) {
  const read = (id) => call('GET', `/v1/sessions/${id}`);
  const card = (id) => page.getByRole('article', { name: `Budget of ${id}` });
  const start = async () => {
    const { id } = await call('POST', '/v1/sessions', { workflow: 'whole' });
    return until('the pause', () => read(id).then((session) => session.paused && session));
  };
  const [{ id, paused, steps }, refused] = [await start(), await start()];
  await visit(page, '/', 'Overview');
  await card(id).getByText(`tokens: ${paused.spent} of 1 spent`).waitFor();
  await sound(page, 'paused sessions');
  await card(refused.id).getByRole('button', { name: 'Cancel the session' }).click();
  await card(refused.id).waitFor({ state: 'detached' });
  assert.equal((await read(refused.id)).status, 'canceled');

  await visit(page, `/sessions/${id}`, id);
  await page.getByText('… paused').waitFor();
  await card(id).getByLabel('Add tokens').fill('1000000');
  await card(id).getByRole('button', { name: 'Resume' }).click();
  await page.getByRole('region', { name: 'Events' }).getByText('tokens +1000000').waitFor();
  await page.getByRole('article', { name: 'Text of second' }).getByText('committed').waitFor();
  await page.getByText('signal `go`').waitFor();
  const { usage } = await read(id);
  await page.getByText(`${usage.tokens_in} tokens in, ${usage.tokens_out} out`).waitFor();

  const { child } = steps.find((step) => step.kind === 'child');
  await page.getByRole('region', { name: 'Steps', exact: true }).getByRole('link', { name: child }).click();
  await page.getByText('write: 1 call').click();
  await page.getByRole('region', { name: 'Calls' }).getByText('write <i>this</i>', { exact: true }).waitFor();
  await sound(page, 'calls');
  await page.getByRole('link', { name: id }).click();
  await page.getByRole('link', { name: '1 child' }).click();
  await page.getByText('Children of').waitFor();
  assert.equal(await page.locator('tbody tr').count(), 1);
  return id;
}

// Resets take a failover, so the stream is written here. Each response is followed by a request that resumes it.
async function checkResets(page, id, { visit }) {
  const delta = (step, text, kind = 'text') => ({ type: 'delta', step, kind, text });
  const responses = [
    [delta('lost', 'old'), { type: 'reset', reason: 'takeover' }, delta('a', 'failed'), { type: 'reset', step: 'a' }],
    [
      ...[delta('a', 'why', 'reasoning'), delta('a', 'draft'), { type: 'reset', step: 'a', kind: 'text' }],
      ...[delta('a', '<b>one'), { type: 'later' }, delta('a', ' two'), { type: 'committed', step: 'a' }],
      ...[{ type: 'reset', step: 'a' }, delta('b', 'last', 'output')],
    ],
  ];
  await page.route('**/stream', (route) => {
    const next = Number(route.request().headers()['last-event-id'] ?? 0);
    const body = responses[next]?.map((item) => `id: ${next + 1}\ndata: ${JSON.stringify(item)}\n\n`).join('');
    return route.fulfill(body ? { contentType: 'text/event-stream', body } : { status: 204 });
  });
  await visit(page, `/sessions/${id}`, id);
  const live = page.getByRole('region', { name: 'Live text' });
  await live.getByText('last').waitFor();
  assert.deepEqual(await live.locator('pre:visible').allTextContents(), ['why', '<b>one two', 'last']);
  await page.unroute('**/stream');
}

async function checkLargeValues(page, { call, visit, sound }) {
  const content = randomBytes(1 << 20);
  const scan = { media_type: 'application/pdf', base64: content.toString('base64'), name: '<b>scan.pdf' };
  const input = { notes: 'word '.repeat(200_000), scan };
  const { id } = await call('POST', '/v1/sessions', { workflow: 'echo', input });
  const network = await page.context().newCDPSession(page);
  await network.send('Network.enable');
  let received = 0;
  network.on('Network.dataReceived', ({ dataLength }) => {
    received += dataLength;
  });
  await visit(page, `/sessions/${id}`, id);
  const card = page.getByRole('article', { name: `Step check of ${id}` });
  await card.waitFor();
  await page.getByRole('region', { name: 'Events' }).getByText('wait started').waitFor();
  assert.ok(received > 0 && received < 500_000, `${received} bytes before a value was asked for`);

  await card.getByRole('button', { name: 'Show the value' }).click();
  await card.getByText('<b>scan.pdf · application/pdf · 1.0 MiB').waitFor();
  const [name, saved] = await download(page, card.getByRole('button', { name: 'Download <b>scan.pdf' }));
  assert.ok(name.endsWith('scan.pdf') && saved.equals(content));
  await card.getByText('[900000 characters left out]').waitFor();
  assert.equal(await card.getByRole('button', { name: 'Approve' }).count(), 0);
  const [, whole] = await download(page, card.getByRole('button', { name: 'Download the whole value' }));
  assert.deepEqual(JSON.parse(whole), input);
  received = 0;
  await card.getByRole('button', { name: 'Approve' }).click();
  await page.getByRole('region', { name: 'Events' }).getByText('session completed').waitFor();
  await page.getByText('Input and output').click();
  await page.getByRole('button', { name: 'Show the output' }).waitFor();
  assert.ok(received < 500_000, `${received} bytes for a session that has completed`);
  await sound(page, 'large values');
}

export async function checkAgents(tools) {
  for (const source of [PART, WHOLE, ECHO]) await tools.call('POST', '/v1/workflows', source);
  const page = await tools.open(390, 'light');
  await checkResets(page, await checkTree(page, tools), tools);
  await checkLargeValues(page, tools);
  await page.close();
}
