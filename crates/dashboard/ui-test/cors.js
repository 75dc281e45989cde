// A page of an allowed origin can call a node and a router, and no other page can.
// BINARY=path/to/orchestra CHROMIUM=path/to/chromium node cors.js

import assert from 'node:assert/strict';
import { mkdtemp, rm } from 'node:fs/promises';
import { createServer } from 'node:http';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { caller, chrome, freePort, startNode, startRouter } from './tools.js';

const TOKEN = 'token-of-the-cors-test';
const START = JSON.stringify({ workflow: { name: 'w', steps: [{ id: 'a', value: '1' }] } });
const SIGNED = { authorization: `Bearer ${TOKEN}` };
const WRITING = { ...SIGNED, 'content-type': 'application/json' };

process.env.CORS_TEST_TOKEN = TOKEN;
const directory = await mkdtemp(join(tmpdir(), 'orchestra-cors-'));
const port = await freePort();
const site = createServer((_, response) => response.end('A page.')).listen(port, '127.0.0.1');
// One server, and two origins.
const [allowed, foreign] = [`http://localhost:${port}`, `http://127.0.0.1:${port}`];
const cors = `[http.cors]\norigins = ["${allowed}"]\nmethods = ["GET", "POST"]\n`;
const running = [];
const browser = await chrome();

// What a script of the page gets to see of a response.
function call(page, url, init = {}) {
  return page.evaluate(async ([target, options]) => {
    const response = await fetch(target, options).catch(() => null);
    return response ? { status: response.status, code: response.headers.get('orchestra-code'), body: await response.json() } : 'blocked';
  }, [url, init]);
}

async function check(page, base) {
  const url = `${base}/v1/sessions`;
  const count = async () => (await caller(base)('GET', '/v1/sessions', undefined, SIGNED)).sessions.length;
  await page.goto(allowed);
  const started = await call(page, `${url}?wait_ms=20000`, { method: 'POST', headers: { ...WRITING, 'idempotency-key': base }, body: START });
  assert.equal(started.body?.status, 'completed', JSON.stringify(started));
  const refused = await call(page, url);
  assert.deepEqual([refused.status, refused.code], [401, 'unauthenticated'], 'a page can read errors and their headers');
  const before = await count();
  assert.equal(await call(page, `${url}/${started.body.id}`, { method: 'DELETE', headers: SIGNED }), 'blocked');
  assert.equal(await call(page, url, { headers: SIGNED, credentials: 'include' }), 'blocked');

  await page.goto(foreign);
  assert.equal(await call(page, url, { headers: SIGNED }), 'blocked');
  assert.equal(await call(page, url, { method: 'POST', headers: WRITING, body: START }), 'blocked');
  assert.equal(await count(), before);

  // The server does not rely on the browser's preflight.
  for (const [origin, method] of [[foreign, 'GET'], [allowed, 'DELETE']]) {
    const answer = await fetch(`${url}/${started.body.id}`, { method, headers: { ...SIGNED, origin } });
    assert.equal(answer.status, 403, `${method} from ${origin}`);
    assert.match(answer.headers.get('vary'), /origin/);
    assert.equal(answer.headers.get('x-content-type-options'), 'nosniff');
    assert.equal(answer.headers.get('referrer-policy'), 'no-referrer');
  }
}

try {
  const node = await startNode(directory, `${cors}[[tokens]]\ntenant = "shop"\ntoken_env = "CORS_TEST_TOKEN"\n`, running);
  const router = await startRouter(directory, node, cors, running);
  const page = await browser.newPage();
  for (const base of [node, router]) await check(page, base);
  console.log('cors: passed');
} catch (error) {
  for (const started of running) console.error(started.lastLines());
  throw error;
} finally {
  await browser.close();
  site.close();
  for (const started of running) await started.kill();
  await rm(directory, { recursive: true });
}
