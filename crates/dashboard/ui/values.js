// Shows the values of users: every character can be seen, a file is a download, and no value is too large for the page.

import { getBlob } from './api.js';
import { bytes, h } from './dom.js';
import { INVISIBLE, outline, stringify } from './json.js';

// How long the browser has to begin a download.
const DOWNLOAD_MS = 60_000;

// A text whose invisible characters are marked escapes. Right-to-left script in it does not reorder its neighbours.
export function showText(text) {
  const element = h('bdi', { dir: 'ltr' });
  const escaped = (unit) => `\\u${unit.charCodeAt(0).toString(16).padStart(4, '0')}`;
  for (const [index, piece] of text.split(INVISIBLE).entries()) {
    element.append(index % 2 ? h('mark', {}, piece.split('').map(escaped).join('')) : piece);
  }
  return element;
}

function save(content, name) {
  // With its own type, a file that is opened instead of saved could run as a page of the dashboard's origin.
  const url = URL.createObjectURL(new Blob([content], { type: 'application/octet-stream' }));
  h('a', { href: url, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(url), DOWNLOAD_MS);
}

function showFile({ name, type, size, content }) {
  const download = () => save(content, name ?? 'file');
  return h(
    'span',
    { class: 'file' },
    showText(name ?? 'file'),
    ' · ',
    showText(type),
    ` · ${bytes(size)} `,
    content && h('button', { 'aria-label': `Download ${name ?? 'file'}`, onclick: download }, 'Download'),
  );
}

function showPiece(piece) {
  if (typeof piece === 'string') return piece;
  if (piece.file) return showFile(piece.file);
  if (piece.gap) return h('mark', {}, `[${piece.gap}]`);
  return piece.lines.map((line, index) => [index ? h('br') : null, showText(line)]);
}

// `whole` returns the JSON text. `onWhole` is called once a person has been given all of the value.
function showOutline({ pieces, isCut }, whole, { onWhole, attributes = { tabindex: '0' } }) {
  const download = () => {
    save(whole(), 'value.json');
    onWhole?.();
  };
  if (!isCut) onWhole?.();
  return h(
    'div',
    {},
    h('pre', attributes, pieces.map(showPiece)),
    isCut &&
      h(
        'p',
        {},
        `Only a part is shown${onWhole ? ', which is not enough to approve it' : ''}. `,
        h('button', { onclick: download }, 'Download the whole value'),
      ),
  );
}

// An element with the JSON of a value.
export function showValue(value, options = {}) {
  return showOutline(outline(value, options.mayBeShortened), () => stringify(value), options);
}

// Parsing 64 MiB can take seconds, so another thread does it.
function outlineInWorker(json) {
  const worker = new Worker(new URL('./reader.js', import.meta.url), { type: 'module' });
  return new Promise((resolve, reject) => {
    worker.onmessage = ({ data }) => (data.error ? reject(new Error(data.error)) : resolve(data));
    worker.onerror = () => reject(new Error('the browser could not read it'));
    worker.postMessage(json);
  }).finally(() => worker.terminate());
}

// An element that loads the value at `url` when a person asks for it.
export function offerValue(url, { label = 'Show the value', note = 'This value is large. ', ...options } = {}) {
  const element = h('div');
  const offer = (text) => element.replaceChildren(h('p', {}, text, h('button', { onclick: load }, label)));
  const load = async () => {
    element.replaceChildren(h('p', { class: 'quiet' }, 'Loading …'));
    try {
      const json = await getBlob(url);
      element.replaceChildren(showOutline(await outlineInWorker(json), () => json, options));
    } catch (error) {
      offer(h('span', { class: 'bad' }, `Cannot load it: ${error.message} `));
    }
  };
  offer(note);
  return element;
}
