// The frame of every page, and which address shows what.

import { QueryClientProvider } from '@tanstack/preact-query';
import { type JSX, render } from 'preact';
import { useEffect, useErrorBoundary, useMemo, useState } from 'preact/hooks';
import { hasToken, may, whoAmI } from './api';
import { Overlays } from './components/actions';
import { Banners } from './components/banners';
import { type Children, Empty, Head, Notice } from './components/layout';
import { Stale } from './components/loaded';
import { useFollowedConnection } from './connection';
import { client } from './load';
import { currentPlace, link, type PageProps, type Place } from './location';
import { Audit } from './pages/audit';
import { Cluster } from './pages/cluster';
import { Cost } from './pages/cost';
import { EvaluationPage, Evaluations } from './pages/evaluations';
import { Inbox } from './pages/inbox';
import { Namespaces, Records } from './pages/memory';
import { ObjectivePage } from './pages/objective';
import { Overview } from './pages/overview';
import { Queues } from './pages/queues';
import { Regions } from './pages/regions';
import { Report } from './pages/report';
import { Schedules } from './pages/schedules';
import { Sessions } from './pages/sessions';
import { SignIn, SignInAgain } from './pages/sign-in';
import { ServiceLevels } from './pages/sla';
import { Tenants } from './pages/tenants';
import { Tokens } from './pages/tokens';
import { Versions } from './pages/versions';
import { WorkflowPage, Workflows } from './pages/workflows';
import { SessionPage } from './session/page';
import { finishSignIn, signOut } from './sign-in';

type Page = (props: PageProps) => JSX.Element;
// `path` shows `list`, and `path/NAME` shows `item`. `icon` is the outline of a picture of 24 by 24.
type Section = { path: string; title: string; right?: string; icon: string; list: Page; item?: Page };

// biome-ignore format: it is a table.
const SECTIONS: Record<string, Section[]> = {
  Agents: [
    { path: '', title: 'Overview', list: Overview,
      icon: 'M4 4h6v9H4zM14 4h6v5h-6zM14 13h6v7h-6zM4 17h6v3H4z' },
    { path: 'inbox', title: 'Inbox', right: 'sessions.read', list: Inbox,
      icon: 'M3 13l3-8h12l3 8v6H3zM3 13h5l1 3h6l1-3h5' },
    { path: 'sessions', title: 'Sessions', right: 'sessions.read', list: Sessions, item: SessionPage,
      icon: 'M4 5h16v11H10l-4 4v-4H4zM8 9h8M8 12h5' },
    { path: 'workflows', title: 'Workflows', right: 'workflows.read', list: Workflows, item: WorkflowPage,
      icon: 'M4 4h7v6H4zM13 14h7v6h-7zM7.5 10v7H13' },
    { path: 'evaluations', title: 'Evaluations', right: 'sessions.read', list: Evaluations, item: EvaluationPage,
      icon: 'M4 5h6v14H4zM14 5h6v14h-6zM7 9v6M17 12v3' },
    { path: 'schedules', title: 'Schedules', right: 'schedules.read', list: Schedules,
      icon: 'M4 6h16v14H4zM4 11h16M8 3v5M16 3v5' },
    { path: 'work', title: 'Queues', right: 'queues.read', list: Queues,
      icon: 'M12 4l9 4-9 4-9-4zM3 12l9 4 9-4M3 16l9 4 9-4' },
    { path: 'versions', title: 'Worker versions', right: 'queues.read', list: Versions,
      icon: 'M4 4h8l8 8-8 8-8-8zM8.5 8.5h.1' },
    { path: 'memory', title: 'Memory', right: 'memory.read', list: Namespaces, item: Records,
      icon: 'M5 6a7 3 0 0 0 14 0A7 3 0 0 0 5 6v12a7 3 0 0 0 14 0V6M5 12a7 3 0 0 0 14 0' },
  ],
  Operations: [
    { path: 'sla', title: 'Service levels', right: 'sla.read', list: ServiceLevels, item: ObjectivePage,
      icon: 'M3 12h4l3-7 4 14 3-7h4' },
    { path: 'cost', title: 'Cost', right: 'sla.read', list: Cost,
      icon: 'M12 3v18M16 7h-5.5a2.5 2.5 0 0 0 0 5h3a2.5 2.5 0 0 1 0 5H7' },
    { path: 'report', title: 'Monthly report', right: 'sla.read', list: Report,
      icon: 'M6 3h8l4 4v14H6zM9 12h6M9 16h6' },
    { path: 'cluster', title: 'Cluster', right: 'cluster.read', list: Cluster,
      icon: 'M4 4h16v6H4zM4 14h16v6H4zM8 7h.1M8 17h.1' },
    { path: 'regions', title: 'Regions', right: 'cluster.read', list: Regions,
      icon: 'M3 12a9 9 0 0 0 18 0 9 9 0 0 0-18 0h18M12 3c-5 5-5 13 0 18 5-5 5-13 0-18' },
  ],
  Access: [
    { path: 'tenants', title: 'Tenants', right: 'quotas.read', list: Tenants,
      icon: 'M5 21V4h9v17M14 10h5v11M3 21h18M8 8h3M8 12h3M8 16h3' },
    { path: 'tokens', title: 'Tokens', right: 'tokens.read', list: Tokens,
      icon: 'M4 16a4 4 0 0 0 8 0 4 4 0 0 0-8 0M11 13l9-9M16 8l3 3' },
    { path: 'audit', title: 'Audit log', right: 'audit.read', list: Audit,
      icon: 'M12 3l8 3v6c0 4-3 8-8 9-5-1-8-5-8-9V6zM9 12l2 2 4-4' },
  ],
};

function Icon({ outline, class: kind }: { outline: string; class?: string }): JSX.Element {
  return (
    <svg class={kind ?? 'icon'} viewBox="0 0 24 24" aria-hidden="true">
      <path d={outline} />
    </svg>
  );
}

function Navigation({ current }: { current?: Section }): JSX.Element {
  const caller = whoAmI();
  return (
    <nav id="pages" aria-label="Pages">
      {Object.entries(SECTIONS).map(([group, all]) => {
        const allowed = all.filter(({ right }) => !right || may(right));
        return (
          <div key={group} hidden={allowed.length === 0}>
            <span class="label">{group}</span>
            {allowed.map((section) => (
              <a
                key={section.path}
                href={link(`/${section.path}`)}
                aria-current={section === current ? 'page' : undefined}
              >
                <Icon outline={section.icon} />
                {section.title}
              </a>
            ))}
          </div>
        );
      })}
      {hasToken() && (
        <div class="caller">
          {caller && (
            <small>
              {caller.subject} · {caller.tenant}
            </small>
          )}
          <button type="button" onClick={signOut}>
            Sign out
          </button>
        </div>
      )}
    </nav>
  );
}

// An address that cannot be decoded, or a response that is not understood, spoils one page and not the dashboard.
function Guarded({ children }: Children): JSX.Element {
  const [error] = useErrorBoundary((thrown) => console.error(thrown));
  if (!error) return <>{children}</>;
  return (
    <>
      <Head title="Cannot show this page" />
      <Notice>{error instanceof URIError ? 'Its address is damaged: a % lacks its two digits.' : String(error)}</Notice>
    </>
  );
}

function Content({ section, place: { path, query } }: { section?: Section; place: Place }): JSX.Element {
  const [, , name = ''] = path.split('/');
  // The overview used to have the pages of the inbox.
  const Page = path === '/' && query.has('cursor') ? Inbox : name ? section?.item : section?.list;
  if (Page && (!section?.right || may(section.right))) return <Page name={decodeURIComponent(name)} query={query} />;
  return (
    <>
      <Head title={Page ? 'Not allowed' : 'No such page'} />
      <Empty>{Page ? `This page needs the right ${section?.right}.` : `The dashboard has no page ${path}.`}</Empty>
    </>
  );
}

// `failure` is that of a sign-in at the issuer.
function App({ failure }: { failure?: Error }): JSX.Element {
  const [place, setPlace] = useState(currentPlace);
  const [isMenuOpen, setMenuOpen] = useState(false);
  const connection = useFollowedConnection();
  const { caller, denial, identity, grant, isInDoubt } = connection;
  const section = Object.values(SECTIONS)
    .flat()
    .find(({ path }) => path === (place.path.split('/')[1] ?? ''));
  const focusContent = () => document.querySelector('main')?.focus({ preventScroll: true });
  useEffect(() => {
    let { path } = currentPlace();
    addEventListener('hashchange', () => {
      setPlace(currentPlace());
      setMenuOpen(false);
      if (path === currentPlace().path) return;
      ({ path } = currentPlace());
      scrollTo(0, 0);
      focusContent();
    });
  }, []);
  useEffect(() => {
    document.title = `${section?.title ?? 'No such page'} · Orchestra`;
  }, [section]);
  // The node is asked every few seconds, and a page is drawn again only if the answer changes what it may offer.
  const content = useMemo(
    () => (
      <Guarded key={`${identity} ${place.path}`}>
        <Content section={section} place={place} />
      </Guarded>
    ),
    [section, place, identity, grant],
  );
  return (
    <>
      <header class={isMenuOpen ? 'open' : undefined}>
        <button type="button" class="skip" onClick={focusContent}>
          Skip to content
        </button>
        <div class="brand">
          <Icon class="logo" outline="M6 10v4M10 6v12M14 8v8M18 11v2" />
          Orchestra
          {caller && (
            <button
              type="button"
              aria-expanded={isMenuOpen}
              aria-controls="pages"
              onClick={() => setMenuOpen(!isMenuOpen)}
            >
              Menu
            </button>
          )}
        </div>
        {caller && <Navigation current={section} />}
      </header>
      <main tabIndex={-1}>
        <Banners connection={connection} />
        {caller && <Stale.Provider value={isInDoubt}>{content}</Stale.Provider>}
        {!caller && denial && <SignIn denial={denial} failure={failure} />}
        {!caller && connection.outage && <Head title="Waiting for a connection" />}
      </main>
      {caller && <Overlays key={identity} />}
      {caller && denial && <SignInAgain denial={denial} />}
    </>
  );
}

function start(failure?: Error): void {
  render(
    <QueryClientProvider client={client}>
      <App failure={failure} />
    </QueryClientProvider>,
    document.body,
  );
}

finishSignIn().then(() => start(), start);
