// Sessions that have paused at a limit: what they have spent, and a form to raise it. A decision names its pause.

import { Card } from './cards.js';
import { h, ms, usage } from './dom.js';

const TENANT_ADVICE = 'It goes on next month, or when an administrator raises the budget of the tenant.';

const dollars = (micros) => `$${(micros / 1e6).toFixed(6).replace(/0{1,4}$/, '')}`;

// By the reason of a pause: the field that raises its limit, and how many of that field's units a person's unit has.
const LIMITS = new Map([
  ['cost', { field: 'cost_microusd', label: 'US dollars', scale: 1e6, show: dollars }],
  ['tokens', { field: 'tokens', label: 'tokens', scale: 1, show: String }],
  ['steps', { field: 'steps', label: 'steps', scale: 1, show: String }],
  ['iterations', { field: 'iterations', label: 'iterations', scale: 1, show: String }],
  ['duration', { field: 'duration_ms', label: 'minutes', scale: 60_000, show: ms }],
]);

export function describePause({ reason, spent, limit }) {
  if (reason === 'parent') return 'with its parent';
  const show = LIMITS.get(reason)?.show ?? (reason.includes('cost') ? dollars : String);
  return `${reason.replaceAll('_', ' ')}: ${show(spent)} of ${show(limit)} spent`;
}

export function describeRaise(raise) {
  const raised = [...LIMITS].filter(([, { field }]) => raise[field] > 0);
  return raised.map(([reason, { field, show }]) => `${reason} +${show(raise[field])}`);
}

class PauseCard extends Card {
  constructor(paused, about) {
    const { session, pause, reason } = paused;
    super(paused, { title: 'Budget', label: `Budget of ${session}`, about });
    this.used = h('p', { class: 'quiet about' });
    this.body.append(h('p', { class: 'wait' }, `Limit of ${describePause(paused)}`), this.used);
    if (reason.startsWith('tenant_')) this.body.append(h('p', {}, TENANT_ADVICE));
    else this.addForm(pause, reason);
    const cancel = () => this.decide('cancel', { reason: 'budget refused on the dashboard' });
    this.buttons.append(this.button('Cancel the session', cancel));
  }

  addForm(pause, reason) {
    const fields = [...LIMITS].map(([name, { field, label, scale }]) => {
      const isReached = name === reason;
      const input = h('input', { type: 'number', min: 0, step: scale === 1 ? 1 : 'any', required: isReached });
      return { field, scale, isReached, input, element: h('label', {}, `Add ${label}`, input) };
    });
    const elements = (isReached) => fields.filter((of) => of.isReached === isReached).map((of) => of.element);
    const resume = () => {
      if (!fields.every(({ input }) => input.reportValidity())) return;
      const amounts = fields.map(({ field, scale, input }) => [field, Math.round(Number(input.value) * scale)]);
      this.decide('resume', { pause, raise: Object.fromEntries(amounts.filter(([, amount]) => amount > 0)) });
    };
    const onkeydown = ({ key, target }) => {
      if (key === 'Enter' && target.tagName === 'INPUT' && !this.buttons.disabled) resume();
    };
    // Several limits can be reached at once, and a decision has to raise them all.
    const others = h('details', {}, h('summary', {}, 'Other limits'), h('div', { class: 'row' }, elements(false)));
    this.body.append(h('div', { onkeydown }, h('div', { class: 'row' }, elements(true)), others));
    this.buttons.append(this.button('Resume', resume));
  }

  // Calls that were in flight still add to it.
  update(paused) {
    this.used.textContent = `Used in all: ${usage(paused.usage)}`;
  }
}

// The section of `cardSections` for these entries of the inbox.
export function pauseSection(list, about = () => null) {
  const entries = list.map((paused) => ({
    key: `${paused.session} ${paused.pause}`,
    item: paused,
    make: () => new PauseCard(paused, about(paused)),
  }));
  return { heading: 'Paused at a limit', label: 'Paused sessions', entries };
}
