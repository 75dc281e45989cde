// The page of docs/examples/support-chat, through reloads, a killed node and a deploy.
// `make suite NAME=ui` sets BINARY, and PYTHON and PYTHONPATH for the adapters and their vendor.

import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { cp, mkdtemp, readdir, readFile, rm, writeFile } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { button, caller, chrome, flaws, freePort, launch, startNode, TIMEOUT_MS, until } from './tools.js';

const EXAMPLE = join(import.meta.dirname, '../../../docs/examples/support-chat');
const VENDOR = join(import.meta.dirname, '../../sdk/python/adapter-tests/vendor.py');
// The framework imports much in its first call, which blocks a worker for long on a busy machine.
const CONFIG = 'worker_lease_ms = 120000\n';
const [WAITS, SPENT] = [/has to approve/, /used up/];

const directory = await mkdtemp(join(tmpdir(), 'orchestra-chat-'));
const [http, grpc, peer, vendorPort] = await Promise.all(Array.from({ length: 4 }, freePort));
const [base, vendor] = [`http://127.0.0.1:${http}`, `http://127.0.0.1:${vendorPort}/v1`];
const call = caller(base);
const [nodes, programs, problems] = [[], [], []];
const env = {
  PYTHONPATH: process.env.PYTHONPATH,
  ORCHESTRA_URL: base,
  DESK_GRPC_URL: `http://127.0.0.1:${grpc}`,
  DESK_MODEL: 'openai-chat:gpt-4o',
  OPENAI_BASE_URL: vendor,
  OPENAI_API_KEY: 'dummy',
};
const browser = await chrome();

const startOurNode = () => startNode(directory, CONFIG, nodes, http, { grpc, peer });
const python = (...args) => programs.push(launch(process.env.PYTHON, ['-B', ...args], { cwd: directory, env }));
const release = (what) => caller(vendor)('POST', '/release', { what });
const versionOf = async (name) => (await call('GET', '/v1/versions')).versions.find(({ version }) => version === name);
const refunds = async () => (await readdir(directory)).filter((name) => name.startsWith('refund-')).sort();

// A message is the vendor's script. It says a text, or calls a tool and answers with the result.
const saying = (text) => JSON.stringify([text]);
const calling = (tool, given) => JSON.stringify([[[tool, given]]]);

async function deploy(version, edit = (code) => code) {
  const file = join(directory, version, 'desk.py');
  await cp(EXAMPLE, join(directory, version), { recursive: true });
  await writeFile(file, edit(await readFile(file, 'utf8')));
  python(file, version);
  await until(`version ${version} to be the newest`, async () => (await versionOf(version))?.is_newest);
}

async function open(customer, ...options) {
  const port = await freePort();
  const url = `http://127.0.0.1:${port}`;
  python(join(EXAMPLE, 'web.py'), customer, '--port', `${port}`, ...options);
  await until(url, () => fetch(url).catch(() => false));
  const page = await browser.newPage({ viewport: { width: 390, height: 700 } });
  page.setDefaultTimeout(TIMEOUT_MS);
  page.on('pageerror', (error) => problems.push(error.message));
  await page.goto(url);
  return page;
}

async function say(page, message) {
  await page.getByLabel('Your message').fill(message);
  await button(page, 'Send').click();
  return message;
}

const turns = (page) =>
  page.getByRole('article').evaluateAll((all) =>
    all.map((turn) => {
      const [question, answer, note] = ['.question', '.answer', '.note'].map(
        (of) => turn.querySelector(of).textContent,
      );
      return { question, answer, note };
    }),
  );

// Waits until the turn of a message fits, by default until it has completed, and returns its answer.
async function answerTo(page, message, { answer = /^/, note = /^$/ } = {}) {
  const fits = (turn) => turn.question === message && answer.test(turn.answer) && note.test(turn.note);
  return (await until(`${answer} and ${note} for ${message}`, async () => (await turns(page)).find(fits))).answer;
}

async function retrieval(page) {
  const message = await say(page, calling('search_help', { question: 'Norway' }));
  assert.match(await answerTo(page, message), /four days to Norway/);
}

async function markupAndALostResponse(page) {
  const lose = (route) => route.fetch().then(() => route.abort());
  await page.route('**/messages', lose, { times: 1 });
  const markup = '<img src=x> <b>bold</b>';
  assert.equal(await answerTo(page, await say(page, saying(markup))), markup);
  assert.equal(await page.locator('article img, article b').count(), 0);
}

async function aReloadAndAKilledNode(page) {
  // The vendor stops before each `hold` until it is released.
  const text = 'one two three hold-1 four five six hold-2 seven';
  const message = await say(page, saying(text));
  const hasBegun = async (answer) => {
    const shown = await answerTo(page, message, { answer, note: /moment/ });
    assert.equal(shown, text.slice(0, shown.length));
  };
  await hasBegun(/two/);
  await page.reload();
  await hasBegun(/two/);
  await release('hold-1');
  await hasBegun(/five/);

  await nodes.at(-1).kill();
  await page.getByText('Reconnecting').waitFor();
  const meanwhile = await say(page, saying('Still here.'));
  await startOurNode();
  await page.getByText('Reconnecting').waitFor({ state: 'hidden' });
  await release('hold-2');
  assert.equal(await answerTo(page, message), text);
  assert.equal(await answerTo(page, meanwhile), 'Still here.');
}

async function aWithdrawnRefund(page) {
  const request = await say(page, calling('refund', { order: '1001', reason: 'late' }));
  await answerTo(page, request, { note: WAITS });
  const withdrawal = await say(page, calling('withdraw_approval', { number: 1 }));
  assert.equal(await answerTo(page, withdrawal), 'The request is withdrawn.');
  assert.match(await answerTo(page, request), /has withdrawn/);
  assert.deepEqual([(await call('GET', '/v1/inbox')).approvals, await refunds()], [[], []]);
}

async function refundsAroundADeploy(page) {
  const before = await say(page, calling('refund', { order: '1002', reason: 'cracked' }));
  await answerTo(page, before, { note: WAITS });
  // Under another name, the agent would not find the saved calls of the waiting turn.
  await deploy('2', (code) => code.replace('name="desk"', 'name="clerk"').replace('is refunded', 'is paid back'));
  await page.reload();
  await answerTo(page, before, { note: WAITS });
  const after = await say(page, calling('refund', { order: '1001', reason: 'dented' }));
  await answerTo(page, after, { note: WAITS });
  assert.deepEqual([(await versionOf('1')).sessions, await refunds(), await flaws(page)], [1, [], []]);

  for (const { session, digest } of (await call('GET', '/v1/inbox')).approvals) {
    await call('POST', `/v1/sessions/${session}/approve`, { digest });
  }
  assert.equal(await answerTo(page, before), 'Order 1002 is refunded: 120 euros.');
  assert.equal(await answerTo(page, after), 'Order 1001 is paid back: 45 euros.');
  assert.deepEqual([(await versionOf('1')).sessions, await refunds()], [0, ['refund-1001.txt', 'refund-1002.txt']]);
}

async function aBudgetForEachCustomer(ann) {
  // Less than one call of the vendor.
  const bob = await open('bob', '--tokens', '1000');
  assert.equal(await answerTo(bob, await say(bob, saying('First.'))), 'First.');
  assert.equal(await answerTo(bob, await say(bob, saying('Second.')), { note: SPENT }), '');
  await bob.reload();
  assert.equal(await answerTo(bob, saying('First.')), 'First.');
  assert.equal(await answerTo(ann, await say(ann, saying('Last.'))), 'Last.');
  const { keys } = await call('GET', '/v1/budget-keys');
  assert.deepEqual(Object.fromEntries(keys.map(({ key, exceeded }) => [key, exceeded])), { ann: false, bob: true });
}

async function eachMessageOnceAndInOrder(page) {
  const shown = await turns(page);
  await page.reload();
  await answerTo(page, saying('Last.'));
  assert.deepEqual(await turns(page), shown);
  assert.deepEqual([shown.length, (await call('GET', '/v1/conversations/ann')).exchanges], [9, 9]);
}

let page;
try {
  python(VENDOR, `${vendorPort}`);
  await startOurNode();
  execFileSync(process.env.BINARY, ['memory', 'import-documents', 'help', 'help', '--url', base], { cwd: EXAMPLE });
  [page] = await Promise.all([open('ann'), deploy('1')]);
  await retrieval(page);
  await markupAndALostResponse(page);
  await aReloadAndAKilledNode(page);
  await aWithdrawnRefund(page);
  await refundsAroundADeploy(page);
  await aBudgetForEachCustomer(page);
  await eachMessageOnceAndInOrder(page);
  assert.deepEqual(problems, []);
  console.log('chat: passed');
} catch (error) {
  for (const started of [...nodes, ...programs]) console.error(started.lastLines());
  console.error(problems, page && (await turns(page)));
  throw error;
} finally {
  await browser.close();
  for (const started of [...programs, ...nodes]) await started.kill();
  await rm(directory, { recursive: true });
}
