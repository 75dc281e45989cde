// A part of test.js: budgets that pause, children, live text, the calls of a step, and large values.

import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';
import { button, download, link, section, submit, until } from './tools.js';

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

async function checkTree(page, { call, visit, sound }) {
  const read = (id) => call('GET', `/v1/sessions/${id}`);
  const card = (id) => page.getByRole('article', { name: `Budget of ${id}` });
  const start = async () => {
    const { id } = await call('POST', '/v1/sessions', { workflow: 'whole' });
    return until('the pause', () => read(id).then((session) => session.paused && session));
  };
  const [{ id, paused, steps }, refused] = [await start(), await start()];
  await visit(page, '/inbox');
  await card(id)
    .getByText(`tokens: ${paused.spent.toLocaleString('en')} of 1 spent`)
    .waitFor();
  await sound(page, 'paused');
  await card(refused.id).getByRole('button', { name: 'Cancel the session' }).click();
  await submit(page, 'Cancel the session');
  await card(refused.id).waitFor({ state: 'detached' });
  assert.equal((await read(refused.id)).status, 'canceled');

  await visit(page, `/sessions/${id}`);
  await card(id).getByLabel('Add tokens').fill('1000000');
  await button(card(id), 'Resume').click();
  await page.getByText('Waits for signal go').waitFor();
  const { usage } = await read(id);
  await page.getByText(`${usage.tokens_in.toLocaleString('en')} in, ${usage.tokens_out} out`).waitFor();

  const { child } = steps.find((step) => step.kind === 'child');
  await page.getByText('write <i>this</i>', { exact: true }).waitFor();
  await link(page, child).click();
  await link(page, id).click();
  await link(page, '1 child').click();
  await page.getByText('Children of').waitFor();
  await page.getByRole('link', { name: child }).waitFor();
  assert.equal(await page.locator('tbody tr').count(), 1);
  return id;
}

// Resets take a failover, so the stream is written here. Each response is followed by a request that resumes it.
async function checkResets(page, id, { visit }) {
  const delta = (step, text, kind = 'text') => ({ type: 'delta', step, kind, text });
  const responses = [
    [
      delta('first', 'old'),
      { type: 'reset', reason: 'takeover' },
      delta('second', 'failed'),
      { type: 'reset', step: 'second' },
    ],
    [
      ...[
        delta('second', 'why', 'reasoning'),
        delta('second', 'draft'),
        { type: 'reset', step: 'second', kind: 'text' },
      ],
      ...[
        delta('second', '<b>one'),
        { type: 'later' },
        delta('second', ' two'),
        { type: 'committed', step: 'second', seq: 999 },
      ],
      ...[{ type: 'reset', step: 'second' }, delta('end', 'last', 'output')],
    ],
  ];
  await page.route('**/stream', (route) => {
    const next = Number(route.request().headers()['last-event-id'] ?? 0);
    const body = responses[next]?.map((item) => `id: ${next + 1}\ndata: ${JSON.stringify(item)}\n\n`).join('');
    return route.fulfill(body ? { contentType: 'text/event-stream', body } : { status: 204 });
  });
  await visit(page, `/sessions/${id}`);
  await page.getByText('last', { exact: true }).waitFor();
  assert.deepEqual(await page.locator('.live').allTextContents(), ['why', '<b>one two', 'last']);
  await visit(page, '/inbox');
  await page.unroute('**/stream');
}

async function checkSignal(page, id, { call, visit }) {
  await visit(page, `/sessions/${id}`);
  await button(page, 'Signal').click();
  assert.equal(await page.getByLabel('Name').inputValue(), 'go');
  await page.getByLabel('Payload').fill('[{"path": "a/b.txt", "content": "the result"}]');
  await button(page, 'Send').click();
  await section(page, 'Output').getByText('a/b.txt', { exact: true }).click();
  await page.getByText('the result', { exact: true }).waitFor();
  assert.equal((await call('GET', `/v1/sessions/${id}`)).status, 'completed');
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
  await visit(page, `/sessions/${id}`);
  const card = page.getByRole('article', { name: `Step check of ${id}` });
  await card.waitFor();
  await page.getByText('Waits for an approval').waitFor();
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
  await button(section(page, 'Output'), 'Show the output').waitFor();
  assert.ok(received < 500_000, `${received} bytes for a session that has completed`);
  await sound(page, 'large-values');
}

export async function checkAgents(tools) {
  for (const source of [PART, WHOLE, ECHO]) await tools.call('POST', '/v1/workflows', source);
  const page = await tools.open(390, 'light');
  const id = await checkTree(page, tools);
  await checkResets(page, id, tools);
  await checkSignal(page, id, tools);
  await checkLargeValues(page, tools);
  await page.close();
}
