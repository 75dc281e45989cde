// Approvals: each with its own value and its own buttons. A decision names the digest of the value beside its button.

import { getExact, getSession } from './api.js';
import { Card, cardSections } from './cards.js';
import { h, labels, missingNote, sessionLink } from './dom.js';
import { pauseSection } from './pauses.js';
import { offerValue, showValue } from './values.js';

const PAGE_SIZE = 20;

// Who may decide, and who has approved so far.
function needed({ role, not_starter: notStarter, count, approved }) {
  const people = `${count} ${count === 1 ? 'person' : 'people'}${role ? ` with the role ${role}` : ''}`;
  const given = approved.length ? ` Approved by ${approved.join(', ')}.` : '';
  return `Needs ${people}${notStarter ? ', not the starter' : ''}.${given}`;
}

class ApprovalCard extends Card {
  constructor(approval, about) {
    const { session, step, digest, value, value_url: url } = approval;
    super(approval, { title: step, label: `Step ${step} of ${session}`, about });
    const button = (text, body) => this.button(text, () => this.decide('approve', { ...body, step, digest }));
    const approve = button('Approve', { decision: 'approve' });
    this.buttons.append(button('Reject', { decision: 'reject', reason: 'rejected on the dashboard' }));
    if (approval.by) this.body.append(h('p', { class: 'about' }, needed(approval.by)));
    // Only what was shown or downloaded in full can be approved.
    const options = { attributes: {}, onWhole: () => this.buttons.prepend(approve) };
    if (!digest)
      this.body.append(
        h('p', { class: 'bad' }, 'The node does not say what is to be approved: it runs an older release.'),
      );
    else this.body.append(url ? offerValue(url, options) : showValue(value, options));
  }
}

// The section of `cardSections` for these approvals. `about` returns what a new card says about its session.
export function approvalSection(approvals, about = () => null) {
  const entries = approvals.map((approval) => ({
    key: `${approval.session} ${approval.step} ${approval.digest} ${approval.since} ${approval.by?.approved.length}`,
    make: () => new ApprovalCard(approval, about(approval)),
  }));
  return { heading: 'Waiting for approval', label: 'Approvals', entries };
}

// The labels of the sessions on the page. They never change, so each session is read once.
let sessionLabels = new Map();

// Reads a page of the inbox, oldest first, and returns a function that draws it.
export async function inbox({ query, signal, refresh }) {
  const cursor = query.get('cursor');
  let page;
  try {
    page = await getExact(`/v1/inbox?${new URLSearchParams({ limit: PAGE_SIZE, ...(cursor && { cursor }) })}`, signal);
  } catch (error) {
    if (error.status === 401 || signal.aborted) throw error;
    // The rest of the overview may say why.
    return () => [h('p', { class: 'bad' }, `Cannot list what waits for approval: ${error.message}`)];
  }
  const read = (id) =>
    getSession(id, signal).then(
      (found) => found.labels,
      () => null,
    );
  const { approvals, paused = [] } = page;
  const ids = [...new Set([...approvals, ...paused].map(({ session }) => session))];
  sessionLabels = new Map(await Promise.all(ids.map(async (id) => [id, sessionLabels.get(id) ?? (await read(id))])));
  const about = ({ session, workflow }) => [
    h('p', { class: 'about' }, sessionLink(session), ` · ${workflow}`),
    labels({ labels: sessionLabels.get(session) ?? {} }),
  ];
  return () => [
    ...cardSections([approvalSection(approvals, about), pauseSection(paused, about)], refresh),
    missingNote('approvals', page),
    page.geo_pending &&
      h(
        'p',
        { class: 'bad' },
        `Approvals not shown until another region has their state: ${page.geo_pending.join(', ')}`,
      ),
    (cursor || page.next_cursor) &&
      h(
        'p',
        { class: 'row' },
        cursor ? h('a', { href: '#/' }, 'Oldest approvals') : null,
        page.next_cursor
          ? h('a', { href: `#/?${new URLSearchParams({ cursor: page.next_cursor })}` }, 'More approvals')
          : null,
      ),
  ];
}
