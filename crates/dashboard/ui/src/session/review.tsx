// What is said about a session: its scores, and for a trial where it has left what its original has recorded.

import type { JSX } from 'preact';
import { may, post } from '../api';
import type * as Api from '../api.generated';
import { Ask } from '../components/actions';
import { Field, parseNumber } from '../components/forms';
import { Panel, Time } from '../components/layout';
import { evaluationLink, TRIAL_LABEL } from '../components/sessions';
import { Table } from '../components/table';
import { sessionLink } from '../location';

const FINDINGS: Record<string, string> = {
  missing: 'not recorded, so not made',
  differs: 'got the result of another request',
  unchecked: 'got the result of its name, whatever it was given',
  assumed: 'not decided, so taken as approved',
  read: 'read memory as it is now',
};

// A score is stored as a double, and this is its shortest exact form.
export const scoreText = (score?: Api.Score): string | undefined => score && String(Number(score.value));

export function Findings({ findings }: { findings: Api.TrialFinding[] }): JSX.Element {
  return (
    <Table
      rows={findings.map((finding, place) => ({ ...finding, place }))}
      keyOf={({ place }) => String(place)}
      empty="Every call has had its recorded result."
      columns={[
        ['Finding', (finding) => FINDINGS[finding.kind] ?? finding.kind, 'text'],
        ['Call', (finding) => finding.name, 'text'],
        ['Input', (finding) => finding.input, 'text'],
      ]}
    />
  );
}

export function AskScore({ url }: { url: string }): JSX.Element | null {
  if (!may('sessions.score')) return null;
  return (
    <Ask
      label="Score"
      title="Score this session"
      submit="Save"
      onSubmit={async ({ name, value: text = '', comment }) => {
        const value = text.trim() ? parseNumber('The value', text) : null;
        await post(`${url}/scores`, { name, value, comment });
        return value ? `Scored ${name} with ${value}.` : `Removed the score ${name}.`;
      }}
    >
      <Field label="Name" name="name" placeholder="helpful" required />
      <Field label="Value" name="value" code hint="A number. Leave it empty to remove the score." />
      <Field label="Comment" name="comment" rows={3} />
    </Ask>
  );
}

export function Review({ session: { id, scores, trial, labels } }: { session: Api.Description }): JSX.Element {
  const evaluation = labels[TRIAL_LABEL];
  return (
    <>
      {trial && (
        <Panel
          title="Trial"
          aside={
            <span class="row">
              <a href={sessionLink(trial.original)}>Its original</a>
              {evaluation &&
                evaluation !== id && [
                  ' · ',
                  <a key="link" href={evaluationLink(evaluation)}>
                    Its evaluation
                  </a>,
                ]}
            </span>
          }
        >
          <Findings findings={trial.findings} />
        </Panel>
      )}
      {scores && (
        <Panel title="Scores">
          <Table
            rows={Object.entries(scores)}
            keyOf={([name]) => name}
            columns={[
              ['Name', ([name]) => name, 'text'],
              ['Value', ([, score]) => scoreText(score), 'number'],
              ['Comment', ([, score]) => score.comment, 'text'],
              ['By', ([, score]) => (score.by === 'anonymous' ? null : score.by), 'text'],
              ['When', ([, score]) => <Time at={score.at} />],
            ]}
          />
        </Panel>
      )}
    </>
  );
}
