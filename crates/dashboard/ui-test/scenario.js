// What the files `*.test.js` share: a browser, and for each scenario a directory, pages and programs that end with it.

import assert from 'node:assert/strict';
import { mkdtemp, rm } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, test } from 'node:test';
import { chrome, inspect, isLoaded, newPage, TIMEOUT_MS, visit } from './tools.js';

const browser = await chrome();
after(() => browser.close());

// A test that also fails if a page throws, calls another host than `base`, or is not `sound` when asked.
// `play` gets:
// - `directory`, and `running`, a list of what has a method `kill`;
// - `open(base, path, {token, width, ...options of Playwright})`, which returns a page that has loaded;
// - `sound(page, name)`, which checks the page at both widths and in both schemes.
export function scenario(title, play) {
  test(title, { timeout: 10 * TIMEOUT_MS }, async (t) => {
    const directory = await mkdtemp(join(tmpdir(), 'orchestra-ui-'));
    const [running, problems, pages] = [[], [], []];
    t.after(async () => {
      for (const page of pages) await page.close();
      for (const program of running) {
        if (!t.passed && program.lastLines) t.diagnostic(program.lastLines());
        await program.kill();
      }
      await rm(directory, { recursive: true, force: true });
    });
    const open = async (base, path = '/', options = {}) => {
      const page = await newPage(browser, base, problems, options);
      pages.push(page);
      await page.goto(`${base}/#${path}`);
      await page.waitForFunction(isLoaded);
      return page;
    };
    const sound = async (page, name) => {
      const size = page.viewportSize();
      for (const width of [390, 1280]) {
        await page.setViewportSize({ ...size, width });
        problems.push(...(await inspect(page, name)));
      }
      await page.setViewportSize(size);
    };
    await play({ directory, running, open, visit, sound });
    assert.deepEqual(problems, []);
  });
}
