// The evaluations that `orchestra eval` has run, and for each its trials beside their originals.

import type { JSX } from 'preact';
import type * as Api from '../api.generated';
import { Empty, Head, Missing, Notice, Pager, Panel, Tabs, Time } from '../components/layout';
import { Await } from '../components/loaded';
import { evaluationLink, findSessions, TRIAL_LABEL } from '../components/sessions';
import { Table } from '../components/table';
import { Value } from '../components/values';
import { count, ms, plural, sum, usd } from '../format';
import { stringify } from '../json';
import { useLoad } from '../load';
import { link, type PageProps } from '../location';
import {
  COMPARISON_REFRESH_MS,
  Comparison,
  change,
  type Pair,
  scoreNames,
  scoreOf,
  tokensOf,
  verdictOf,
  workingMs,
} from '../session/comparison';
import { findSession, hasEnded } from '../session/store';
import { Fold } from '../session/turns';

// These limits count sessions, so the children of trials use them up too.
const LISTED_MAX = 500;
const COMPARED_MAX = 100;
// The search for trials reads every session that it passes.
const LIST_REFRESH_MS = 30_000;
const MEAN = new Intl.NumberFormat('en', { maximumSignificantDigits: 6, useGrouping: false });

const isTrial = ({ trial, parent }: Api.SessionSummary) => trial !== undefined && !parent;

function NoEvaluations({ hasMore }: { hasMore: boolean }): JSX.Element {
  if (hasMore) return <>None among the latest sessions. The next page searches older ones.</>;
  return (
    <>
      There are no evaluations. <code>orchestra eval --workflow FILE</code> tries a changed workflow on past sessions.
    </>
  );
}

export function Evaluations({ query }: PageProps): JSX.Element {
  const filter = { trials: true, text: `${TRIAL_LABEL}=`, cursor: query.get('cursor') };
  const loaded = useLoad(['evaluations', filter], (signal) => findSessions(filter, LISTED_MAX, signal), {
    everyMs: LIST_REFRESH_MS,
  });
  const number = (trials: Api.SessionSummary[], counts: (trial: Api.SessionSummary) => boolean) =>
    trials.filter(counts).length || null;
  return (
    <>
      <Head title="Evaluations" about="Trials of a change on past sessions, beside their originals." />
      <Await loaded={loaded}>
        {(page) => (
          <>
            <Missing what="trials" from={[page]} />
            <div class="panel">
              <Table
                rows={[...Map.groupBy(page.sessions.filter(isTrial), ({ labels }) => labels[TRIAL_LABEL] ?? '')]}
                keyOf={([name]) => name}
                empty={<NoEvaluations hasMore={page.next_cursor !== null} />}
                columns={[
                  [
                    'Evaluation',
                    ([name]) => (
                      <a href={evaluationLink(name)}>
                        <strong>{name}</strong>
                      </a>
                    ),
                    'text',
                  ],
                  ['Workflow', ([, trials]) => [...new Set(trials.map(({ workflow }) => workflow))].join(', '), 'text'],
                  ['Started', ([, trials]) => <Time at={trials.at(-1)?.created_at} />],
                  ['Trials', ([, trials]) => count(trials.length), 'number'],
                  ['Under way', ([, trials]) => number(trials, (trial) => !hasEnded(trial)), 'number'],
                  ['Failed', ([, trials]) => number(trials, ({ status }) => status === 'failed'), 'number'],
                  ['Cost', ([, trials]) => usd(sum(trials, ({ usage }) => usage.cost_microusd)), 'number'],
                ]}
              />
            </div>
            {page.sessions.length > 0 && (page.next_cursor || filter.cursor) && (
              <p class="quiet">An evaluation may have further trials on another page, which are not counted here.</p>
            )}
            <Pager query={query} next={page.next_cursor} />
          </>
        )}
      </Await>
    </>
  );
}

async function getPairs(name: string, cursor: string | null, signal: AbortSignal) {
  const page = await findSessions({ label: `${TRIAL_LABEL}=${name}`, cursor }, COMPARED_MAX, signal);
  const read = async (summary: Api.SessionSummary): Promise<Pair[]> => {
    const originalId = summary.trial?.original ?? summary.id;
    const [original, trial] = await Promise.all([findSession(originalId, signal), findSession(summary.id, signal)]);
    return trial ? [{ original, trial }] : [];
  };
  return { page, pairs: (await Promise.all(page.sessions.filter(isTrial).map(read))).flat() };
}

type Row = { title: string; figures: [original: string, trial: string, change?: string] };

// Only pairs of which both have ended count, so that the two columns are about the same inputs.
function totalsOf(pairs: { original: Api.Session; trial: Api.Session }[]): Row[] {
  const [originals, trials] = [pairs.map(({ original }) => original), pairs.map(({ trial }) => trial)];
  const total = (title: string, figureOf: (session: Api.Session) => number, show: (value: number) => string): Row => {
    const [from, to] = [sum(originals, figureOf), sum(trials, figureOf)];
    return { title, figures: [show(from), show(to), change(from, to)] };
  };
  const completed = (sessions: Api.Session[]) =>
    `${count(sessions.filter(({ status }) => status === 'completed').length)} of ${count(sessions.length)}`;
  const mean = (sessions: Api.Session[], name: string) => {
    const scores = sessions.flatMap((session) => scoreOf(session, name) ?? []);
    if (scores.length === 0) return 'not scored';
    const text = MEAN.format(sum(scores, ({ value }) => Number(value)) / scores.length);
    return scores.length < sessions.length ? `${text} (${count(scores.length)} scored)` : text;
  };
  return [
    { title: 'Completed', figures: [completed(originals), completed(trials)] },
    ...scoreNames([...originals, ...trials]).map(
      (name): Row => ({ title: `Mean score: ${name}`, figures: [mean(originals, name), mean(trials, name)] }),
    ),
    total('Cost', ({ usage }) => usage.cost_microusd, usd),
    total('Time', workingMs, ms),
    total('Tokens', tokensOf, count),
  ];
}

function Totals({ pairs, isPart }: { pairs: Pair[]; isPart: boolean }): JSX.Element {
  const ended = pairs.flatMap(({ original, trial }) => (original && hasEnded(trial) ? [{ original, trial }] : []));
  const changed = ended.filter((pair) => verdictOf(pair) === 'changed').length;
  const compared = ended.filter((pair) => verdictOf(pair) !== 'not compared').length;
  const left = pairs.length - ended.length;
  return (
    <Panel title="Totals" aside={<span>{`${count(changed)} of ${plural(compared, 'answer')} changed`}</span>}>
      <Notice tone="wait">{isPart && 'The evaluation has further pages. These figures are of this one alone.'}</Notice>
      <Table
        rows={ended.length > 0 ? totalsOf(ended) : []}
        keyOf={({ title }) => title}
        empty="There is nothing to compare yet."
        columns={[
          ['Figure', ({ title }) => title, 'text'],
          ['Originals', ({ figures }) => figures[0], 'number'],
          ['Trials', ({ figures }) => figures[1], 'number'],
          ['Change', ({ figures }) => figures[2], 'number'],
        ]}
      />
      {left > 0 && <p class="quiet">Not counted: {plural(left, 'trial')} under way, or without an original.</p>}
    </Panel>
  );
}

function Case({ original, trial }: Pair): JSX.Element {
  const { input, input_url: url } = trial;
  return (
    <div class="panel">
      <Fold title="Input" hint={url ? undefined : stringify(input).replace(/\s+/g, ' ')}>
        <Value value={input} url={url} name="input" />
      </Fold>
      <Comparison original={original} trials={[trial]} />
    </div>
  );
}

// Which pairs each choice shows.
const CHOICES: Record<string, [string, (pair: Pair) => boolean]> = {
  '': ['All', () => true],
  changed: ['Changed', (pair) => verdictOf(pair) === 'changed'],
  failed: ['Failed', ({ trial }) => trial.status === 'failed'],
};

export function EvaluationPage({ name, query }: PageProps): JSX.Element {
  const cursor = query.get('cursor');
  const only = Object.keys(CHOICES).find((choice) => choice === query.get('only')) ?? '';
  const loaded = useLoad(['evaluation', name, cursor], (signal) => getPairs(name, cursor, signal), {
    everyMs: COMPARISON_REFRESH_MS,
  });
  return (
    <>
      <Head title={name} above={['Evaluations', link('/evaluations')]} />
      <Await loaded={loaded}>
        {({ page, pairs }) => {
          const isPart = Boolean(cursor || page.next_cursor);
          const shown = pairs.filter((pair) => CHOICES[only]?.[1](pair));
          const options = Object.entries(CHOICES).map(([choice, [text, has]]): [string, string] => [
            choice,
            `${text} (${count(pairs.filter(has).length)})`,
          ]);
          return (
            <>
              <Missing what="trials" from={[page]} />
              {pairs.length > 0 && <Totals pairs={pairs} isPart={isPart} />}
              {pairs.length > 0 && <Tabs label="Trials shown" parameter="only" current={only} options={options} />}
              {shown.map((pair) => (
                <Case key={pair.trial.id} {...pair} />
              ))}
              {shown.length === 0 && (
                <Empty>
                  {pairs.length > 0 || isPart
                    ? 'No trial on this page matches.'
                    : 'There is no evaluation of this name, or its trials have been removed.'}
                </Empty>
              )}
              <Pager query={query} next={page.next_cursor} />
            </>
          );
        }}
      </Await>
    </>
  );
}
