// What the models of a session were asked and have answered. The calls of a step are loaded when it is opened.

import { getExact } from './api.js';
import { h, ms, usd, when } from './dom.js';
import { offerValue, showValue } from './values.js';

const CALLS_AT_ONCE = 10;
// What the node puts in the middle of a long text.
const SHORTENED = /\\n\[\d+ bytes left out\]\\n/;

function part(title, content) {
  if (content === null || content === undefined || content.length === 0) return null;
  const shown =
    typeof content === 'string' ? h('pre', { tabindex: '0' }, content) : showValue(content, { mayBeShortened: true });
  return [h('p', { class: 'quiet about' }, title), shown];
}

function showRequest({ system, messages, conversation, files, prompt, tools, schema, ...others }) {
  const settings = Object.entries(others).filter(([, value]) => value !== null);
  return [
    part('System', system),
    part('Messages', messages),
    part('Conversation', conversation),
    part('Prompt', prompt),
    part('Files', files),
    part('Tools offered', tools),
    part('Schema', schema),
    part('Settings', settings.length ? Object.fromEntries(settings) : null),
  ];
}

function showModel({ provider, model, latency_ms: latency, error, adjustments }) {
  const notes = [`${provider}/${model}`, ms(latency), error && `${error.code}: ${error.message}`, ...adjustments];
  return h('p', { class: 'quiet about' }, notes.filter(Boolean).join(' · '));
}

function showCall(call, wholeUrl) {
  const { usage, error } = call;
  const cost = call.from_cache ? 'cached' : usd(call.cost_microusd);
  const whole = { label: 'Show the whole call', note: 'Long texts and files are shortened. ' };
  return h(
    'article',
    { class: 'card text', 'aria-label': `Call of event ${call.seq}` },
    h('h3', {}, `Event ${call.seq}, attempt ${call.attempt}`),
    h(
      'p',
      { class: 'quiet about' },
      when(call.at),
      ` · ${usage.tokens_in} tokens in, ${usage.tokens_out} out, ${cost}`,
    ),
    call.models.map(showModel),
    !call.has_transcript && h('p', { class: 'quiet about' }, 'The request and the reasoning were not stored.'),
    call.request && showRequest(call.request),
    part('Correction', call.correction),
    part('Reasoning', call.reasoning),
    part('Answer', call.answer),
    call.tool_calls.map(({ tool, arguments: given, result, failed }) => [
      part(`Call of ${tool}`, given || '{}'),
      part(`${failed ? 'Failure' : 'Result'} of ${tool}`, result),
    ]),
    error && h('p', { class: 'bad' }, `${error.code}: ${error.message}`),
    SHORTENED.test(JSON.stringify(call)) && offerValue(wholeUrl, whole),
  );
}

class StepCalls {
  constructor(path, url, signal) {
    Object.assign(this, { path, url, signal, events: [] });
    this.summary = h('summary');
    this.list = h('div');
    this.alert = h('p', { class: 'bad', role: 'alert' });
    this.more = h('button', { onclick: () => this.load() }, 'More calls');
    this.element = h('details', { ontoggle: () => this.toggle() }, this.summary, this.list, this.alert, this.more);
  }

  add(seq) {
    this.events.push(seq);
    this.summary.textContent = `${this.path}: ${this.events.length} ${this.events.length === 1 ? 'call' : 'calls'}`;
    this.more.hidden = false;
  }

  // They are read anew each time, because the results of tools come later.
  toggle() {
    const empty = h('div');
    this.list.replaceWith(empty);
    this.list = empty;
    if (this.element.open) this.load();
  }

  async load() {
    const { list } = this;
    this.more.disabled = true;
    this.alert.textContent = '';
    try {
      for (const seq of this.events.slice(list.children.length).slice(0, CALLS_AT_ONCE)) {
        const url = `${this.url}?from=${seq}&limit=1`;
        const [call] = (await getExact(url, this.signal)).calls;
        if (list !== this.list) return;
        if (call?.seq !== seq) throw new Error(`event ${seq} has no call any more`);
        list.append(showCall(call, `${url}&full=true`));
      }
    } catch (error) {
      this.alert.textContent = `Cannot load the calls: ${error.message}`;
    }
    this.more.disabled = false;
    this.more.hidden = list.children.length >= this.events.length;
  }
}

// The events of a session tell which steps have calls, and where they are.
export class Calls {
  constructor(id, signal) {
    this.url = `/v1/sessions/${encodeURIComponent(id)}/calls`;
    this.signal = signal;
    this.element = h('section', { 'aria-label': 'Calls' });
    this.clear();
  }

  clear() {
    this.steps = new Map();
    this.element.hidden = true;
    this.element.replaceChildren(h('h2', {}, 'Calls of models'));
  }

  note({ seq, step, data }) {
    // The report of a memory step has only what an embedding cost.
    if (!data?.report?.calls.length && !data?.report?.from_cache) return;
    if (!this.steps.has(step)) {
      this.steps.set(step, new StepCalls(step, this.url, this.signal));
      this.element.append(this.steps.get(step).element);
      this.element.hidden = false;
    }
    this.steps.get(step).add(seq);
  }
}
