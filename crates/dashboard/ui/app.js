// Routing and refreshing. A page is a function that returns its elements. It is called again when the node reports a
// change, and every few seconds in any case. A page with `live` refreshes itself. A page that reuses elements returns a
// function instead, so that they stay where they are until it is drawn.

import { whenChanged } from './api.js';
import { h, whenReleased } from './dom.js';
import { namespaces, records } from './memory.js';
import { cluster, overview, sessions, sla, work } from './pages.js';
import { regions } from './regions.js';
import { session } from './session.js';
import { finishSignIn, showSignIn } from './sign-in.js';

const REFRESH_MS = 5000;
// Minimum time between two refreshes.
const REFRESH_MIN_MS = 1500;
const main = document.getElementById('content');
const status = document.getElementById('status');

const ROUTES = [
  [/^\/$/, overview, 'Overview'],
  [/^\/sla$/, sla, 'SLA'],
  [/^\/sessions$/, sessions, 'Sessions'],
  [/^\/sessions\/([^/]+)$/, session, 'Session'],
  [/^\/work$/, work, 'Queues and workers'],
  [/^\/memory$/, namespaces, 'Memory'],
  [/^\/memory\/([^/]+)$/, records, 'Memory'],
  [/^\/cluster$/, cluster, 'Cluster'],
  [/^\/regions$/, regions, 'Regions'],
];

let shown = new AbortController();
let wake = () => {};
let isListening = false;

const pause = (milliseconds) => new Promise((resolve) => { setTimeout(resolve, milliseconds); });

// While the stream is broken, pages are only refreshed every `REFRESH_MS`.
async function listen() {
  if (isListening) return;
  isListening = true;
  for (;;) {
    await whenChanged(() => wake()).catch(() => {});
    await pause(REFRESH_MS);
  }
}

// Refreshing must not interrupt a user who is typing or has opened a section.
function isBusy() {
  const active = document.activeElement;
  return document.hidden || main.querySelector('details[open]') !== null || (main.contains(active) && ['INPUT', 'SELECT', 'TEXTAREA'].includes(active.tagName));
}

async function show() {
  shown.abort();
  shown = new AbortController();
  const { signal } = shown;
  const [path, query = ''] = (location.hash.slice(1) || '/').split('?');
  const route = ROUTES.find(([pattern]) => pattern.test(path)) ?? ROUTES[0];
  const [pattern, page, title] = route;
  const argument = pattern.exec(path)?.[1];
  document.title = `${title} · Orchestra`;
  for (const link of document.querySelectorAll('nav a')) {
    const target = link.getAttribute('href').slice(1);
    const isCurrent = target === '/' ? path === '/' : path.startsWith(target);
    if (isCurrent) link.setAttribute('aria-current', 'page');
    else link.removeAttribute('aria-current');
  }
  let first = true;
  while (!signal.aborted) {
    if (first || !isBusy()) {
      try {
        const drawn = await page({ argument, query: new URLSearchParams(query), signal, refresh: show });
        await whenReleased();
        if (signal.aborted) return;
        // The user may have started to type while the request was in flight.
        if (drawn && (first || !isBusy())) {
          const { scrollX, scrollY } = window;
          const focused = document.activeElement;
          const elements = typeof drawn === 'function' ? drawn() : drawn;
          main.replaceChildren(...elements);
          if (main.contains(focused)) focused.focus({ preventScroll: true });
          window.scrollTo(scrollX, scrollY);
        }
        status.textContent = '';
      } catch (error) {
        if (signal.aborted) return;
        if (error.status === 401) { showSignIn(main, show); return; }
        status.textContent = `Cannot refresh: ${error.message}`;
        if (first) main.replaceChildren(h('h1', {}, title), h('p', {}, error.message));
      }
      first = false;
    }
    if (page.live) return;
    listen();
    const changed = new Promise((resolve) => { wake = resolve; });
    await pause(REFRESH_MIN_MS);
    await Promise.race([changed, pause(REFRESH_MS)]);
  }
}

window.addEventListener('hashchange', () => { show(); main.focus({ preventScroll: true }); });
finishSignIn().then(show, (error) => showSignIn(main, show, error));
