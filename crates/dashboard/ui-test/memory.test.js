// Edits of memory records lose neither line ends, nor another's change, nor what was typed.

import assert from 'node:assert/strict';
import { scenario } from './scenario.js';
import { button, caller, outcomes, startNode, submit } from './tools.js';

// The text of a record, what is typed in its place, and what has to be stored.
const LINE_ENDS = [
  ['one\r\ntwo\r\n', 'one\n2\nthree\n', 'one\r\n2\r\nthree\r\n'],
  ['one\rtwo', 'one\ntwo!', 'one\rtwo!'],
  ['a\r\nb\nc\rd\r\ne', 'new\na\nB\nc\ne!', 'new\r\na\r\nB\nc\re!'],
  ['a\rb\n\nc', 'a\n\nc', 'a\r\rc'],
];

async function checkLineEnds({ page, read, edit }) {
  for (const [number, [, typed, stored]] of LINE_ENDS.entries()) {
    const key = `text-${number}`;
    await edit(key);
    await page.getByLabel('Content').fill(typed);
    await submit(page, 'Save');
    assert.equal((await read(key)).content, stored);
  }
}

async function checkConflicts({ page, dialog, row, call, write, read, edit }, sound) {
  const refused = async (name, text) => {
    await button(dialog, name).click();
    await dialog.getByRole('alert').getByText(text).waitFor();
  };
  await write({ key: 'address', content: 'Main Street' });
  await edit('address');
  await page.getByLabel('Content').fill('Main Street 5');
  await write({ key: 'address', content: 'Harbour Road', metadata: { checked: true } });
  await write({ key: 'a-first', content: 'It moves the row.' });
  await row('a-first').waitFor();
  await refused('Save', 'has changed since');
  await dialog.getByText('Harbour Road').waitFor();
  await sound(page, 'memory-conflict');
  assert.equal(await page.getByLabel('Content').inputValue(), 'Main Street 5');
  // Consent holds only for the version that was shown.
  await dialog.getByRole('checkbox').check();
  await write({ key: 'address', content: 'Harbour Road 2', metadata: { checked: true } });
  await button(dialog, 'Save').click();
  await dialog.getByText('Harbour Road 2').waitFor();
  assert.equal(await dialog.getByRole('checkbox').isChecked(), false);
  assert.equal((await read('address')).content, 'Harbour Road 2');
  await dialog.getByRole('checkbox').check();
  await submit(page, 'Save');
  const { content, metadata } = await read('address');
  assert.deepEqual([content, metadata], ['Main Street 5', { checked: true }]);

  await row('Main Street 5').waitFor();
  await edit('address');
  await page.getByLabel('Content').fill('Main Street 6');
  await call('DELETE', '/v1/memory/facts/record?key=address');
  await row('address').waitFor({ state: 'detached' });
  await refused('Save', 'has been deleted');
  await dialog.getByLabel('Create it again').check();
  await submit(page, 'Save');

  await button(row('Main Street 6'), 'Delete').click();
  await write({ key: 'address', content: 'Hill Lane' });
  await refused('Delete', 'Nothing was deleted');
  await dialog.getByText('Hill Lane').waitFor();
  assert.equal((await read('address')).content, 'Hill Lane');
  await dialog.getByRole('checkbox').check();
  await submit(page, 'Delete');
  await row('address').waitFor({ state: 'detached' });
}

async function checkLostAnswer({ page, dialog, call }) {
  await button(page, 'Add a record').click();
  await page.getByLabel('Content').fill('Only once.');
  await page.route('**/facts/records', (route) => route.fetch().then(() => route.abort()), { times: 1 });
  await button(dialog, 'Save').click();
  await dialog.getByText('No answer has come').waitFor();
  await submit(page, 'Save');
  const { records } = await call('GET', '/v1/memory/facts/records');
  assert.equal(records.filter(({ content }) => content === 'Only once.').length, 1);
}

async function checkSearch({ page, row, write, edit }) {
  let searches = 0;
  page.on('request', (request) => {
    if (request.url().endsWith('/search')) searches += 1;
  });
  await page.clock.install();
  await write({ key: 'parcels', content: 'Parcels take four days.' });
  await page.getByLabel('Text').fill('parcels');
  await page.route('**/search', (route) => route.abort(), { times: 1 });
  await button(page, 'Search').click();
  await page.getByText('The search has failed').waitFor();
  await page.clock.fastForward(6000);
  await button(page, 'Search').click();
  await page.getByRole('columnheader', { name: 'Score' }).waitFor();
  await edit('parcels');
  await page.getByLabel('Content').fill('Parcels take three days.');
  await submit(page, 'Save');
  await row('three days').waitFor();
  await page.evaluate(() => document.dispatchEvent(new Event('visibilitychange', { bubbles: true })));
  await page.clock.fastForward(6000);
  await button(row('parcels'), 'Delete').click();
  await submit(page, 'Delete');
  await outcomes(page).getByText('Deleted the record parcels').waitFor();
  assert.deepEqual([await row('parcels').count(), searches], [0, 2]);
}

scenario('an edit of a record loses nothing', async ({ directory, running, open, visit, sound }) => {
  const base = await startNode(directory, '', running);
  const call = caller(base);
  const page = await open(base, '/memory');
  const row = (text) => page.getByRole('row').filter({ hasText: text });
  const memory = {
    page,
    call,
    row,
    dialog: page.getByRole('dialog'),
    write: (record) => call('POST', '/v1/memory/facts/records', { records: [record] }),
    read: (key) => call('GET', `/v1/memory/facts/record?key=${key}`),
    edit: (key) => button(row(key), 'Edit').click(),
  };
  for (const [number, [content]] of LINE_ENDS.entries()) await memory.write({ key: `text-${number}`, content });
  await visit(page, '/memory/facts');
  await checkLineEnds(memory);
  await checkConflicts(memory, sound);
  await checkLostAnswer(memory);
  await checkSearch(memory);
});
