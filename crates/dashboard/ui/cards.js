// The cards on which people decide. They outlive a refresh, and so do the focus and the input in them.

import { post } from './api.js';
import { h, when } from './dom.js';
import { showText } from './values.js';

// A click that comes sooner after another card has moved under the pointer was meant for the previous one.
const MOVED_MS = 1000;
const CHANGED = 'Nothing was decided: the value is no longer the one that was shown. Read it again.';

// The cards on the page, in their order.
let cards = new Map();
// Why the last decision failed, and about what.
let failure = null;

window.addEventListener('hashchange', () => {
  cards = new Map();
  failure = null;
});

export class Card {
  constructor({ session, since, until }, { title, label, about }) {
    this.session = session;
    this.title = title;
    this.body = h('div');
    this.buttons = h('fieldset', { class: 'row' });
    this.alert = h('p', { class: 'bad', role: 'alert' });
    this.element = h(
      'article',
      { class: 'card approval', 'aria-label': label },
      h('h3', {}, showText(title)),
      about,
      since ? h('p', { class: 'quiet about' }, 'Since ', when(since), until ? [', until ', when(until)] : null) : null,
      this.body,
      this.buttons,
      this.alert,
    );
  }

  button(text, onclick) {
    // The second click of a double click is no decision.
    return h('button', { onclick: (event) => event.detail > 1 || onclick() }, text);
  }

  async decide(action, body) {
    if (this.isDeciding) return;
    this.isDeciding = true;
    failure = null;
    try {
      await post(`/v1/sessions/${encodeURIComponent(this.session)}/${action}`, body);
    } catch (error) {
      const text = error.code === 'approval_changed' ? CHANGED : error.message;
      failure = { session: this.session, title: this.title, text };
    }
    this.isDeciding = false;
    this.alert.textContent = failure?.text ?? '';
    await this.refresh();
  }

  hasFailed() {
    return failure?.session === this.session && failure.title === this.title;
  }

  hold() {
    this.buttons.disabled = true;
    clearTimeout(this.timer);
    this.timer = setTimeout(() => {
      this.buttons.disabled = false;
    }, MOVED_MS);
  }
}

// All cards of a page, as a list of elements. Each entry of a section has a `key`, a function to `make` its card, and
// the `item` to update it with.
export function cardSections(sections, refresh) {
  const before = [...cards.values()];
  cards = new Map(
    sections
      .flatMap(({ entries }) => entries)
      .map(({ key, item, make }, index) => {
        const card = cards.get(key) ?? make();
        if (before[index] !== card && index < before.length) card.hold();
        card.update?.(item);
        card.refresh = refresh;
        card.alert.textContent = card.hasFailed() ? failure.text : '';
        return [key, card];
      }),
  );
  const isGone = failure && ![...cards.values()].some((card) => card.hasFailed());
  const section = ({ heading, label, entries }) => {
    const elements = entries.map(({ key }) => cards.get(key).element);
    return elements.length ? [h('h2', {}, heading), h('section', { 'aria-label': label }, elements)] : [];
  };
  return [
    ...(isGone ? [h('p', { class: 'bad', role: 'alert' }, showText(failure.title), `: ${failure.text}`)] : []),
    ...sections.flatMap(section),
  ];
}
