// A part of test.js: an agent that runs in a handler, as those of the adapters do, reads as a conversation too.

import assert from 'node:assert/strict';
import { Worker } from '../../sdk/typescript/dist/index.js';
import { TOKEN } from './shop.js';
import { button, link, section } from './tools.js';

// Its parts have the kinds, names and values that the adapters give theirs.
async function agent(task) {
  const think = (input, answer) => {
    const call = () => {
      task.reportUsage({ provider: 'hosted', model: 'large', inputTokens: 900, outputTokens: 50 });
      return { ...answer, response: { text: 'only for replays' } };
    };
    return task.run('model:planner', call, { kind: 'model', input });
  };
  const messages = [
    { role: 'system', content: 'You plan hikes.' },
    { role: 'user', content: task.input },
  ];
  const place = { place: 'Bergen' };
  await think(messages, {
    text: 'Let me look at the sky.',
    tool_calls: [{ id: 'c1', name: 'weather', arguments: place }],
  });
  await task.run('weather:c1', () => ({ sky: 'rain' }), { kind: 'tool', input: place });
  const { value } = await task.ask('May I move the hike?', { day: 'Sunday' });
  return (await think([], { text: `We go on ${value.day}.`, tool_calls: [] })).text;
}

export async function checkHandlers({ grpc, call, open, visit, sound }) {
  const worker = new Worker(grpc, { token: TOKEN, log: () => {} }).task('planner', agent);
  const running = worker.run({ handleSignals: false });
  const page = await open(1280);
  try {
    const { id } = await call('POST', '/v1/sessions', { queue: 'planner', input: 'Can we hike on Saturday?' });
    await visit(page, `/sessions/${id}`);
    const card = page.getByRole('article', { name: `of ${id}` });
    await card.getByText('May I move the hike?').waitFor();
    await button(card, 'Approve').click();
    const conversation = section(page, 'Conversation');
    // The output of the step repeats the last message.
    await conversation.locator('.message').getByText('We go on Sunday.').waitFor();
    const said = await conversation.locator('.message .prose').allTextContents();
    assert.deepEqual(said, [
      'Can we hike on Saturday?',
      'Let me look at the sky.',
      'May I move the hike?',
      'We go on Sunday.',
    ]);
    await conversation.getByRole('article', { name: 'Call of weather' }).getByText('"rain"').waitFor();
    await conversation.getByText('900 in, 50 out').first().waitFor();
    await sound(page, 'session-handler');
    await link(page, 'Waterfall').click();
    await section(page, 'Waterfall').getByRole('link', { name: 'weather' }).waitFor();
  } finally {
    worker.stop({ abort: true });
    await running;
  }
  await page.close();
}
