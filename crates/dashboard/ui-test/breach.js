// Three nodes and a slow vendor. The dashboard of every node must show the breach that the event logs show, with equal
// counts, and percentiles within 0.4 %. It must also show that the replicas are equal, and fallbacks between vendors.
// BINARY=path/to/orchestra CHROMIUM=path/to/chromium node breach.js
//
// On the ports of `orchestra dev --nodes 3`.

import assert from 'node:assert/strict';
import { mkdtemp, rm, writeFile } from 'node:fs/promises';
import { createServer } from 'node:http';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { TIMEOUT_MS, caller, chrome, link, orchestra, section, serveBundle, until } from './tools.js';

const SESSIONS = 30;
const TARGET_MS = 60;
const WORKFLOW = `
name: measured
steps:
  - {id: write, agent: {role: executor, prompt: 'write {{ input }}'}}
  - {id: audit, agent: {role: auditor, prompt: 'audit {{ input }}'}}
`;
const FALLING_BACK = `
name: falling-back
steps:
  - {id: ask, agent: {role: consultant, prompt: 'ask'}}
`;
const OBJECTIVES = `
[[objectives]]
name = "audit"
indicator = "agent_response"
role = "auditor"
statistic = "p95"
target = "${TARGET_MS}ms"
`;
const ALERTS = `
[[alerts]]
name = "slow audits"
when = "agent_response{role=auditor}.p95 > ${TARGET_MS}ms over 5m for 1s"
severity = "warning"
`;

// A vendor with the streaming format of OpenAI. Its latency depends on the number of the call.
async function vendor(latencyMs, status = 200) {
  let calls = 0;
  const server = createServer((request, response) => {
    const latency = latencyMs(calls);
    calls += 1;
    request.resume().on('end', () => setTimeout(() => {
      response.writeHead(status, { 'content-type': 'text/event-stream' });
      for (const data of [{ choices: [{ index: 0, delta: { content: 'done' } }] },
        { choices: [{ index: 0, delta: {}, finish_reason: 'stop' }] },
        { choices: [], usage: { prompt_tokens: 1, completion_tokens: 1, total_tokens: 2 } }]) {
        response.write(`data: ${JSON.stringify(data)}\n\n`);
      }
      response.end('data: [DONE]\n\n');
    }, latency));
  });
  await new Promise((resolve) => { server.listen(0, '127.0.0.1', resolve); });
  return { url: `http://127.0.0.1:${server.address().port}/v1/`, close: () => server.close() };
}

// Milliseconds of a time with microseconds.
function time(text) {
  const [whole, fraction] = text.replace('Z', '').split('.');
  return Date.parse(`${whole}Z`) + Number(`0.${fraction ?? 0}`) * 1000;
}

const directory = await mkdtemp(join(tmpdir(), 'orchestra-ui-'));
const [quick, slow] = [await vendor((call) => call % 5), await vendor((call) => (call % 3 ? 80 + call : 20))];
const down = await vendor(() => 0, 503);
const provider = (name, { url }) => `[providers.${name}]\nwire = "openai"\nbase_url = "${url}"\n`;
const file = async (name, text) => {
  const path = join(directory, name);
  await writeFile(path, text);
  return path;
};
const config = await file('orchestra.toml', `
${provider('quick', quick)}${provider('slow', slow)}${provider('down', down)}
[roles]
default = ["quick/m"]
auditor = ["slow/m"]
consultant = ["down/m", "quick/m"]
[sla]
objectives = "${await file('objectives.toml', OBJECTIVES)}"
[alerts]
rules = "${await file('alerts.toml', ALERTS)}"
every_seconds = 1
`);
const cluster = orchestra(['dev', '--nodes', '3', '--config', config, '--data-dir', join(directory, 'data')]);

let browser;
try {
  await until('the cluster', () => cluster.says('orchestra dev is ready'));
  const { nodes } = await caller('http://127.0.0.1:7100')('GET', '/v1/cluster');
  const bases = nodes.map(({ http }) => `http://${http}`);
  assert.equal(bases.length, 3, JSON.stringify(nodes));
  const calls = bases.map(caller);
  await calls[0]('POST', '/v1/workflows', WORKFLOW);
  const sessions = [];
  for (let number = 0; number < SESSIONS; number += 1) {
    const body = { workflow: 'measured', input: number };
    sessions.push(await calls[number % 3]('POST', '/v1/sessions', body));
  }
  const audits = [];
  for (const { id } of sessions) {
    await until('a session to end', async () => (await calls[0]('GET', `/v1/sessions/${id}`)).status === 'completed');
    const { events } = await calls[1]('GET', `/v1/sessions/${id}/events`);
    const audit = events.find(({ type, data }) => type === 'step_completed' && data.report?.provider === 'slow');
    audits.push(time(audit.at) - time(audit.data.started_at));
  }
  audits.sort((a, b) => a - b);
  const percentile = (percent) => audits[Math.ceil(audits.length * percent / 100) - 1];
  assert.ok(percentile(95) > TARGET_MS, `the vendor is slow: ${percentile(95)} ms`);

  browser = await chrome();
  for (const base of bases) {
    const page = await browser.newPage({ viewport: { width: 1280, height: 800 } });
    await serveBundle(page);
    await page.goto(`${base}/#/sla`);
    await section(page, 'Alerts').getByRole('row', { name: 'slow audits' }).getByText('firing').waitFor({ timeout: TIMEOUT_MS });
    const audit = section(page, 'Objectives').getByRole('row').filter({ has: link(page, 'audit') });
    await audit.getByText('breached').waitFor();
    const cell = (title) => audit.locator(`[data-title="${title}"]`).innerText();
    assert.equal(await cell('Measured'), String(SESSIONS));
    for (const percent of [50, 95, 99]) {
      const [number, unit] = (await cell(`P${percent}`)).split(' ');
      const [said, expected] = [Number(number) * (unit === 's' ? 1000 : 1), percentile(percent)];
      // Half of the last digit shown, besides.
      assert.ok(Math.abs(said - expected) <= expected / 250 + 0.05, `P${percent}: ${said}, of the events ${expected}`);
    }
    await page.goto(`${base}/#/`);
    await section(page, 'Health').getByText(/^Alert slow audits: /).waitFor();
    await section(page, 'Health').locator('a[href^="#/sla/audit"]').first().waitFor();
    await page.close();
  }
  // Every shard, with the result of the last consistency check.
  const page = await browser.newPage({ viewport: { width: 1280, height: 800 } });
  await serveBundle(page);
  await page.goto(`${bases[1]}/#/cluster?view=replicas`);
  const replicas = page.getByRole('region', { name: 'Shards' }).getByRole('row');
  await until('all shards to be compared', async () => await replicas.getByText('equal').count() === 4);
  const placement = page.getByRole('region', { name: 'Placement' });
  await until('a leader and two more voters of each shard on the map', async () =>
    await placement.getByTitle(/: leader$/).count() === 4 && await placement.getByTitle(/: voter$/).count() === 8);
  const { shards } = await calls[2]('POST', '/v1/cluster/verify', {});
  assert.ok(shards.every(({ state, digests }) => state === 'equal' && Object.keys(digests).length === 3), JSON.stringify(shards));
  // The nodes also compare them every few seconds, and a comparison may be under way.
  await until('one digest for the replicas of each shard', async () => {
    const { shards: told } = await calls[0]('GET', '/v1/cluster/replicas');
    return told.every(({ compared, replicas: list }, place) =>
      compared.position >= shards[place].position && new Set(list.map(({ digest }) => digest)).size === 1);
  });
  await calls[0]('POST', '/v1/workflows', FALLING_BACK);
  const fell = await calls[0]('POST', '/v1/sessions', { workflow: 'falling-back', input: null });
  await page.goto(`${bases[2]}/#/sessions/${fell.id}`);
  await section(page, 'Conversation').getByText(/^Fell back from down\/m after .*: unavailable$/).waitFor();
  process.stdout.write(`dashboard of three nodes: breach of ${SESSIONS} sessions, replicas and fallback shown\n`);
} catch (error) {
  process.stderr.write(`${error.stack ?? error}\n--- output of the nodes:\n${cluster.lastLines()}\n`);
  process.exitCode = 1;
} finally {
  await browser?.close();
  await cluster.kill();
  quick.close();
  slow.close();
  down.close();
  await rm(directory, { recursive: true, force: true, maxRetries: 10, retryDelay: 100 });
}
