// Evaluations: trials beside their originals.

import assert from 'node:assert/strict';
import { scenario } from './scenario.js';
import { openShop, TOKEN } from './shop.js';
import { link, section, until } from './tools.js';

const desk = (answer) => `name: desk
steps:
  - {id: draft, agent: {role: analyst, prompt: 'Answer: {{ input.question }}'}}
  - {id: answer, value: "${answer}"}`;

scenario('an evaluation shows outputs, differences, scores, cost and time side by side', async (tools) => {
  const { base, call } = await openShop(tools.directory, tools.running);
  const page = await tools.open(base, '/evaluations', { token: TOKEN });
  await page.getByText('There are no evaluations').waitFor();
  await tools.sound(page, 'evaluations-none');

  await call('POST', '/v1/workflows', desk('steps.draft.output'));
  const tryOn = async (original, evaluation, source) => {
    const { id } = await call('POST', `/v1/sessions/${original}/trials`, { evaluation, workflow_source: source });
    await until('the trial', async () => (await call('GET', `/v1/sessions/${id}`)).ended_at);
    return id;
  };
  const sources = [
    desk('steps.draft.output'),
    desk("'Most reviews are fine. The complaints are about sizes, and none is about delivery.'"),
    desk('1 / 0'),
  ];
  const run = async (source, place) => {
    const input = { question: `What do people say about tent ${place + 1}?` };
    const { id } = await call('POST', '/v1/sessions?wait_ms=60000', { workflow: 'desk', input });
    return [id, await tryOn(id, 'new/tone', source)];
  };
  const [same, changed, failed] = await Promise.all(sources.map(run));
  const score = (id, value) => call('POST', `/v1/sessions/${id}/scores`, { name: 'helpful', value });
  await Promise.all([
    score(same[0], 1),
    score(same[1], 1),
    score(changed[0], 0),
    score(changed[1], 0.12345678901234568),
  ]);
  const second = await tryOn(changed[0], 'as objects', desk("{'text': steps.draft.output}"));

  await page.reload();
  await link(page, 'as objects').waitFor();
  await tools.sound(page, 'evaluations');
  await link(page, 'new/tone').click();
  const totals = section(page, 'Totals');
  await totals.getByText('2 of 3 answers changed').waitFor();
  const cells = (title) => totals.getByRole('row').filter({ hasText: title }).getByRole('cell').allTextContents();
  assert.deepEqual((await cells('Completed')).slice(1, 3), ['3 of 3', '2 of 3']);
  assert.deepEqual((await cells('helpful')).slice(1, 3), ['0.5 (2 scored)', '0.561728 (2 scored)']);
  const side = (id) => page.getByRole('article', { name: id });
  await side(same[1]).getByText('same', { exact: true }).waitFor();
  await side(failed[1]).getByText('Failure').waitFor();
  await side(changed[1]).getByText('0.12345678901234568').waitFor();
  await side(changed[1])
    .getByText(/^\$0\.00\d+/)
    .waitFor();
  await side(changed[1]).getByText('Differences from the original').click();
  await side(changed[1]).locator('del').getByText('good', { exact: true }).waitFor();
  await side(changed[1]).locator('ins').getByText('fine', { exact: true }).waitFor();
  const [left, right] = await Promise.all(changed.map((id) => side(id).boundingBox()));
  assert.ok(left.y === right.y && left.x < right.x);
  await tools.sound(page, 'evaluation');
  await link(page, 'Failed (1)').click();
  await side(same[1]).waitFor({ state: 'detached' });

  await tools.visit(page, `/sessions/${second}`);
  await link(page, 'Trials').click();
  for (const id of [...changed, second]) await side(id).waitFor();
  await side(second).getByText('Differences from the original').click();
  await side(second).locator('ins').getByText('"text"').waitFor();
  await tools.sound(page, 'trials');

  await tools.visit(page, '/evaluations/unknown');
  await page.getByText('There is no evaluation of this name').waitFor();
});
