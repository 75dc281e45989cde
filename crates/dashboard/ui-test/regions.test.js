// The page Regions, at routers and at nodes, while regions are lost and come back.

import assert from 'node:assert/strict';
import { once } from 'node:events';
import { mkdir, writeFile } from 'node:fs/promises';
import { createServer } from 'node:net';
import { join } from 'node:path';
import { scenario } from './scenario.js';
import {
  button,
  caller,
  freePort,
  orchestra,
  outcomes,
  section,
  startNode,
  startRouter,
  submit,
  until,
} from './tools.js';
import { startWorld, statusAt } from './world.js';

const WAITING = 'name: greet\nsteps:\n  - {id: name, wait: {signal: name}}\n';

const heading = (page, name) => section(page, 'Problems').getByRole('heading', { name, exact: true });
const place = (page, name) => section(page, 'Map').getByRole('listitem', { name, exact: true });
const sessionsOf = (page, region) => section(page, `Sessions of ${region}`);
const copy = (row, text) => row.getByRole('listitem').filter({ hasText: text });
const lossOf = (page, name) => section(page, 'The next loss').locator(`dt:text-is("If ${name} is lost") + dd`);
const choice = (page, name) => page.getByRole('dialog').getByRole('radio', { name, exact: true });
const ownerAt = async (router, region) =>
  (await caller(router)('GET', '/v1/regions')).regions.find(({ name }) => name === region).owner;

async function shows(locator, pattern) {
  await locator.filter({ hasText: pattern }).waitFor();
}

async function agreesWithCommandLine(page, router) {
  await until('the problems of the command line', async () => {
    const { problems } = await statusAt(router);
    const shown = await section(page, 'Problems').locator('li').allTextContents();
    return problems.length > 0 && shown.join('\n') === problems.join('\n');
  });
}

async function move(page, region, label, to) {
  await button(sessionsOf(page, region), label).click();
  await choice(page, to).check();
  await submit(page, 'Move');
  await outcomes(page).getByText(`${to} owns the sessions of ${region} now.`).last().waitFor();
}

scenario('a region dies behind a router, returns, and gets its sessions back', async (tools) => {
  const { directory, running, open, visit, sound } = tools;
  const world = await startWorld(directory, running);
  const router = world.router('us');
  const call = caller(router);
  await call('POST', '/v1/workflows', WAITING);
  const { id } = await call('POST', '/v1/sessions', { workflow: 'greet' }, { 'orchestra-region': 'eu' });

  const page = await open(router, '/regions');
  await heading(page, 'Ready for the loss of any one region').waitFor();
  await shows(place(page, 'eu'), /up.*owns eu$/);
  for (const text of ['eu: owner', /us: standby .*s behind/, /ap: standby .*s behind/]) {
    await copy(sessionsOf(page, 'eu'), text).waitFor();
  }
  await shows(section(page, 'Witness'), /can decide.*3 of 3 votes/);
  await shows(lossOf(page, 'eu'), /^The sessions of eu move to ap or us by themselves.*Nothing acknowledged is lost/);
  assert.equal(await button(page, 'Force a takeover').count(), 0);
  await sound(page, 'regions');

  const node = await open(world.nodeOfEu, '/regions');
  await heading(node, 'This cluster owns its sessions').waitFor();
  await shows(lossOf(node, 'eu'), 'A standby takes over by itself');
  await node.close();

  // The page of the lost router stays open.
  const lost = await open(world.router('eu'), '/regions');
  await world.kill('eu');
  await shows(place(page, 'eu'), 'no answer');
  await copy(sessionsOf(page, 'us'), /^eu: no answer for \d+ s$/).waitFor();
  await shows(section(page, 'Moves'), 'Takeover: the owner was silent');
  const heir = await until('the new owner', () => ownerAt(router, 'eu'));
  await copy(sessionsOf(page, 'eu'), `${heir}: owner`).waitFor();
  await shows(section(page, 'Witness'), '2 of 3 votes');
  await shows(lossOf(page, 'eu'), 'lost already');
  await shows(lossOf(page, 'ap'), 'The witness loses its majority. The sessions of ap, eu, and us stop');
  await heading(page, 'No answer from eu. Not ready for a further loss').waitFor();
  await agreesWithCommandLine(page, router);
  await sound(page, 'regions-loss');
  await heading(lost, 'The present state is unknown').waitFor();
  assert.equal(await lost.locator('main .good').count(), 0);
  await lost.close();

  await button(sessionsOf(page, 'eu'), 'Move').click();
  assert.ok(await choice(page, 'eu').isDisabled());
  await page.keyboard.press('Escape');
  await visit(page, '/sessions');
  await page.locator(`a[href*="${id}"]`).first().waitFor();
  await visit(page, '/regions');

  await world.start('eu');
  await heading(page, 'Ready for the loss of any one region').waitFor();
  await shows(sessionsOf(page, 'eu'), 'away from home');
  await button(sessionsOf(page, 'eu'), 'Move back').click();
  assert.ok(await choice(page, 'eu').isChecked());
  await sound(page, 'regions-move');
  await page.keyboard.press('Escape');
  // Left to itself, the router would choose the home.
  const third = heir === 'us' ? 'ap' : 'us';
  for (const to of [third, 'eu']) {
    await move(page, 'eu', 'Move back', to);
    await until(`${to} to own them`, async () => (await ownerAt(router, 'eu')) === to);
    await copy(sessionsOf(page, 'eu'), `${to}: owner`).waitFor();
    await heading(page, 'Ready for the loss of any one region').waitFor();
  }
  assert.equal((await call('GET', `/v1/sessions/${id}`)).id, id);

  // As the page has said, nobody takes over after a second loss.
  await Promise.all(['eu', 'ap'].map(world.kill));
  await shows(section(page, 'Witness'), 'cannot decide');
  await heading(page, 'No answer from ap and eu. The sessions of ap, eu, and us take no requests').waitFor();
  assert.equal(await section(page, 'Map').getByRole('button').count(), 0);
});

// Two clusters with the sessions of `eu`, without a witness, and a router. `tables` are further ones of the router.
async function startPair(directory, running, tables) {
  const [eu, us] = [{ name: 'eu' }, { name: 'us' }];
  for (const cluster of [eu, us]) [cluster.grpc, cluster.peer] = [await freePort(), await freePort()];
  for (const [cluster, other] of [
    [eu, us],
    [us, eu],
  ]) {
    const partner = `[partner]\nurls = ["http://127.0.0.1:${other.grpc}"]\nlocation = "${cluster.name}"\n`;
    const [own, settings] = [join(directory, cluster.name), `region = 1\nstandby = ${cluster === us}\n${partner}`];
    await mkdir(own);
    cluster.url = await startNode(own, settings, running, undefined, cluster);
    cluster.program = running.at(-1);
  }
  const [file, address] = [join(directory, 'router.toml'), `127.0.0.1:${await freePort()}`];
  const region = `[regions.eu]\nnumber = 1\nurls = ["${eu.url}", "${us.url}"]\n`;
  await writeFile(file, `region = "eu"\nlisten = "${address}"\n${region}${tables}`);
  running.push(orchestra(['router', '--config', file]));
  const router = `http://${address}`;
  await until('the router', () => ownerAt(router, 'eu').catch(() => false));
  return { eu, us, router };
}

scenario('without a witness, a region is missing until its takeover is forced', async (tools) => {
  const { directory, running, open, visit, sound } = tools;
  const alone = await startNode(directory, 'region = 2\n', running);
  const last = running.at(-1);
  const { eu, us, router } = await startPair(directory, running, `[regions.us]\nnumber = 2\nurls = ["${alone}"]\n`);

  const node = await open(alone, '/regions');
  await heading(node, 'This cluster owns its sessions, and has no standby').waitFor();
  await shows(lossOf(node, 'this cluster'), 'only a backup has them');
  await sound(node, 'regions-node');
  await node.close();
  const standby = await open(us.url, '/regions');
  await heading(standby, 'This cluster is a standby').waitFor();
  await copy(section(standby, 'Sessions'), /us: standby .*s behind/).waitFor();

  const page = await open(router, '/regions');
  await shows(lossOf(page, 'eu'), 'stop until you force us to take over, as there is no witness');
  await shows(lossOf(page, 'us'), /of us have no standby.*of eu go on without a standby/);

  // An owner that comes back while the dialog is open keeps its sessions.
  eu.program.signal('SIGSTOP');
  await button(page, 'Force a takeover').click();
  eu.program.signal('SIGCONT');
  await until('the owner', () => ownerAt(router, 'eu'));
  const dialog = page.getByRole('dialog');
  await dialog.getByRole('checkbox').check();
  await button(dialog, 'Force a takeover').click();
  await dialog.getByText('Nothing was forced: eu owns these sessions by now.').waitFor();
  await page.keyboard.press('Escape');

  await eu.program.kill();
  await heading(page, 'No answer from eu. The sessions of eu take no requests').waitFor();
  await shows(section(page, 'Moves'), 'No owner has answered for eu');
  await copy(sessionsOf(page, 'eu'), 'us: cut off').waitFor();
  await agreesWithCommandLine(page, router);
  assert.equal(await button(page, 'Move').count(), 0);
  await copy(section(standby, 'Sessions'), 'Other clusters: no answer').waitFor();
  await sound(standby, 'regions-standby');
  await standby.close();

  for (const path of ['/', '/sessions', '/sla']) {
    await visit(page, path);
    await page
      .getByText(/not responding.*\beu\b|\beu\b.*not responding/)
      .first()
      .waitFor();
  }
  await section(page, 'Objectives by region').getByRole('columnheader', { name: 'us', exact: true }).waitFor();
  await sound(page, 'regions-objectives');

  // The dashboard opens although only a standby is left.
  await last.kill();
  await visit(page, '/regions');
  await heading(page, /The sessions of eu and us take no requests/).waitFor();
  await page.reload();
  await button(page, 'Force a takeover').click();
  assert.ok(await choice(page, 'us').isChecked());
  await button(dialog, 'Force a takeover').click();
  assert.equal(await dialog.locator('input:invalid').count(), 1, 'the loss has to be accepted');
  await sound(page, 'regions-force');
  await dialog.getByRole('checkbox').check();
  await submit(page, 'Force a takeover');
  await copy(sessionsOf(page, 'eu'), 'us: owner').waitFor();
  await shows(section(page, 'Moves'), 'Forced by an operator');
});

scenario('of ten regions, those that have never answered are not shown as up', async (tools) => {
  const { directory, running, open, sound } = tools;
  const mute = createServer((socket) => socket.destroy()).listen(0, '127.0.0.1');
  running.push({ kill: () => mute.close() });
  await once(mute, 'listening');
  const names = Array.from({ length: 9 }, (_, index) => `ap-southeast-${index + 1}`);
  const url = (name) => `http://127.0.0.1:${mute.address().port}/${name}/`;
  const tables = names.map((name, index) => `[regions.${name}]\nnumber = ${index + 1}\nurls = ["${url(name)}"]\n`);
  const router = await startRouter(directory, await startNode(directory, '', running), tables.join(''), running);
  const page = await open(router, '/regions');
  await shows(place(page, 'eu'), /up.*owns eu$/);
  for (const name of names) await shows(place(page, name), /no answer$/);
  await heading(page, 'No answer from 9 regions. The sessions of 9 regions take no requests').waitFor();
  await sound(page, 'regions-ten');
});
