// A world of three regions with one machine each, whose machines a test kills and starts again.

import { execFile } from 'node:child_process';
import { writeFile } from 'node:fs/promises';
import { createServer } from 'node:net';
import { join } from 'node:path';
import { promisify } from 'node:util';
import { freePort, orchestra, TIMEOUT_MS, until } from './tools.js';

const HOSTS = { eu: '127.0.1.1', us: '127.0.1.2', ap: '127.0.1.3' };
// From `world.port`: the router, and the three ports of the witness and of each region's sessions.
const OFFSETS = [0, ...[50, 100, 200, 300].flatMap((first) => [first, first + 1, first + 2])];

const run = (...args) => promisify(execFile)(process.env.BINARY, args);

function isFree(host, port) {
  return new Promise((resolve) => {
    const server = createServer().on('error', () => resolve(false));
    server.listen(port, host, () => server.close(() => resolve(true)));
  });
}

async function freeRange() {
  const port = await freePort();
  const ports = Object.values(HOSTS).flatMap((host) => OFFSETS.map((offset) => isFree(host, port + offset)));
  return (await Promise.all(ports)).every(Boolean) && port;
}

// The exit code of `orchestra regions status` at a router, and the problems that it names.
export async function statusAt(router) {
  const { code = 0, stdout } = await run('regions', 'status', '--url', router).catch((failure) => failure);
  return { code, problems: [...stdout.matchAll(/^problem: (.*)$/gm)].map(([, text]) => text) };
}

// Returns when all standbys follow. The processes are those that `up` would run, so that a kill has ended them all
// when it returns.
export async function startWorld(directory, running) {
  const [file, port] = [join(directory, 'world.toml'), await until('free ports', freeRange)];
  const regions = Object.entries(HOSTS).map(
    ([name, host], index) => `[regions.${name}]\nnumber = ${index + 1}\nhosts = ["${host}"]\n`,
  );
  await writeFile(file, `[world]\nname = "test"\nport = ${port}\n[node]\nshards = 1\n${regions.join('')}`);
  const processes = {};
  const start = async (name) => {
    const { stdout } = await run('up', file, '--host', HOSTS[name], '--data-dir', join(directory, name), '--print');
    const commands = stdout.split('\n').filter((line) => line.startsWith('orchestra '));
    processes[name] = commands.map((command) => orchestra(command.split(' ').slice(1)));
    running.push(...processes[name]);
  };
  const kill = (name) => Promise.all(processes[name].map((program) => program.kill()));
  const router = (name) => `http://${HOSTS[name]}:${port}`;
  await Promise.all(Object.keys(HOSTS).map(start));
  await run('regions', 'init', file);
  await until('a sound world', async () => (await statusAt(router('us'))).code === 0, 2 * TIMEOUT_MS);
  return { start, kill, router, nodeOfEu: `http://${HOSTS.eu}:${port + 100}` };
}
