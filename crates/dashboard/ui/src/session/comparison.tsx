// A session and its trials, side by side.

import type { JSX } from 'preact';
import type * as Api from '../api.generated';
import { Difference } from '../components/difference';
import { Empty, Facts, State } from '../components/layout';
import { Await } from '../components/loaded';
import { evaluationLink, TRIAL_LABEL } from '../components/sessions';
import { Value } from '../components/values';
import { count, ms, NONE, percent, plural, took, usd } from '../format';
import { isSame, stringify } from '../json';
import { useLoad } from '../load';
import { sessionLink } from '../location';
import { Findings, scoreText } from './review';
import { findSession, hasEnded, type SessionStore } from './store';
import { Failed, Fold, Labelled } from './turns';

// Comparisons refresh rarely, because each session in them takes a request of its own.
export const COMPARISON_REFRESH_MS = 10_000;

// The original is null if it has been removed.
export type Pair = { original: Api.Session | null; trial: Api.Session };
export type Verdict = 'same' | 'changed' | 'not compared' | 'under way';

// How long a session took, less its waits for people if the node reports them.
export const workingMs = ({ working_ms: working, created_at: from, ended_at: until }: Api.Session): number =>
  Number(working ?? took(from, until));
export const tokensOf = ({ usage }: Api.Session): number => usage.tokens_in + usage.tokens_out;

export function verdictOf({ original, trial }: Pair): Verdict {
  if (!hasEnded(trial)) return 'under way';
  if (!original) return 'not compared';
  if (original.status !== trial.status || original.error?.code !== trial.error?.code) return 'changed';
  if (original.output_url || trial.output_url) return 'not compared';
  return isSame(original.output, trial.output) ? 'same' : 'changed';
}

// By how much a figure differs from that of the original, such as "+12 %".
export function change(from: number, to: number): string | undefined {
  if (from === 0 || Math.abs(to / from - 1) < 0.005) return undefined;
  return `${to > from ? '+' : '−'}${percent(Math.abs(to / from - 1), 0)}`;
}

export const scoreNames = (sessions: (Api.Session | null)[]): string[] =>
  [...new Set(sessions.flatMap((session) => Object.keys(session?.scores ?? {})))].sort();

export const scoreOf = ({ scores = {} }: Api.Session, name: string): Api.Score | undefined =>
  Object.hasOwn(scores, name) ? scores[name] : undefined;

function Answer({ session: { status, error, output, output_url: url } }: { session: Api.Session }): JSX.Element {
  if (error) return <Failed error={error} />;
  if (status !== 'completed') return <p class="quiet">No output yet.</p>;
  return <Value value={output} url={url} name="output" />;
}

function Changes({ before, after }: { before: unknown; after: unknown }): JSX.Element {
  const isProse = typeof before === 'string' && typeof after === 'string';
  return (
    <Fold title="Differences from the original">
      <Difference
        before={isProse ? before : stringify(before)}
        after={isProse ? after : stringify(after)}
        isProse={isProse}
      />
    </Fold>
  );
}

// `original` is given for a trial.
type SideProps = { session: Api.Session; original?: Api.Session | null; scores: string[]; namesEvaluation?: boolean };

function Side({ session, original, scores, namesEvaluation }: SideProps): JSX.Element {
  const { id, status, version, workflow, labels } = session;
  const verdict = original === undefined ? undefined : verdictOf({ original, trial: session });
  const title = verdict ? 'Trial' : 'Original';
  const evaluation = namesEvaluation && labels[TRIAL_LABEL] !== id && labels[TRIAL_LABEL];
  const findings = (verdict && session.trial?.findings) || [];
  const figure = (figureOf: (session: Api.Session) => number, show: (value: number) => string) => (
    <>
      {show(figureOf(session))}{' '}
      {original && hasEnded(session) && <small>{change(figureOf(original), figureOf(session))}</small>}
    </>
  );
  return (
    <article class="side" aria-label={`${title} ${id}`}>
      <div class="stack tight">
        <p class="line">
          <strong>{title}</strong>
          <State name={status} />
          {verdict && verdict !== 'under way' && (
            <State name={verdict} tone={verdict === 'changed' ? 'wait' : 'quiet'} />
          )}
          {evaluation && (
            <a class="chip" href={evaluationLink(evaluation)}>
              {evaluation}
            </a>
          )}
        </p>
        <div class="session">
          <a href={sessionLink(id)}>
            {workflow}
            {version && `, version ${version}`} <span class="id">{id}</span>
          </a>
        </div>
      </div>
      <Facts
        facts={[
          ['Cost', figure(({ usage }) => usage.cost_microusd, usd)],
          ['Time', figure(workingMs, ms)],
          ['Tokens', figure(tokensOf, count)],
          ...scores.map((name): [string, string] => [`Score: ${name}`, scoreText(scoreOf(session, name)) ?? NONE]),
        ]}
      />
      <div class="stack tight">
        <Labelled label={session.error ? 'Failure' : 'Output'}>
          <Answer session={session} />
        </Labelled>
        {verdict === 'changed' && status === 'completed' && original?.status === 'completed' && (
          <Changes before={original.output} after={session.output} />
        )}
        {findings.length > 0 && (
          <Fold title={plural(findings.length, 'finding')}>
            <Findings findings={findings} />
          </Fold>
        )}
      </div>
    </article>
  );
}

type Props = { original: Api.Session | null; trials: Api.Session[]; namesEvaluation?: boolean };

export function Comparison({ original, trials, namesEvaluation }: Props): JSX.Element {
  const scores = scoreNames([original, ...trials]);
  return (
    <div class="sides">
      {original ? <Side session={original} scores={scores} /> : <Empty>The original has been removed.</Empty>}
      {trials.map((trial) => (
        <Side key={trial.id} session={trial} original={original} scores={scores} namesEvaluation={namesEvaluation} />
      ))}
    </div>
  );
}

// The view of a session that has trials, or is one.
export function Trials({ store: { id, description } }: { store: SessionStore }): JSX.Element {
  const originalId = description?.trial?.original ?? id;
  const read = async (signal: AbortSignal) => {
    const original = await findSession(originalId, signal);
    const ids = new Set([...(original?.trials ?? []), id].filter((other) => other !== originalId));
    const trials = await Promise.all([...ids].map((trial) => findSession(trial, signal)));
    return { original, trials: trials.filter((trial) => trial !== null), asked: ids.size };
  };
  const loaded = useLoad(['trials', id, originalId], read, { everyMs: COMPARISON_REFRESH_MS });
  return (
    <Await loaded={loaded}>
      {({ original, trials, asked }) => (
        <section class="panel" aria-label="Trials">
          {asked === 0 && (
            <Empty>
              It has no trials. <code>orchestra eval {id}</code> starts one.
            </Empty>
          )}
          {asked > 0 && <Comparison original={original} trials={trials} namesEvaluation />}
          {asked > trials.length && <p class="quiet">Removed since: {plural(asked - trials.length, 'trial')}.</p>}
        </section>
      )}
    </Await>
  );
}
