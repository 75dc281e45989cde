// Clicks through the dashboard in headless Chromium: BINARY=path/to/orchestra CHROMIUM=path/to/chromium node test.js
//
// Fails on: anything too wide at 390 or 1280 pixels, a violation of axe-core in light or dark mode, an error in the
// console, a request to any other host, or missing content. SCREENSHOTS names a directory for a picture of every page.
// ONLY is a part of the names of the checks to run.

import assert from 'node:assert/strict';
import { mkdir, mkdtemp, rm, writeFile } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { checkAgents } from './agents.js';
import { checkApprovals } from './approvals.js';
import { checkEdits } from './edits.js';
import { checkFailures } from './failures.js';
import { checkFigures } from './figures.js';
import { checkHandlers } from './handlers.js';
import { pagesOf } from './pages.js';
import { openShop, TOKEN, trade } from './shop.js';
import { chrome, inspect, isLoaded, link, newPage, outcomes, section, until, visit } from './tools.js';
import { operate, walk } from './walk.js';

const FIRST_LOAD_BYTES_MAX = 150 << 10;
const LARGE = `
name: large
steps: [{id: all, map: {items: input, parallel: 100, steps: [{id: copy, value: item}]}}]
`;
const { SCREENSHOTS: pictures, ONLY: only = '' } = process.env;

const directory = await mkdtemp(join(tmpdir(), 'orchestra-ui-'));
const [running, problems] = [[], []];
const browser = await chrome();

async function open({ base, call }, width, colorScheme = 'light', timezoneId = undefined) {
  const page = await newPage(browser, base, problems, { token: TOKEN, width, colorScheme, timezoneId });
  // The history of the pictures has put the node's clock ahead.
  if (pictures) await page.clock.setSystemTime((await call('GET', '/v1/sla')).at);
  page.on('console', (message) => message.type() === 'error' && problems.push(`console: ${message.text()}`));
  await page.goto(base);
  await page.waitForFunction(isLoaded);
  return page;
}

const sound = async (page, name) => problems.push(...(await inspect(page, name)));

// Waits for the error that the browser logs for a refused request, which then is no problem.
async function refused(status) {
  await until('the refusal in the console', () => problems.at(-1)?.includes(`status of ${status}`));
  problems.pop();
}

// Counts what is sent, which is compressed.
async function checkFirstLoad(page) {
  const files = [];
  const count = (request) => request.resourceType() === 'fetch' || files.push(request.sizes());
  page.on('request', count);
  await page.reload();
  await section(page, 'Sessions').locator('canvas').waitFor();
  page.off('request', count);
  const bytes = (await Promise.all(files)).reduce((sum, { responseBodySize }) => sum + responseBodySize, 0);
  assert.ok(
    process.env.BUNDLE || (bytes > 50_000 && bytes <= FIRST_LOAD_BYTES_MAX),
    `${bytes} bytes in the first load`,
  );
  console.log(`dashboard: the first load has ${Math.round(bytes / 1024)} KiB`);
  await page.keyboard.press('Tab');
  await page.keyboard.press('Enter');
  assert.equal(await page.evaluate(() => document.activeElement.tagName), 'MAIN', 'the first key skips the navigation');
}

async function checkLargeSession(page, { call }) {
  await call('POST', '/v1/workflows', LARGE);
  const input = Array.from({ length: 10_000 }, (_, index) => index);
  const { id, status } = await call('POST', '/v1/sessions?wait_ms=120000', { workflow: 'large', input });
  assert.equal(status, 'completed');
  const began = performance.now();
  await visit(page, `/sessions/${id}`);
  await link(section(page, 'Conversation'), 'copy [0]').waitFor();
  console.log(`dashboard: a session of 10,000 steps is usable after ${Math.round(performance.now() - began)} ms`);
  await link(page, 'Waterfall').click();
  await page.getByText('10,001 steps').waitFor();
  await page.locator('.rows').evaluate((rows) => rows.scrollTo(0, rows.scrollHeight));
  await page.getByRole('link', { name: 'copy [9999]' }).click();
  await section(page, 'Step all[9999]/copy').getByText('9999', { exact: true }).waitFor();
  assert.ok((await page.locator('*').count()) < 1000, 'only the rows in view are drawn');
}

async function checkPages(shop) {
  const { ids, call } = shop;
  for (const width of [1280, 390]) {
    const page = await shop.open(width);
    await checkFirstLoad(page);
    ids.walked = await walk(page, shop);
    await until('the retry to fail', async () => (await call('GET', `/v1/sessions/${ids.failed}`)).error);
    if (pictures) await until('the outcomes to go', async () => (await outcomes(page).textContent()) === '');
    for (const [name, path] of Object.entries(pagesOf(ids))) {
      await visit(page, path);
      for (const text of await page.getByRole('alert').allTextContents()) problems.push(`${name}: ${text}`);
      await sound(page, name);
    }
    await page.close();
  }
}

async function checkOperation(shop) {
  const page = await shop.open(1280);
  await operate(page, shop);
  await checkLargeSession(page, shop);
  await page.close();
}

const CHECKS = [
  checkPages,
  checkOperation,
  checkFigures,
  checkAgents,
  checkHandlers,
  checkEdits,
  checkFailures,
  checkApprovals,
];

try {
  const node = await openShop(directory, running);
  const ids = await trade(node, pictures ? 55 : 1);
  const shop = { ...node, ids, visit, sound, problems, refused, open: (...options) => open(node, ...options) };
  if (pictures) {
    await mkdir(pictures, { recursive: true });
    await writeFile(join(pictures, 'release'), `${(await node.call('GET', '/v1/cluster')).version}\n`);
  }
  for (const check of CHECKS.filter(({ name }) => name.includes(only))) await check(shop);
  assert.deepEqual(problems, []);
  console.log('dashboard: all pages and actions work, at 390 and 1280 pixels, in light and dark mode');
} catch (error) {
  console.error(`${error.stack ?? error}\n${problems.join('\n')}\n--- output of the node:\n${running[1]?.lastLines()}`);
  process.exitCode = 1;
} finally {
  await browser.close();
  for (const program of running) await program.kill();
  await rm(directory, { recursive: true, force: true });
}
