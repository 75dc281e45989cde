// The dashboard of a router shows all regions and their copies, moves the sessions of one to its standby, and works
// while the router's own region is down.
// BINARY=path/to/orchestra CHROMIUM=path/to/chromium node regions.js
//
// The first half runs on the ports of `orchestra dev --regions 2`.

import assert from 'node:assert/strict';
import { mkdtemp, rm, writeFile } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { button, caller, chrome, flaws, freePort, orchestra, section, TIMEOUT_MS, until } from './tools.js';

const ROUTER = 'http://127.0.0.1:7000';

const directory = await mkdtemp(join(tmpdir(), 'orchestra-regions-'));
const running = [];

function start(...args) {
  running.push(orchestra(args));
  return running.at(-1);
}

async function serve(name, config, ...command) {
  const file = join(directory, `${name}.toml`);
  await writeFile(file, config);
  return start(...command, '--config', file);
}

const regionsAt = async (router) => (await caller(router)('GET', '/v1/regions')).regions;

async function assertSound(page, name) {
  for (const width of [390, 1280]) {
    await page.setViewportSize({ width, height: 800 });
    const { SCREENSHOTS: pictures } = process.env;
    if (pictures) await page.screenshot({ path: join(pictures, `${name}-${width}.png`), fullPage: true });
    assert.deepEqual(await flaws(page), [], `${page.url()} at ${width} pixels`);
  }
}

async function checkCopies(page) {
  const world = start('dev', '--regions', '2', '--nodes', '2', '--data-dir', join(directory, 'world'));
  // Nine nodes start, and most of them wait for another.
  await until('both regions', () => world.says('is ready'), 4 * TIMEOUT_MS);
  await page.goto(`${ROUTER}/#/regions`);
  for (const region of ['eu', 'us']) {
    for (const text of ['owner', 'following', /s behind$/]) {
      await section(page, `Sessions of ${region}`).getByText(text, { exact: true }).waitFor();
    }
  }
  await section(page, 'Sessions of eu').getByText('the schedules').waitFor();
  await page.getByText(/Other clusters with its sessions: .* ago/).waitFor();
  await page.getByText('global latency at this router').waitFor();

  const owner = async () => (await regionsAt(ROUTER)).find(({ name }) => name === 'us').owner;
  assert.equal(await owner(), 'us');
  await button(page, 'Move us to its standby').click();
  const [moved] = await Promise.all([page.waitForResponse('**/failover'), button(page, 'Move').click()]);
  assert.ok(moved.ok(), await moved.text());
  await until('the move', async () => (await owner()) === 'eu');
  await section(page, 'Moves').getByText('An operator had the owner hand over').waitFor();
  await assertSound(page, 'router');
  await world.kill();
}

// The regions have no standbys, so the one that is killed stays down.
async function checkOutage(page) {
  const nodes = {};
  let regions = '';
  for (const [name, number] of Object.entries({ eu: 1, us: 2 })) {
    const ports = await Promise.all([freePort(), freePort(), freePort()]);
    const [http, grpc, peer] = ports.map((port) => `127.0.0.1:${port}`);
    const node = `[node]\ndata_dir = "${join(directory, name)}"\nshards = 1\nregion = ${number}\n`;
    nodes[name] = await serve(name, `${node}http = "${http}"\ngrpc = "${grpc}"\npeer = "${peer}"\n`, 'node', '--found');
    regions += `[regions.${name}]\nnumber = ${number}\nurls = ["http://${http}"]\n`;
  }
  const address = `127.0.0.1:${await freePort()}`;
  const router = `http://${address}`;
  await serve('router', `region = "eu"\nlisten = "${address}"\n${regions}`, 'router');
  const acting = async () => (await regionsAt(router).catch(() => [])).filter((region) => region.acting).length;
  await until('both regions', async () => (await acting()) === 2);
  await nodes.eu.kill();
  await until('the outage', async () => (await acting()) === 1);

  await page.goto(`${router}/#/regions`);
  await section(page, 'Sessions of us').getByText('owner', { exact: true }).waitFor();
  await section(page, 'Sessions of eu').getByText('unreachable').waitFor();
  await section(page, 'Problems')
    .getByText(/\beu\b/)
    .first()
    .waitFor();
  await page.getByText("The router's own region, eu, is not responding.").waitFor();
  await assertSound(page, 'router-outage');

  await page.goto(`${router}/#/sla`);
  await page.getByText('Regions not responding: eu. Their measurements are missing.').waitFor();
  await section(page, 'Objectives by region').getByRole('columnheader', { name: 'us', exact: true }).waitFor();
  await assertSound(page, 'router-objectives');

  await page.goto(`${router}/#/`);
  await page.getByText('Regions not responding, and left out of this page: eu').waitFor();
}

let browser;
try {
  browser = await chrome();
  for (const check of [checkCopies, checkOutage]) {
    const page = await browser.newPage({ viewport: { width: 1280, height: 800 } });
    page.setDefaultTimeout(TIMEOUT_MS);
    await check(page);
    await page.close();
  }
  process.stdout.write('dashboard: a router shows all regions, moves the sessions of one, and outlasts its own\n');
} catch (error) {
  const output = running.map((program) => program.lastLines()).join('\n---\n');
  process.stderr.write(`${error.stack ?? error}\n--- output of the regions:\n${output}\n`);
  process.exitCode = 1;
} finally {
  await browser?.close();
  for (const program of running) await program.kill();
  await rm(directory, { recursive: true, force: true });
}
