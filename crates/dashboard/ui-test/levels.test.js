// Objectives, cost and the monthly report: the sessions behind their figures, and what they say of what is missing.

import assert from 'node:assert/strict';
import { once } from 'node:events';
import { writeFile } from 'node:fs/promises';
import { createServer } from 'node:http';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { scenario } from './scenario.js';
import { button, caller, download, freePort, link, section, serveNamed, startMember, until } from './tools.js';

const TARGET_MS = 1500;
const TOKENS = {
  ADMIN: 'token-of-the-administrator',
  OTHER: 'token-of-the-other-tenant',
  FIGURES: 'token-for-figures-alone',
};
const OBJECTIVES = `objectives = [
  {name = "answers", indicator = "agent_response", workflow = "ask", statistic = "p95", target = "${TARGET_MS}ms"},
  {name = "theirs", indicator = "session_completion", tenant = "other", statistic = "ratio", target = 0.99},
  {name = "starts", indicator = "session_start", workflow = "divide", statistic = "ratio", target = 0.5},
  {name = "local", indicator = "uptime", region = 2, statistic = "ratio", target = 0.01},
]`;
const WORKFLOWS = [
  'name: divide\nsteps: [{id: divide, value: "1 / input"}]',
  'name: ask\nsteps: [{id: ask, agent: {role: helper, prompt: "{{ input }}"}}]',
  'name: guess\nsteps: [{id: ask, agent: {role: guesser, prompt: "{{ input }}"}}]',
];
const settings = (vendor, objectives) => `
[providers.hosted]
wire = "openai"
base_url = "${vendor}"
[roles]
default = ["hosted/large"]
guesser = ["hosted/unlisted"]
[prices."hosted/large"]
input_usd = 1000
output_usd = 1000
[sla]
objectives = "${objectives}"
labels = ["team"]
maintenance = [{reason = "new disks", from = 2001-02-03T12:00:00Z, until = 2001-02-03T13:00:00Z}]
[access_roles.figures]
rights = ["status.read", "sla.read"]
[[tokens]]
tenant = "shop"
token_env = "LEVELS_ADMIN"
roles = ["cluster-admin"]
[[tokens]]
tenant = "other"
token_env = "LEVELS_OTHER"
[[tokens]]
tenant = "shop"
token_env = "LEVELS_FIGURES"
roles = ["figures"]
`;
for (const [name, token] of Object.entries(TOKENS)) process.env[`LEVELS_${name}`] = token;

const row = (page, title, text) => section(page, title).getByRole('row').filter({ hasText: text });
const cell = (place, title) => place.locator(`[data-title="${title}"]`).innerText();
const toSessions = (place) => place.locator('a[href^="#/sessions"]');

// Each call costs 50 cents where it has a price, and a prompt with "slow" misses the target.
async function startVendor(running) {
  const server = createServer(async (request, response) => {
    if (Buffer.concat(await request.toArray()).includes('slow')) await sleep(TARGET_MS + 100);
    const choices = [{ index: 0, delta: { content: 'done' }, finish_reason: 'stop' }];
    const chunk = JSON.stringify({ choices, usage: { prompt_tokens: 400, completion_tokens: 100 } });
    response.writeHead(200, { 'content-type': 'text/event-stream' }).end(`data: ${chunk}\n\ndata: [DONE]\n\n`);
  });
  await once(server.listen(0, '127.0.0.1'), 'listening');
  running.push({ kill: () => server.close() });
  return `http://127.0.0.1:${server.address().port}/v1/`;
}

async function startRegions(place, numbers) {
  const objectives = join(place.directory, 'objectives.toml');
  await writeFile(objectives, OBJECTIVES);
  const tables = settings(await startVendor(place.running), objectives);
  const start = (region) =>
    startMember(place, `node-${region}`, `region = ${region}\nshards = 1\nfound = true\n${tables}`);
  return Promise.all(numbers.map(start));
}

// Applies the workflows for the tenant of a token, and returns a function that runs one to its end.
async function tenantAt({ base }, token) {
  const call = caller(base, { authorization: `Bearer ${token}` });
  for (const source of WORKFLOWS) await call('POST', '/v1/workflows', source);
  return async (workflow, input, team) =>
    (await call('POST', '/v1/sessions?wait_ms=30000', { workflow, input, labels: team && { team } })).id;
}

// Follows a link to sessions, compares their ids, and goes back.
async function assertLists(page, follow, ids) {
  await follow();
  await page.getByRole('heading', { name: 'Sessions', level: 1 }).waitFor();
  await page.locator('.session .id').first().waitFor();
  assert.deepEqual((await page.locator('.session .id').allInnerTexts()).sort(), ids.toSorted());
  await page.goBack();
}

async function checkLinks(page, visit, ids) {
  const behind = section(page, 'Sessions');
  await visit(page, '/sla/answers');
  const slow = behind.getByRole('link', { name: /^Sessions of ask that took 1.5 s or more, active since/ });
  await assertLists(page, () => slow.click(), [ids.slow]);
  await section(page, 'Percentiles').locator('canvas').waitFor();
  await section(page, 'Percentiles').getByRole('slider').focus();
  // The day may have ended since.
  await until('the slot of the slow answer', async () => {
    if (
      await section(page, 'Percentiles')
        .getByText(/^Opens: Sessions of ask that took/)
        .count()
    )
      return true;
    await page.keyboard.press('ArrowLeft');
  });
  await assertLists(page, () => page.keyboard.press('Enter'), [ids.slow]);

  await visit(page, '/sla/session%20success?window=1h');
  await behind.getByText('Other tenants have 2 measurements here.').waitFor();
  const failed = behind.getByRole('link', { name: /^Failed sessions active since .*, in the tenant shop$/ });
  await assertLists(page, () => failed.click(), [ids.failed]);
  await assertLists(page, () => link(row(page, 'By workflow', 'divide'), 'failed').click(), [ids.failed]);
  await row(page, 'By workflow', 'guess').waitFor();
  assert.equal(await toSessions(row(page, 'By workflow', 'guess')).count(), 0, 'only the other tenant has run it');

  await visit(page, '/sla/starts?window=1h');
  await assertLists(page, () => behind.getByRole('link').click(), [ids.failed, ids.divided]);
  for (const name of ['theirs', 'uptime', 'global%20latency', 'data%20persistence']) {
    await visit(page, `/sla/${name}?window=1h`);
    await page.locator('.stat').first().waitFor();
    assert.equal(await toSessions(page.locator('main')).count(), 0, name);
  }
  await visit(page, '/sla/cache%20hits');
  await page.getByText('Nothing was measured in the last 30 days.').waitFor();
  assert.equal(await page.locator('.stat').count(), 0);
}

async function checkCost(page, { visit, sound }, ids) {
  await visit(page, '/cost');
  await page.locator('.stat', { hasText: /^Cost ≥ \$1.50/ }).waitFor();
  assert.equal(await cell(row(page, 'By workflow', 'guess'), 'Cost'), 'not known');
  await link(page, 'model').click();
  assert.equal(await cell(row(page, 'By model', 'large'), 'Cost'), '$1.50');
  await link(page, 'label team').click();
  assert.equal(await cell(row(page, 'By label team', 'sales'), 'Cost'), '$1.00');
  await sound(page, 'cost-by-label');
  await assertLists(page, () => toSessions(row(page, 'By label team', 'sales')).click(), ids.sales);
  const [name, csv] = await download(page, button(page, 'Download as CSV'));
  assert.match(`${name} ${csv}`, /^cost-24h\.csv .*sales/s);
  await link(page, 'workflow').click();
  await link(section(page, 'By workflow'), 'ask').click();
  await row(page, 'By model', 'large').waitFor();
  assert.equal(await row(page, 'By model', 'unlisted').count(), 0);
}

async function checkReport(page, { visit, sound }, node) {
  const call = caller(node.base, { authorization: `Bearer ${TOKENS.ADMIN}` });
  // An outage is a time without ticks, so this one has to last.
  node.signal('SIGSTOP');
  await sleep(3000);
  node.signal('SIGCONT');
  const outage = await until('the outage', async () =>
    (await call('GET', '/v1/sla')).outages.find(({ open }) => !open),
  );
  await visit(page, '/report');
  const from = section(page, 'Outages').locator(`[data-title="From"] time[datetime="${outage.from}"]`);
  const clock = new Date(outage.from).toLocaleTimeString('en', { timeZone: 'Asia/Tokyo', hourCycle: 'h23' });
  assert.ok((await from.innerText()).endsWith(clock), await from.innerText());
  await sound(page, 'report-of-all');
  await link(section(page, 'Statements'), 'shop').click();
  const divide = row(page, 'Statement of shop', 'divide');
  assert.deepEqual([await cell(divide, 'Started'), await cell(divide, 'Failed')], ['2', '1']);
  assert.equal(await cell(row(page, 'Statement of shop', 'hosted/large'), 'Cost'), '$1.50');
  await section(page, 'Statement of shop').getByText('provisional').waitFor();
  await sound(page, 'statement');
  await visit(page, '/sla');
  await page.getByText(/new disks: Feb 3, 2001, 21:00:00 to Feb 3, 2001, 22:00:00/).waitFor();
}

scenario('figures lead to their own sessions, and add up to a statement', async (place) => {
  const [node] = await startRegions(place, [1]);
  const [own, other] = [await tenantAt(node, TOKENS.ADMIN), await tenantAt(node, TOKENS.OTHER)];
  const [slow, quick] = await Promise.all([own('ask', 'slow', 'sales'), own('ask', 'quick', 'sales')]);
  const ids = { slow, sales: [slow, quick], failed: await own('divide', 0), divided: await own('divide', 1) };
  await Promise.all([own('ask', 'quick', 'legal'), other('divide', 0), other('guess', 'quick')]);
  const page = await place.open(node.base, '/sla/answers', { token: TOKENS.ADMIN, timezoneId: 'Asia/Tokyo' });
  await place.sound(page, 'objective');
  await checkLinks(page, place.visit, ids);
  await checkCost(page, place, ids);
  await checkReport(page, place, node);

  const narrow = await place.open(node.base, '/sla/answers', { token: TOKENS.FIGURES });
  await row(narrow, 'By workflow', 'ask').waitFor();
  assert.equal(await toSessions(narrow).count(), 0);

  const headers = { authorization: `Bearer ${TOKENS.ADMIN}` };
  assert.ok((await fetch(`${node.base}/v1/sessions/${ids.failed}`, { method: 'DELETE', headers })).ok);
  await place.visit(page, '/sla/session%20success');
  await section(page, 'Sessions').getByText('none is left').waitFor();

  await place.visit(page, '/sla');
  await row(page, 'Objectives', 'starts').getByText('met', { exact: true }).waitFor();
  await node.kill();
  await row(page, 'Objectives', 'starts').getByText('was met').waitFor();
  assert.equal(await page.getByText('No alert is active.').count(), 0);
});

scenario('a router names its regions, and has no verdict without one', async (place) => {
  const [eu, us] = await startRegions(place, [1, 2]);
  const http = `127.0.0.1:${await freePort()}`;
  const regions = `regions.eu = {number = 1, urls = ["${eu.base}"]}\nregions.us = {number = 2, urls = ["${us.base}"]}`;
  const { base } = await serveNamed(place, 'router', `region = "us"\nlisten = "${http}"\n${regions}`, http, 'router');
  const call = caller(base, { authorization: `Bearer ${TOKENS.ADMIN}` });
  await until('both regions', async () => (await call('GET', '/v1/regions')).regions.every(({ acting }) => acting));
  const [inEu, inUs] = [await tenantAt(eu, TOKENS.ADMIN), await tenantAt(us, TOKENS.ADMIN)];
  const [failed] = await Promise.all([inUs('divide', 0), inEu('divide', 0), inEu('ask', 'quick')]);

  const page = await place.open(base, '/sla/session%20success?by=region', { token: TOKENS.ADMIN });
  await link(section(page, 'By region'), 'us').click();
  const ofUs = section(page, 'Sessions').getByRole('link', { name: /^Failed sessions .* in the region us$/ });
  await assertLists(page, () => ofUs.click(), [failed]);
  await place.visit(page, '/sla');
  const local = row(page, 'Objectives', 'local');
  await local.getByText('in us').waitFor();
  await local.getByText('met', { exact: true }).waitFor();
  await row(page, 'Who is told', /^Webhook/)
    .filter({ hasText: 'eu, us' })
    .getByText('not set up')
    .waitFor();
  assert.doesNotMatch(await page.locator('main').textContent(), /region \d/);

  await eu.kill();
  await page.getByText('Regions not responding: eu. Their measurements are missing.').waitFor();
  assert.equal(await section(page, 'Objectives').getByText('met', { exact: true }).count(), 0);
  await row(page, 'Objectives by region', 'uptime').getByText('no answer').waitFor();
  await place.sound(page, 'levels-without-a-region');
  await place.visit(page, '/cost');
  await page.locator('.stat', { hasText: /^Cost not known/ }).waitFor();
  await place.visit(page, '/report?tenant=shop');
  await section(page, 'Statement of shop').getByRole('alert').waitFor();
  await section(page, 'Outages')
    .getByText(/^(Those that have answered|at least)/)
    .waitFor();
});
