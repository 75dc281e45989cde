// What the agents and workers of a running session write, as it arrives.

import { followStream } from './api.js';
import { h } from './dom.js';

// How many characters are kept of the end of each text, and how many steps whose text is final.
const TAIL_MAX = 16_000;
const FINAL_STEPS_MAX = 3;
const DRAW_MS = 50;
const RETRY_MS = 5000;
const KINDS = ['reasoning', 'text', 'output'];

export class LiveText {
  constructor(id, signal) {
    this.id = id;
    this.signal = signal;
    // By path, in the order of their first text.
    this.steps = new Map();
    this.position = {};
    this.alert = h('p', { class: 'bad' });
    this.list = h('div');
    this.element = h(
      'section',
      { 'aria-label': 'Live text', hidden: true },
      h('h2', {}, 'Live text'),
      this.alert,
      this.list,
    );
    document.addEventListener('visibilitychange', () => this.connect(), { signal });
  }

  // Follows the stream to its end. A session that has ended before has nothing to follow.
  start() {
    this.isWanted = true;
    this.connect();
  }

  // A browser has only six connections to a node for all its tabs, so one that is hidden lets go of this one.
  async connect() {
    if (document.hidden) this.connection?.abort();
    if (document.hidden || !this.isWanted || this.signal.aborted || this.connection?.signal.aborted === false) return;
    const connection = new AbortController();
    this.connection = connection;
    const signal = AbortSignal.any([this.signal, connection.signal]);
    if (!this.position.lastId) this.steps.clear();
    try {
      for await (const item of followStream(this.id, signal, this.position)) {
        this.alert.textContent = '';
        if (item.type === 'ended') break;
        this.apply(item);
      }
      if (!signal.aborted) {
        this.isWanted = false;
        // Nothing follows the id of the end, so the stream of a session that is retried is read from its beginning.
        this.position = {};
      }
    } catch (error) {
      // A node of release 0.3 has no stream.
      if (error.status === 404) {
        this.isWanted = false;
      } else if (!signal.aborted) {
        this.alert.textContent = `Lost the stream: ${error.message}`;
        setTimeout(() => this.connect(), RETRY_MS);
      }
    }
    connection.abort();
    this.drawSoon();
  }

  apply({ type, step: path, kind, text }) {
    const step = this.steps.get(path);
    if (type === 'delta' && KINDS.includes(kind)) {
      // The next turn of an agent takes the place of the last.
      if (!step || step.isFinal) this.steps.set(path, { texts: new Map(), view: step?.view });
      const { texts } = this.steps.get(path);
      const joined = (texts.get(kind) ?? '') + text;
      texts.set(kind, joined.length > TAIL_MAX ? `…${joined.slice(-TAIL_MAX)}` : joined);
    } else if (type === 'reset' && path === undefined) {
      this.steps.clear();
    } else if (type === 'reset' && step && !step.isFinal) {
      if (kind) step.texts.delete(kind);
      else this.steps.delete(path);
    } else if (type === 'committed' && step) {
      step.isFinal = true;
      const final = [...this.steps].filter(([other, { isFinal }]) => isFinal && other !== path);
      for (const [other] of final.slice(0, 1 - FINAL_STEPS_MAX)) this.steps.delete(other);
    }
    this.drawSoon();
  }

  drawSoon() {
    this.timer ??= setTimeout(() => {
      this.timer = undefined;
      this.draw();
    }, DRAW_MS);
  }

  draw() {
    this.element.hidden = this.steps.size === 0 && !this.alert.textContent;
    const kept = new Set([...this.steps.values()].map((step) => step.view?.element));
    for (const element of [...this.list.children]) if (!kept.has(element)) element.remove();
    for (const [path, step] of this.steps) {
      step.view ??= this.addView(path);
      step.view.state.textContent = step.isFinal ? ' · committed' : ' · writing';
      for (const { kind, element, pre } of step.view.parts) {
        const text = step.texts.get(kind) ?? '';
        element.hidden = !text;
        if (pre.textContent === text) continue;
        // A reader who has scrolled up stays there.
        const isAtEnd = pre.scrollHeight - pre.scrollTop - pre.clientHeight < 8;
        pre.textContent = text;
        if (isAtEnd) pre.scrollTop = pre.scrollHeight;
      }
    }
  }

  addView(path) {
    const state = h('span', { class: 'quiet' });
    const parts = KINDS.map((kind) => {
      const pre = h('pre', { tabindex: '0' });
      return { kind, pre, element: h('div', {}, h('p', { class: 'quiet about' }, kind), pre) };
    });
    const shown = parts.map((part) => part.element);
    const element = h(
      'article',
      { class: 'card text', 'aria-label': `Text of ${path}` },
      h('h3', {}, path, state),
      shown,
    );
    this.list.append(element);
    return { element, state, parts };
  }
}
