// The views of a session beside its conversation and its waterfall: the path taken, the profile and the events.

import type { JSX } from 'preact';
import { get, may, post } from '../api';
import type * as Api from '../api.generated';
import { Act } from '../components/actions';
import { Graph, type Visit } from '../components/graph';
import { Meter, Notice, Pager, Panel, Stat, State, Time, toneOf } from '../components/layout';
import { Await } from '../components/loaded';
import { briefly } from '../components/sessions';
import { Table } from '../components/table';
import { Json, Large } from '../components/values';
import { count, ms, percent, plural, sum, took, usd, words } from '../format';
import { useLoad } from '../load';
import { changed, go, sessionLink } from '../location';
import { beganAt, deciderOf, type SessionEvent, type SessionStore } from './store';
import { Fold } from './turns';

const EVENTS_SHOWN = 100;
// The state of a node that has run several times is the first of these that a run has.
const URGENCY = ['failed', 'running', 'ready', 'backoff', 'waiting', 'canceled', 'completed'];

type Props = { store: SessionStore; query: URLSearchParams };

// Forks the session after an event, and opens the new session.
async function fork({ url }: SessionStore, at: number): Promise<string> {
  const { id } = await post<Api.Started>(`${url}/fork`, { at });
  go(sessionLink(id));
  return `Forked it after event ${at} as ${id}.`;
}

export function PathTaken({ store }: Props): JSX.Element {
  const visits = new Map<number, Visit>();
  const begun = store.steps.filter(({ status }) => URGENCY.includes(status));
  for (const [node = -1, runs] of Map.groupBy(begun, (step) => step.node)) {
    const step = runs.reduce((a, b) => (URGENCY.indexOf(b.status) < URGENCY.indexOf(a.status) ? b : a));
    const duration = ms(sum(runs, (run) => took(beganAt(run), run.ended_at)));
    const times = runs.length > 1 ? `${count(runs.length)} × · ` : '';
    const note = times + (step.status === 'completed' ? duration : step.status);
    visits.set(node, { tone: toneOf(step.status), note, href: changed({ view: 'waterfall', step: step.id }) });
  }
  return (
    <Panel title="Path taken">
      {store.graph ? <Graph nodes={store.graph} visits={visits} /> : <p class="empty loading">Loading …</p>}
    </Panel>
  );
}

export function Profile({ store }: Props): JSX.Element {
  const loaded = useLoad(['profile', store.id], (signal) => get<Api.Profile>(`${store.url}/profile`, signal));
  const share = (value: number, isLarge: boolean) => (
    <span class="share">
      <Meter share={value} tone={isLarge ? 'wait' : 'busy'} /> {percent(value, 0)}
    </span>
  );
  return (
    <Await loaded={loaded}>
      {({ work_ms: work, wait_ms: wait, waits, steps, sessions, truncated }) => {
        const [slowest] = steps;
        const [dearest] = steps.toSorted((a, b) => b.cost_microusd - a.cost_microusd);
        return (
          <>
            <div class="stats">
              <Stat label="Working" value={ms(work)}>
                in {plural(sessions, 'session')}
              </Stat>
              <Stat label="Waiting" value={ms(wait)}>
                {Object.entries(waits)
                  .sort(([, a], [, b]) => b - a)
                  .map(([kind, time]) => `${words(kind)} ${ms(time)}`)
                  .join(', ')}
              </Stat>
              {slowest && (
                <Stat label="Most time" value={percent(slowest.time_share, 0)} tone={slowest.bottleneck && 'wait'}>
                  {slowest.step}
                </Stat>
              )}
              {dearest?.cost_microusd ? (
                <Stat label="Most cost" value={percent(dearest.cost_share, 0)} tone={dearest.costly && 'wait'}>
                  {dearest.step}
                </Stat>
              ) : null}
            </div>
            <Panel title="Where time and money went">
              <Notice tone="wait">{truncated && 'The session is too large for all of it to be counted.'}</Notice>
              <Table
                rows={steps}
                keyOf={({ workflow, step, kind }) => `${workflow} ${step} ${kind}`}
                empty="No step has begun."
                columns={[
                  [
                    'Step',
                    (row) => (
                      <>
                        {row.step} {row.bottleneck && <State name="bottleneck" tone="wait" />}
                        <small>
                          {row.workflow} · {row.kind}
                        </small>
                      </>
                    ),
                    'text',
                  ],
                  [
                    'Runs',
                    (row) => count(row.runs) + (row.failed_attempts ? ` (${count(row.failed_attempts)} failed)` : ''),
                    'number',
                  ],
                  ['Work', (row) => ms(row.work_ms), 'number'],
                  ['Wait', (row) => ms(row.wait_ms), 'number'],
                  ['Share of time', (row) => share(row.time_share, row.bottleneck)],
                  ['Tokens', (row) => count(row.tokens_in + row.tokens_out), 'number'],
                  ['Cost', (row) => usd(row.cost_microusd), 'number'],
                  ['Share of cost', (row) => share(row.cost_share, row.costly)],
                ]}
              />
            </Panel>
          </>
        );
      }}
    </Await>
  );
}

function summarize({ data }: SessionEvent): string {
  if (data.error) return briefly(data.error);
  const decider = deciderOf(data) && `by ${deciderOf(data)}`;
  return [data.report?.provider, data.name, data.decision, decider, data.child, data.reason].filter(Boolean).join(', ');
}

export function Events({ store, query }: Props): JSX.Element {
  const end = Number(query.get('cursor')) || store.events.length;
  const begin = Math.max(0, end - EVENTS_SHOWN);
  const details = (event: SessionEvent) => (
    <>
      {summarize(event)}
      <Fold title="Data">
        <Json value={event.data} />
        {event.data.value_url && <Large url={event.data.value_url} />}
      </Fold>
    </>
  );
  return (
    <Panel title="Events" aside={<span class="quiet">newest first</span>}>
      <Table
        rows={store.events.slice(begin, end).reverse()}
        keyOf={(event) => event.hash}
        empty={store.events.length === 0 ? <span class="loading">Loading …</span> : 'There are no events here.'}
        columns={[
          ['No.', (event) => event.seq, 'number'],
          ['Time', (event) => <Time at={event.at} />],
          ['Event', (event) => words(event.type)],
          ['Step', (event) => event.step, 'text'],
          ['Details', details, 'text'],
          // The copy of a trial would call tools for real.
          may('sessions.fork') &&
            !store.description?.trial && [
              'Fork',
              ({ seq }) => (
                <Act subject={`Fork after event ${seq}`} action={() => fork(store, seq)}>
                  Fork<span class="unseen"> after event {seq}</span>
                </Act>
              ),
              'actions',
            ],
        ]}
      />
      <Pager query={query} next={begin > 0 ? String(begin) : null} />
    </Panel>
  );
}
