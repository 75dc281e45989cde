// The node of a small shop, with scripted vendors, workers, and a history of sessions: the data that the pages show.

import { writeFile } from 'node:fs/promises';
import { createServer } from 'node:http';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { caller, freePort, orchestra, until } from './tools.js';

export const TOKEN = 'token-of-the-dashboard-test';
export const TARGET_MS = 1000;

const SUPPORT = `name: support
inputs:
  question: {type: string, description: What the customer wrote}
  urgent: {type: boolean, default: false}
steps:
  - id: desk
    agent:
      role: support
      system: You answer the customers of a shop for outdoor gear. Look up an order before you speak about it.
      prompt: "{{ input.question }}"
      tools:
        - name: orders
          description: Looks up an order by its number.
          arguments: {type: object, required: [id], properties: {id: {type: string}}}
          task: {queue: orders}
        - name: refund
          description: Pays money back to a customer.
          arguments: {type: object, required: [order, amount]}
          steps:
            - {id: request, value: arguments}
            - {id: decision, wait: {approval: request, timeout: 24h}}
            - {id: pay, task: {queue: refunds, input: steps.decision.output}}
  - id: route
    branch:
      cases: [{when: input.urgent, steps: [{id: call_back, value: steps.desk.output}]}]
      otherwise: [{id: reply, value: steps.desk.output}]
`;
const WORKFLOWS = [
  SUPPORT.replace(' Look up an order before you speak about it.', '').replace('24h', '4h'),
  SUPPORT,
  `name: research
inputs: {topic: {type: string}}
steps: [{id: summary, agent: {role: analyst, prompt: 'Summarize the reviews about {{ input.topic }}.'}}]`,
  `name: weekly-report
steps:
  - id: topics
    map:
      items: "['tents', 'boots']"
      steps: [{id: topic, child: {workflow: research, input: "{'topic': item}"}}]
  - {id: write, agent: {role: editor, prompt: 'Write the report from: {{ steps.topics.output | join(" ") }}'}}`,
  `name: invoice
steps:
  - {id: order, task: {queue: orders, input: input}}
  - {id: book, task: {queue: ledger, input: steps.order.output}, retry: {max_attempts: 3, delay: 200ms}}`,
  `name: catalogue
limits: {cost_usd: 0.001, on_exceeded: pause}
steps:
  - {id: draft, agent: {role: analyst, prompt: Summarize the new products.}}
  - {id: edit, agent: {role: analyst, prompt: 'Shorten: {{ steps.draft.output }}'}}`,
];
const WORKER = `case $ORCHESTRA_QUEUE in
  orders) sleep 0.1; echo '{"item": "Trail tent 2P", "paid": 189, "state": "shipped"}' ;;
  refunds) cat ;;
  *) echo 'the ledger is closed for the month' >&2; exit 1 ;;
esac`;

// What the model says next, given the messages so far.
function reply(messages) {
  const question = messages.findLast(({ role }) => role === 'user').content;
  const results = messages.filter(({ role }) => role === 'tool').map(({ content }) => content);
  const order = /order (\S+\d)/.exec(question)?.[1];
  if (question.startsWith('Write'))
    return { text: 'Customers praise the weight of our tents, and find the boots narrow.' };
  if (!order) return { text: 'Most reviews are good. The complaints are about sizes, and none is about delivery.' };
  if (results.length === 0)
    return { reasoning: 'I need the state of the order first.', call: ['orders', { id: order }] };
  if (!question.includes('broken'))
    return { text: `Your order ${order} has left our warehouse and arrives on Thursday.` };
  if (results.length === 1)
    return { text: 'A broken pole is our fault, so I will refund the tent.', call: ['refund', { order, amount: 189 }] };
  // A line about an edit may come first.
  const { amount } = JSON.parse(results[1].split('\n').at(-1));
  return { text: `I am sorry about the pole. We have refunded $${amount}, and you can keep the tent.` };
}

// Speaks the streaming format of OpenAI. While `hold` is a promise, each text stops before its last word.
async function startVendor() {
  const vendor = { hold: null };
  let calls = 0;
  const server = createServer(async (request, response) => {
    const { messages, model } = JSON.parse(Buffer.concat(await request.toArray()));
    calls += 1;
    const number = calls;
    const isSlow = messages.at(-1).content.includes('abroad');
    await sleep(isSlow ? 1.2 * TARGET_MS + ((number * 97) % 500) : 120 + ((number * 137) % 300));
    if (model === 'busy') return response.writeHead(503).end('{}');
    const { reasoning, text = '', call } = reply(messages);
    const send = (data) => response.write(`data: ${JSON.stringify(data)}\n\n`);
    const write = (delta, finish_reason) => send({ choices: [{ index: 0, delta, finish_reason }] });
    response.writeHead(200, { 'content-type': 'text/event-stream' });
    if (reasoning) write({ reasoning_content: reasoning });
    const last = text.lastIndexOf(' ');
    if (text) write({ content: text.slice(0, last) });
    if (text) await vendor.hold;
    write({ content: text.slice(last) });
    const used = call && { name: call[0], arguments: JSON.stringify(call[1]) };
    if (used) write({ tool_calls: [{ index: 0, id: `call_${number}`, type: 'function', function: used }] });
    write({}, call ? 'tool_calls' : 'stop');
    send({ choices: [], usage: { prompt_tokens: 400 + 170 * messages.length, completion_tokens: 40 + text.length } });
    response.end('data: [DONE]\n\n');
  });
  await new Promise((resolve) => server.listen(0, '127.0.0.1', resolve));
  return Object.assign(vendor, { url: `http://127.0.0.1:${server.address().port}/v1/`, kill: () => server.close() });
}

async function configure(directory, { url }) {
  const [config, objectives] = ['orchestra.toml', 'objectives.toml'].map((name) => join(directory, name));
  await writeFile(
    objectives,
    `[[objectives]]
name = "support answers"
indicator = "agent_response"
role = "support"
statistic = "p95"
target = "${TARGET_MS}ms"
window = "1h"`,
  );
  await writeFile(
    config,
    `providers.hosted = {wire = "openai", base_url = "${url}"}
providers.local = {wire = "openai", base_url = "${url}"}
roles = {default = ["hosted/large"], support = ["hosted/large"], editor = ["local/busy", "hosted/large"]}
prices."hosted/large" = {input_usd = 3, output_usd = 15}
prices."local/busy" = {input_usd = 0, output_usd = 0}
sla.objectives = "${objectives}"
audit.key_env = "SHOP_AUDIT_KEY"
access_roles.reader-of-sessions.rights = ["status.read", "sessions.read"]
access_roles.reader-of-figures.rights = ["status.read", "sla.read", "workflows.read"]
tokens = [{tenant = "shop", subject = "ann", token_env = "ORCHESTRA_TOKEN", roles = ["cluster-admin"]}]`,
  );
  Object.assign(process.env, { ORCHESTRA_TOKEN: TOKEN, SHOP_AUDIT_KEY: 'a1'.repeat(32) });
  return config;
}

// Starts the shop, and adds what has to be stopped to `running`.
export async function openShop(directory, running) {
  const vendor = await startVendor();
  const [http, grpc, peer] = (await Promise.all([freePort(), freePort(), freePort()])).map(
    (port) => `127.0.0.1:${port}`,
  );
  const options = [
    '--config',
    await configure(directory, vendor),
    '--data-dir',
    join(directory, 'data'),
    '--skip-time',
  ];
  running.push(vendor, orchestra(['dev', ...options, '--http', http, '--grpc', grpc, '--peer', peer]));
  const base = `http://${http}`;
  await until('the node', () =>
    fetch(`${base}/health/ready`).then(
      ({ ok }) => ok,
      () => false,
    ),
  );
  for (const name of ['worker-a', 'worker-b']) {
    const queues = ['orders', 'refunds', 'ledger'].flatMap((queue) => ['--queue', queue]);
    running.push(
      orchestra([
        'run-worker',
        '--endpoints',
        `http://${grpc}`,
        '--name',
        name,
        '--capacity',
        '8',
        ...queues,
        '--',
        'sh',
        '-c',
        WORKER,
      ]),
    );
  }
  const call = caller(base, { authorization: `Bearer ${TOKEN}` });
  for (const source of WORKFLOWS) await call('POST', '/v1/workflows', source);
  return { base, grpc: `http://${grpc}`, call, vendor };
}

// Runs the sessions of `minutes` minutes, the last of which are slow, and returns the ids of those that tests look at.
export async function trade({ call }, minutes) {
  const start = (workflow, input, labels) => call('POST', '/v1/sessions', { workflow, input, labels });
  const run = (workflow, input, labels) => call('POST', '/v1/sessions?wait_ms=60000', { workflow, input, labels });
  const ask = (number, where) =>
    run(
      'support',
      { question: `Where is order A-${1000 + number}${where}?` },
      { channel: number % 3 ? 'chat' : 'mail' },
    );
  for (let minute = 1; minute < minutes; minute += 1) {
    const asked = Array.from({ length: Math.round(7 + 3 * Math.sin(minute / 6) + (minute % 3)) }, (_, place) =>
      ask(minute * 12 + place, minute > minutes - 16 && place < 5 ? ', sent abroad' : ''),
    );
    await Promise.all([
      ...asked,
      minute % 2 && run('research', { topic: 'stoves' }),
      minute % 17 === 0 && run('invoice', { id: 'A-977' }),
    ]);
    const { at } = await call('GET', '/v1/sla?window=1m');
    await call('POST', '/v1/clock/skip', { by_ms: 60_000 - (Date.parse(at) % 60_000) });
  }
  const answered = await Promise.all(
    Array.from({ length: 11 }, (_, place) => ask(place, place < 3 ? ', sent abroad' : '')),
  );
  const [report, failed, , waiting, paused] = await Promise.all([
    run('weekly-report', null, { team: 'product' }),
    run('invoice', { id: 'A-1042' }, { customer: 'Nordlys AS' }),
    run('invoice', { id: 'A-1043' }, { customer: 'Bergen Tours' }),
    start('support', { question: 'The tent of order A-2210 came with a broken zip.' }, { channel: 'mail' }),
    start('catalogue', null),
    call('PUT', '/v1/schedules/monday-report', {
      cron: '0 7 * * 1',
      time_zone: 'Europe/Oslo',
      workflow: 'weekly-report',
    }),
    call('PUT', '/v1/schedules/nightly-reviews', { cron: '30 2 * * *', workflow: 'research', input: { topic: 'all' } }),
    call('POST', '/v1/memory/policies/records', {
      records: [
        {
          key: 'delivery',
          content: 'Parcels take four days, and up to ten abroad.',
          metadata: { owner: 'logistics' },
          importance: 0.8,
        },
        { key: 'returns', content: 'Returns are free within 30 days.' },
      ],
    }),
    call('POST', '/v1/tokens', { name: 'help-desk', subject: 'bob', roles: ['approver'] }),
    call('POST', '/v1/tenants/shop/quotas', { quotas: { sessions: 500, workers: 10, cost_microusd: 20_000_000 } }),
  ]);
  const inbox = () => call('GET', '/v1/inbox');
  await until('the inbox', () =>
    inbox().then(({ approvals, paused }) => approvals.length === 1 && paused?.length === 1),
  );
  return { answered: answered[0].id, report: report.id, failed: failed.id, waiting: waiting.id, paused: paused.id };
}
