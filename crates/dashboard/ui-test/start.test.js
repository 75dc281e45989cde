// The form that starts a session, the search for sessions, and how their values are shown.

import assert from 'node:assert/strict';
import { scenario } from './scenario.js';
import { button, caller, link, outcomes, section, startNode, startRouter, submit } from './tools.js';

const DIGITS = '0.30000000000000004';
const transfer = (note, more = 'limit: {type: integer, default: 5}') => `name: transfer
inputs:
  to: {type: string}
  rate: {type: number, default: ${DIGITS}}
  note: {type: string, default: ${note}}
  ${more}
  extra: {type: object, default: {zone: 1, area: 2}}
steps: [{id: copy, value: input.rate}, {id: hold, wait: {signal: go}}]`;

const shownSession = (page) => /ses_\w+/.exec(page.url())[0];
const textOf = (page, label) => page.getByLabel(label, { exact: true }).inputValue();
const fill = (page, label, text) => page.getByLabel(label, { exact: true }).fill(text);
const isStart = (url) => url.pathname === '/v1/sessions' && !url.search;

async function checkVersions({ page, call, sound }) {
  assert.deepEqual(await page.locator('form label').allTextContents(), [
    'to',
    'rate',
    'note',
    'limit',
    'extra',
    'Labels',
  ]);
  assert.equal(await textOf(page, 'rate'), DIGITS);
  await fill(page, 'to', 'Ann');
  await fill(page, 'limit', '7');
  await call('POST', '/v1/workflows', transfer('second', 'urgent: {type: boolean, default: true}'));
  await page.getByText('The form now shows version 2').waitFor();
  const texts = await Promise.all(['to', 'note', 'urgent', 'limit'].map((label) => textOf(page, label)));
  assert.deepEqual(texts, ['Ann', 'second', 'true', '7']);
  await page.getByText('no longer has this input').waitFor();
  await sound(page, 'start');

  await page.route('**/v1/workflows/transfer', (route) => route.abort());
  await call('POST', '/v1/workflows', transfer('third'));
  await page.getByText(/^Not refreshed since/).waitFor();
  assert.equal(await textOf(page, 'to'), 'Ann');
  await page.unroute('**/v1/workflows/transfer');
  await page.getByText('The form now shows version 3').waitFor();

  // A version arrives between the click and the start.
  const applyFirst = (route) => call('POST', '/v1/workflows', transfer('fourth')).then(() => route.continue());
  await page.route(isStart, applyFirst, { times: 1 });
  await button(page, 'Start').click();
  await outcomes(page)
    .getByText(/^Started ses_\w+ with version 4, not version 3\.$/)
    .waitFor();
  const { input } = await call('GET', `/v1/sessions/${shownSession(page)}`);
  assert.deepEqual([input.to, input.note, input.limit], ['Ann', 'fourth', 7]);
  const shown = section(page, 'Input');
  await shown.getByText(/"to".*"rate".*"note".*"limit".*"extra".*"zone".*"area"/s).waitFor();
  await shown.getByText(DIGITS).waitFor();
}

async function checkLostAnswer({ page, call, visit }) {
  await visit(page, '/workflows/transfer');
  assert.equal(await textOf(page, 'note'), 'fourth');
  await fill(page, 'to', 'Bob');
  await fill(page, 'Labels', 'case=lost');
  await page.route(isStart, (route) => route.fetch().then(() => route.abort()), { times: 1 });
  await button(page, 'Start').click();
  await page.getByText('may or may not have been done').waitFor();
  await call('POST', '/v1/workflows', transfer('fifth'));
  await page.getByText('The form now shows version 5').waitFor();
  await visit(page, '/workflows/transfer?view=source');
  await visit(page, '/workflows/transfer');
  await fill(page, 'to', 'Bob');
  await fill(page, 'Labels', 'case=lost');
  await button(page, 'Start').click();
  await outcomes(page)
    .getByText(/^ses_\w+ had already started with version 4, not version 5\.$/)
    .waitFor();
  const { sessions } = await call('GET', '/v1/sessions?label=case%3Dlost');
  assert.deepEqual(
    sessions.map(({ id }) => id),
    [shownSession(page)],
  );
}

async function checkMistakes({ page, visit }) {
  await visit(page, '/workflows/transfer');
  await fill(page, 'to', 'Cy');
  const refused = async (label, text, expected) => {
    await fill(page, label, text);
    await button(page, 'Start').click();
    await page.getByRole('alert').getByText(expected).waitFor();
  };
  for (const [text, mistake] of [
    ['{"a": 1,\n "b": 2,}', 'line 2, column 9: expected a name in double quotes, but found }'],
    ['{"a": [1 2]}', 'line 1, column 10: expected a comma or ], but found 2'],
    ['{"a": yes}', 'line 1, column 7: expected a value, such as "text", 12 or true, but found yes'],
    ['{"a": "C:\\x"}', 'line 1, column 10: write a backslash as \\\\'],
    ['{"a"', 'line 1, column 5: expected a colon, but it ends here'],
  ])
    await refused('extra', text, `extra is not JSON. See ${mistake}`);
  await refused('rate', '1,5', 'rate has to be a number, such as 12 or 0.5.');
  await fill(page, 'extra', '{"z": 9007199254740993, "10": 1.0, "9": 0.12345678901234568}');
  await fill(page, 'rate', '.5');
  await button(page, 'Start').click();
}

async function checkValues({ page, call }) {
  const exact = /"z": 9007199254740993,\s+"10": 1\.0,\s+"9": 0\.12345678901234568/;
  await section(page, 'Input').getByText(exact).waitFor();
  const id = shownSession(page);
  for (const [name, value] of [
    ['whole', '1'],
    ['fine', '-0.12345678901234568'],
  ]) {
    await button(page, 'Score').click();
    await fill(page, 'Name', name);
    await fill(page, 'Value', value);
    await submit(page, 'Save');
    await section(page, 'Scores').getByRole('cell', { name: value, exact: true }).waitFor();
  }
  assert.equal(await section(page, 'Scores').getByText('anonymous').count(), 0);

  // The button is gone once the session has ended, but not what was typed.
  await button(page, 'Signal').click();
  await fill(page, 'Payload', '"mine"');
  await call('POST', `/v1/sessions/${id}/signal`, { name: 'go', payload: 1 });
  await page.locator('h1').getByText('completed').waitFor();
  assert.equal(await textOf(page, 'Payload'), '"mine"');
  await button(page, 'Back').click();
  await link(page, 'Events').click();
  await section(page, 'Events').getByText('Data').last().click();
  await section(page, 'Events').getByText(exact).waitFor();
}

async function checkSearch({ page, visit, sound }) {
  const since = '2020-01-02T03:04:05.000Z';
  await visit(page, `/sessions?since=${since}&min_duration_ms=1`);
  await page.getByRole('link', { name: 'Took at least 1 ms' }).waitFor();
  await fill(page, 'Label', 'case=lost');
  await page.getByText('More filters').click();
  await fill(page, 'Longest, in seconds', '3600');
  await sound(page, 'search');
  await button(page, 'Search').click();
  await page.getByRole('link', { name: 'Took at most 60 min' }).waitFor();
  const parameters = Object.fromEntries(new URLSearchParams(page.url().split('?')[1]));
  assert.deepEqual(parameters, { since, min_duration_ms: '1', label: 'case=lost', max_duration_ms: '3600000' });
  await link(page, 'case=lost').waitFor();
  assert.equal(await page.locator('tbody tr').count(), 1);
}

async function checkRegion({ base, call, directory, running, open }) {
  const [{ id }] = (await call('GET', '/v1/sessions')).sessions;
  const page = await open(await startRouter(directory, base, '', running), `/sessions/${id}`);
  await page.getByRole('definition').getByText('eu', { exact: true }).waitFor();
}

scenario('the start form follows its workflow, starts one session, and values stay exact', async (tools) => {
  const base = await startNode(tools.directory, '', tools.running);
  const call = caller(base);
  await call('POST', '/v1/workflows', transfer('first'));
  const page = await tools.open(base, '/workflows/transfer');
  for (const check of [checkVersions, checkLostAnswer, checkMistakes, checkValues, checkSearch, checkRegion])
    await check({ ...tools, base, page, call });
});
