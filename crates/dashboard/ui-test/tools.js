// Helpers of the dashboard tests.

import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { readFile, writeFile } from 'node:fs/promises';
import { createRequire } from 'node:module';
import { createServer } from 'node:net';
import { basename, join } from 'node:path';
import { chromium } from 'playwright-core';

export const TIMEOUT_MS = 30_000;

const axeSource = await readFile(createRequire(import.meta.url).resolve('axe-core/axe.min.js'), 'utf8');

export function freePort() {
  return new Promise((resolve) => {
    const server = createServer();
    server.listen(0, '127.0.0.1', () => { const { port } = server.address(); server.close(() => resolve(port)); });
  });
}

export async function until(what, look, timeout = TIMEOUT_MS) {
  const end = Date.now() + timeout;
  for (;;) {
    const found = await look();
    if (found) return found;
    if (Date.now() > end) throw new Error(`timed out waiting for ${what}`);
    await new Promise((resolve) => { setTimeout(resolve, 50); });
  }
}

export const orchestra = (args) => launch(process.env.BINARY, args);

// Starts a program, and collects its output.
export function launch(program, args, options = {}) {
  const child = spawn(program, args, { ...options, stdio: ['ignore', 'pipe', 'pipe'] });
  let log = '';
  for (const stream of [child.stdout, child.stderr]) stream.on('data', (data) => { log += data; });
  const ended = new Promise((resolve) => { child.on('exit', resolve); });
  return {
    lastLines: () => log.split('\n').slice(-20).join('\n'),
    says: (text) => log.includes(text),
    signal: (name) => child.kill(name),
    kill: async () => {
      child.kill('SIGKILL');
      await ended;
    },
  };
}

async function serve(file, config, command, running, port) {
  await writeFile(file, config);
  running.push(orchestra([...command, '--config', file]));
  const base = `http://127.0.0.1:${port}`;
  await until(`${base} to be ready`, () => fetch(`${base}/health/ready`).then(({ ok }) => ok, () => false));
  return base;
}

// Starts a cluster of one node with further `tables` of configuration, adds it to `running`, and returns its URL.
export async function startNode(directory, tables, running, port, { grpc = 0, peer = 0 } = {}) {
  const http = port ?? await freePort();
  const config = `[node]\nhttp = "127.0.0.1:${http}"\ngrpc = "127.0.0.1:${grpc}"\npeer = "127.0.0.1:${peer}"\nshards = 1\n${tables}`;
  return serve(join(directory, 'node.toml'), config, ['node', '--found', '--data-dir', join(directory, 'data')], running, http);
}

// The same for a router in front of the node at `node`.
export async function startRouter(directory, node, tables, running, port) {
  const http = port ?? await freePort();
  const config = `region = "eu"\nlisten = "127.0.0.1:${http}"\n[regions.eu]\nnumber = 0\nurls = ["${node}"]\n${tables}`;
  return serve(join(directory, 'router.toml'), config, ['router'], running, http);
}

// Starts one of several programs of a scenario, which listens at the address `http`. Returns it with its URL, `base`.
export async function serveNamed({ directory, running }, name, config, http, ...command) {
  const own = [];
  try {
    const base = await serve(join(directory, `${name}.toml`), config, command, own, http.split(':')[1]);
    return { ...own[0], base, name };
  } finally {
    running.push(...own);
  }
}

// The same for a node. `settings` continue its table `[node]`, and say whether it founds a cluster or joins one.
export async function startMember(place, name, settings) {
  const ports = await Promise.all([freePort(), freePort(), freePort()]);
  const [http, grpc, peer] = ports.map((port) => `127.0.0.1:${port}`);
  const addresses = `http = "${http}"\ngrpc = "${grpc}"\npeer = "${peer}"`;
  const config = `[node]\nname = "${name}"\ndata_dir = "${join(place.directory, name)}"\n${addresses}\n${settings}`;
  return { ...(await serveNamed(place, name, config, http, 'node')), peer };
}

// Calls the API of the node at `base`. A body that is a string is the source of a workflow.
export function caller(base, always = {}) {
  return async (method, path, body, headers = {}) => {
    const isText = typeof body === 'string';
    const type = body === undefined ? {} : { 'content-type': isText ? 'application/yaml' : 'application/json' };
    const text = isText ? body : JSON.stringify(body);
    const answer = await fetch(base + path, { method, headers: { ...type, ...always, ...headers }, body: text });
    assert.ok(answer.ok, `${method} ${path}: ${answer.status} ${await answer.clone().text()}`);
    return answer.json();
  };
}

export function chrome() {
  return chromium.launch({ executablePath: process.env.CHROMIUM ?? '/usr/bin/chromium', args: ['--no-sandbox'] });
}

export const isLoaded = () => document.querySelector('h1') && !document.querySelector('.loading, .chart:empty');

// A page that adds to `problems` what it throws, and its requests to others than `base`. BUNDLE names a directory that
// `ui/build.js` has written, which then is served in the place of the program's own.
export async function newPage(browser, base, problems, { token, width = 1280, ...options } = {}) {
  const page = await browser.newPage({ viewport: { width, height: 800 }, ...options });
  page.setDefaultTimeout(TIMEOUT_MS);
  await serveBundle(page);
  if (token) await page.addInitScript((given) => sessionStorage.setItem('orchestra-token', given), token);
  page.on('pageerror', (error) => problems.push(`page: ${error.message}`));
  page.on('request', (request) => {
    const url = request.url().replace(/^blob:/, '');
    if (!url.startsWith(base) && !url.startsWith('data:')) problems.push(`a request to ${url}`);
  });
  return page;
}

export async function serveBundle(page) {
  const { BUNDLE: bundle } = process.env;
  const fileOf = (route) => join(bundle, basename(route.request().url()));
  if (bundle) await page.route(/\/ui\/(?!settings)\w+\.(js|css)$/, (route) => route.fulfill({ path: fileOf(route) }));
}

// Returns when the page has loaded all that it shows.
export async function visit(page, path) {
  await page.evaluate(async (hash) => {
    location.hash = hash;
    await new Promise((resolve) => requestAnimationFrame(() => setTimeout(resolve)));
  }, path);
  await page.waitForFunction(isLoaded);
}

// The flaws of a page. SCREENSHOTS names a directory for a picture of it.
export async function inspect(page, name) {
  const { width } = page.viewportSize();
  const { SCREENSHOTS: pictures } = process.env;
  if (pictures) await page.screenshot({ path: join(pictures, `${name}-${width}.png`), fullPage: true });
  return (await flaws(page)).map((flaw) => `${name} at ${width} pixels: ${flaw}`);
}

export const outcomes = (page) => page.getByRole('status', { name: 'Outcomes' });
export const section = (place, name) => place.getByRole('region', { name, exact: true });
export const button = (place, name) => place.getByRole('button', { name, exact: true });
export const link = (place, name) => place.getByRole('link', { name, exact: true });

export async function submit(page, name) {
  await button(page.getByRole('dialog'), name).click();
  await page.getByRole('dialog').waitFor({ state: 'detached' });
}

// The name and the content of the file that a click on `control` saves.
export async function download(page, control) {
  const [saved] = await Promise.all([page.waitForEvent('download'), control.click()]);
  return [saved.suggestedFilename(), await readFile(await saved.path())];
}

// What is wrong with the layout of a page: what is too wide for its place, and violations of axe-core in either scheme.
export async function flaws(page) {
  const found = await page.evaluate(() => {
    const places = [...document.querySelectorAll('html, .panel, .table, .stat')];
    const wide = places.filter((place) => place.scrollWidth > place.clientWidth + 1);
    return wide.map((place) => `too wide: ${place.outerHTML.slice(0, 120)}`);
  });
  if (await page.evaluate(() => !globalThis.axe)) await page.evaluate(axeSource);
  // The schemes differ only in their colours.
  const schemes = { dark: { runOnly: ['color-contrast', 'link-in-text-block'] }, light: {} };
  for (const [colorScheme, options] of Object.entries(schemes)) {
    await page.emulateMedia({ colorScheme });
    const check = async (given) => (await globalThis.axe.run({ ...given, resultTypes: ['violations'] })).violations;
    for (const { id, nodes } of await page.evaluate(check, options)) {
      found.push(`${id} (${colorScheme}): ${nodes.map(({ html }) => html).slice(0, 3).join(' | ')}`);
    }
  }
  return found;
}
