// What must hold on every page: without data, by keyboard, in people's words, and for a token with a narrow role.

import assert from 'node:assert/strict';
import { pagesOf } from './pages.js';
import { scenario } from './scenario.js';
import { openShop, TOKEN, trade } from './shop.js';
import { startNode } from './tools.js';

// What only programs should read. Users' own values are in `pre` and `code`, and may have anything.
const JARGON =
  /millionths|microusd|\d{4}-\d\d-\d\dT\d\d:|\bundefined\b|\bNaN\b|\[object |\b(node|region) \d+\b(?!\.\d)/i;
// Buttons that change nothing in the cluster.
const READING = /^(Search|Show|Download|Verify|Copy|Print|Sign out|Read on|Compare)/;

const pathsIn = (page) => page.locator('#pages a').evaluateAll((links) => links.map(({ hash }) => hash.slice(1)));

function proseOf(page) {
  return page.locator('main').evaluate((main) => {
    const copy = main.cloneNode(true);
    for (const value of copy.querySelectorAll('pre, code, textarea')) value.remove();
    const walker = document.createTreeWalker(copy, NodeFilter.SHOW_TEXT);
    const texts = [];
    while (walker.nextNode()) texts.push(walker.currentNode.data);
    return texts.join(' ');
  });
}

// Presses Tab until the focus leaves the content. Returns the controls that it did not reach or did not mark.
async function beyondKeyboard(page) {
  // A refresh may add controls above the focus, or remove some, so only those that are there throughout count.
  await page.evaluate(() => {
    const isControl = (element) =>
      element.matches('a[href], button, input, select, textarea, summary') ||
      getComputedStyle(element).cursor === 'pointer';
    globalThis.controls = [...document.querySelectorAll('main *')].filter(
      (element) => isControl(element) && element.checkVisibility() && !element.closest(':disabled'),
    );
    globalThis.reached = new Set();
    globalThis.note ??= ({ target }) => getComputedStyle(target).outlineStyle === 'none' || reached.add(target);
    addEventListener('focusin', globalThis.note);
    document.querySelector('main').focus();
  });
  const isInside = () => page.evaluate(() => document.querySelector('main').contains(document.activeElement));
  for (let presses = 0; await isInside(); presses += 1) {
    assert.ok(presses < 500, `the focus is trapped on ${page.url()}`);
    await page.keyboard.press('Tab');
  }
  return page.evaluate(() => {
    const isReached = (element) => [...reached].some((other) => other.contains(element) || element.control === other);
    return controls.filter((one) => one.isConnected && !isReached(one)).map((one) => one.outerHTML.slice(0, 120));
  });
}

scenario('every page of a new node says that it has nothing', async ({ directory, running, open, visit, sound }) => {
  const page = await open(await startNode(directory, '', running));
  const paths = await pathsIn(page);
  assert.ok(paths.length >= 15, String(paths));
  for (const path of paths) {
    await visit(page, path);
    assert.deepEqual(await page.getByRole('alert').allTextContents(), [], path);
    assert.ok((await page.locator('main .empty, main .panel').count()) > 0, `${path} is blank`);
    assert.doesNotMatch(await proseOf(page), JARGON, path);
    await sound(page, `empty-${path.slice(1) || 'overview'}`);
  }
});

scenario('every page works by keyboard, and for narrow roles', async ({ directory, running, open, visit }) => {
  const shop = await openShop(directory, running);
  const paths = Object.values(pagesOf(await trade(shop, 1)));
  const admin = await open(shop.base, '/', { token: TOKEN });
  for (const path of await pathsIn(admin))
    assert.ok(
      paths.some((known) => known.split('?')[0] === path),
      `add ${path} to pages.js`,
    );
  for (const path of paths) {
    await visit(admin, path);
    assert.doesNotMatch(await proseOf(admin), JARGON, path);
    assert.deepEqual(await beyondKeyboard(admin), [], path);
  }
  await admin.close();

  for (const role of ['viewer', 'reader-of-sessions', 'reader-of-figures', 'auditor']) {
    const { secret } = await shop.call('POST', '/v1/tokens', { name: role, roles: [role] });
    const page = await open(shop.base, '/', { token: secret });
    const offered = await pathsIn(page);
    assert.equal(offered.includes('/audit'), role === 'auditor');
    for (const path of paths) {
      await visit(page, path);
      const isOffered = offered.includes(/^\/[^/?]*/.exec(path)[0]);
      const where = `${path} for ${role}`;
      assert.equal((await page.getByRole('heading', { level: 1 }).textContent()) !== 'Not allowed', isOffered, where);
      assert.deepEqual(await page.getByRole('alert').allTextContents(), [], where);
      const buttons = await page.locator('main button:visible:not(.plain)').allTextContents();
      assert.deepEqual(
        buttons.filter((text) => !READING.test(text)),
        [],
        where,
      );
    }
    await page.close();
  }
  const { entries } = await shop.call('GET', '/v1/audit?denied=true');
  assert.deepEqual(
    entries.filter(({ subject }) => subject),
    [],
    'no page asks for what would be refused',
  );
});
