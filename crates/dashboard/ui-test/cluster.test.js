// The cluster's page and the frame while nodes die, at a node and at a router.

import assert from 'node:assert/strict';
import { scenario } from './scenario.js';
import { button, caller, freePort, link, section, serveNamed, startMember, until } from './tools.js';

const ADMIN = 'token-of-the-administrator';
const TOKENS = `
[[tokens]]
tenant = "operations"
token_env = "CLUSTER_ADMIN"
roles = ["cluster-admin"]
`;
process.env.CLUSTER_ADMIN = ADMIN;

const admin = (base) => caller(base, { authorization: `Bearer ${ADMIN}` });
const banner = (page, text) => page.locator('.banners').getByRole('alert').filter({ hasText: text });
const row = (page, title, text) => section(page, title).getByRole('row').filter({ hasText: text });
const member = (place, name, settings) => startMember(place, name, settings + TOKENS);

// The answer of a real cluster, made as large as one that no test could start, and caught in the middle of a move.
function enlarge(cluster) {
  const nodes = Array.from({ length: 30 }, (_, id) => ({
    ...cluster.nodes[0],
    ...{ id: id + 100, name: `node-${id + 1}`, zone: `zone-${id % 3}`, this: id === 0 },
    ...{ leaving: id === 4, silent_seconds: id === 29 ? 700 : null },
  }));
  const shard = (number) => {
    const voters = [0, 1, 2].map((next) => nodes[(number + next) % nodes.length].id);
    const learners = number === 0 ? nodes.slice(3).map(({ id }) => id) : [];
    return [number, { ...cluster.shards[0], voters, learners, leader: Math.min(...voters) }];
  };
  const move = (number, from, to) => ({
    shard: number,
    from,
    to,
    bytes: 4 << 20,
    sent_bytes: 1 << 20,
    remaining_seconds: 9,
  });
  const moves = [move(4, [104], [110]), move(29, [129], [114]), move(7, [107], [119])];
  const shards = Object.fromEntries(Array.from({ length: 120 }, (_, number) => shard(number)));
  return { ...cluster, node: 100, nodes, shards, placement: { ...cluster.placement, settled: false, moves } };
}

async function checkLargeCluster(page, cluster, sound) {
  await page.route('**/v1/cluster', (route) => route.fulfill({ json: enlarge(cluster) }));
  await page.route('**/v1/cluster/replicas', () => {});
  await page.reload();
  for (const why of ['node-5 is leaving', 'node-30 does not respond', 'To even out the nodes'])
    await row(page, 'Moves', why).getByText('1.0 MiB of 4.0 MiB').waitFor();
  await row(page, 'The next loss', /^node-28/)
    .getByText('No quorum in shards 27, 57, 87, 117.')
    .waitFor();
  await row(page, 'The next loss', 'Any other node').getByText('no shard would stop').waitFor();
  const shards = row(page, 'Shards', /^Shard \d/);
  assert.deepEqual([await shards.count(), await shards.nth(11).getByText('no spare').count()], [20, 1]);
  await sound(page, 'replicas-many');
  await link(page, 'Show all 120 shards').click();
  await shards.nth(119).waitFor();
  await link(section(page, 'Placement'), 'node-9').click();
  await shards.nth(13).waitFor({ state: 'detached' });
  await page.close();
}

scenario('a cluster of three loses a node, and then its quorum', async (place) => {
  const { open, visit, sound } = place;
  const first = await member(place, 'anna', 'zone = "a"\nshards = 2\nfound = true');
  const joining = (name, zone) => member(place, name, `zone = "${zone}"\njoin = ["${first.peer}"]`);
  const [second, third] = [await joining('bert', 'a'), await joining('cleo', 'b')];
  const cluster = await until('three voters of each shard', async () => {
    const read = await admin(first.base)('GET', '/v1/cluster');
    return read.placement.settled && Object.values(read.shards).every(({ voters }) => voters.length === 3) && read;
  });
  const { secret } = await admin(first.base)('POST', '/v1/tokens', { name: 'screen', roles: ['viewer'] });
  await checkLargeCluster(await open(first.base, '/cluster?view=replicas', { token: ADMIN }), cluster, sound);

  const page = await open(first.base, '/cluster?view=replicas', { token: ADMIN });
  await row(page, 'The next loss', 'Any one node').getByText('no shard would stop').waitFor();
  await row(page, 'The next loss', 'Zone a').getByText('2 shards would stop').waitFor();
  await section(page, 'Moves').getByText('No replica has to move.').waitFor();

  await second.kill();
  await page.getByText('Nodes not responding: bert').waitFor();
  await row(page, 'Shards', 'no spare').nth(1).waitFor();
  await row(page, 'The next loss', 'Any one node').getByText('2 shards would stop').waitFor();
  await sound(page, 'replicas-one-down');

  // The node that is left is to have a dead leader to remember.
  const { node, shards } = await admin(first.base)('GET', '/v1/cluster');
  const [leader, survivor] = shards[0].leader === node ? [first, third] : [third, first];
  const dead = [leader.name, second.name].sort();
  await page.close();
  const left = await open(survivor.base, '/cluster?view=replicas', { token: ADMIN });
  const viewer = await open(survivor.base, '/', { token: secret });
  const overview = await open(survivor.base, '/', { token: ADMIN });
  await section(overview, 'Health').getByText('Nodes not responding: bert').waitFor();
  await section(viewer, 'Health').getByText('Nodes not responding: 1 node').waitFor();
  leader.signal('SIGSTOP');
  for (const shown of [left, viewer, overview]) await banner(shown, 'No quorum').waitFor();
  await row(left, 'Shards', 'no quorum').nth(1).waitFor();
  assert.equal(await left.locator('.shard-map .leader, .holders .kind').count(), 0);
  await section(overview, 'Health')
    .getByText(`Nodes not responding: ${dead.join(', ')}`)
    .waitFor();
  await section(overview, 'Health').getByRole('listitem').first().getByText('No shard has a quorum').waitFor();
  await visit(left, '/cluster');
  for (const name of dead) await row(left, 'Nodes', name).getByText(/^down/).waitFor();
  await sound(left, 'nodes-no-quorum');
  await viewer.reload();
  await section(viewer, 'Health').getByRole('heading', { name: 'No quorum' }).waitFor();
  await sound(overview, 'overview-no-quorum');

  leader.signal('SIGCONT');
  for (const shown of [left, viewer]) await shown.locator('.banner').waitFor({ state: 'detached' });
});

scenario('a router outlasts its own region, and checks tokens without it', async (place) => {
  const { open, visit, sound } = place;
  const eu = await member(place, 'eu-1', 'region = 1\nshards = 1\nfound = true');
  const us = await member(place, 'us-1', 'region = 2\nshards = 1\nfound = true');
  const region = (name, number, { base }) => `[regions.${name}]\nnumber = ${number}\nurls = ["${base}"]\n`;
  const http = `127.0.0.1:${await freePort()}`;
  const config = `region = "eu"\nlisten = "${http}"\n${region('eu', 1, eu)}${region('us', 2, us)}`;
  const { base } = await serveNamed(place, 'router', config, http, 'router');
  const acting = async () => (await admin(base)('GET', '/v1/regions')).regions.filter((region) => region.acting).length;
  await until('both regions', async () => (await acting()) === 2);
  await eu.kill();
  await until('the outage', async () => (await acting()) === 1);

  const page = await open(base);
  const enter = async (token) => {
    await page.getByLabel('Token').fill(token);
    await button(page, 'Sign in').click();
  };
  await enter('a-wrong-token');
  await page.getByText('The token has expired or was not accepted.').waitFor();
  assert.equal(await page.getByRole('navigation').count(), 0);
  await enter(ADMIN);
  await section(page, 'Health').getByText('Regions not responding, and left out of this page: eu').waitFor();
  await section(page, 'Health').getByText('no standby follows region us').waitFor();
  await sound(page, 'overview-region-down');
  await visit(page, '/cluster');
  await page.getByText('The region eu is not responding.').waitFor();
  await link(page, 'us').click();
  await row(page, 'Nodes', 'us-1').getByText('up', { exact: true }).waitFor();
  await sound(page, 'cluster-at-router');
  await us.kill();
  await banner(page, 'No connection to any region since').waitFor();
});
