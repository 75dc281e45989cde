// A part of test.js: the figures that come from the ledger, as a reader west of Greenwich sees them.

import assert from 'node:assert/strict';
import { button, download, section, until } from './tools.js';

async function checkVersions(page, { call, visit }) {
  // The third version has the source of the first.
  for (const [value, runs] of [
    [1, 3],
    [2, 2],
    [1, 1],
  ]) {
    await call('POST', '/v1/workflows', `name: greet\nsteps: [{id: say, value: '${value}'}]`);
    for (let run = 0; run < runs; run += 1) {
      await call('POST', '/v1/sessions?wait_ms=60000', { workflow: 'greet', input: null });
    }
  }
  await visit(page, '/workflows/greet?view=versions');
  const sessions = section(page, 'Versions').locator('[data-title="Sessions"]');
  await until('the sessions of each version', async () => String(await sessions.allInnerTexts()) === '1,2,3');
}

async function checkDays(page, { call, visit }) {
  await visit(page, '/cost?window=3d');
  const chart = section(page, 'By workflow');
  await chart.getByRole('columnheader', { name: 'With children' }).waitFor();
  const plot = chart.locator('.u-over');
  await until('the last slot to have the date of UTC', async () => {
    const { at } = await call('GET', '/v1/sla?window=1m');
    const today = await page.evaluate(
      (now) => new Date(now).toLocaleDateString(undefined, { dateStyle: 'medium', timeZone: 'UTC' }),
      at,
    );
    await plot.hover({ position: { x: (await plot.boundingBox()).width - 10, y: 20 } });
    return (await chart.locator('.legend').innerText()).includes(`${today} UTC`);
  });
}

async function checkReport(page, { visit, refused, problems }) {
  await visit(page, '/report?tenant=shop');
  await page.locator('.stat', { hasText: /^Cost \$\d/ }).waitFor();
  await section(page, 'Statement of shop').getByRole('row', { name: 'hosted/large' }).waitFor();
  await section(page, 'Outages').waitFor();
  for (const [label, expected] of [
    ['Download the statement as HTML', /^statement-shop-\d{4}-\d\d\.html <!doctype html>.*support answers/is],
    ['Download the statement as CSV', /^statement-shop-\d{4}-\d\d\.csv .*support answers/s],
    ['Download the calls as CSV', /^calls-\d{4}-\d\d\.csv .*cost_microusd/s],
  ]) {
    assert.match((await download(page, button(page, label))).join(' '), expected);
  }
  await visit(page, '/report?month=2001-01');
  await page.getByRole('alert').waitFor();
  await page.getByLabel('Month', { exact: true }).waitFor();
  assert.equal(await page.locator('.stat').count(), 0, 'a month that is not kept has no figures');
  await visit(page, '/sessions');
  await refused(400);
  // The page may have asked again before it was left.
  while (problems.at(-1)?.includes('status of 400')) problems.pop();
}

export async function checkFigures(shop) {
  const page = await shop.open(1280, 'light', 'America/Los_Angeles');
  await checkVersions(page, shop);
  await checkDays(page, shop);
  await checkReport(page, shop);
  await page.close();
}
