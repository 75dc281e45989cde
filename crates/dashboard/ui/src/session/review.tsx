// What is said about a session: its scores, and for a trial where it has left what its original has recorded.

import type { JSX } from 'preact';
import { may, post } from '../api';
import type * as Api from '../api.generated';
import { Ask } from '../components/actions';
import { Field } from '../components/forms';
import { Panel, Time } from '../components/layout';
import { Table } from '../components/table';
import { sessionLink } from '../location';

const FINDINGS: Record<string, string> = {
  missing: 'not recorded, so not made',
  differs: 'got the result of another request',
  unchecked: 'got the result of its name, whatever it was given',
  assumed: 'not decided, so taken as approved',
  read: 'read memory as it is now',
};

export function AskScore({ url }: { url: string }): JSX.Element | null {
  if (!may('sessions.score')) return null;
  return (
    <Ask
      label="Score"
      title="Score this session"
      submit="Save"
      onSubmit={({ name, value, comment }) =>
        post(`${url}/scores`, { name, value: value ? Number(value) : null, comment })
      }
    >
      <Field label="Name" name="name" placeholder="helpful" required />
      <Field label="Value" name="value" type="number" step="any" hint="Leave it empty to remove the score." />
      <Field label="Comment" name="comment" rows={3} />
    </Ask>
  );
}

export function Review({ session: { scores, trial } }: { session: Api.Description }): JSX.Element {
  return (
    <>
      {trial && (
        <Panel title="Trial" aside={<a href={sessionLink(trial.original)}>Its original</a>}>
          <Table
            rows={trial.findings}
            keyOf={(finding) => JSON.stringify(finding)}
            empty="Every call has had its recorded result."
            columns={[
              ['Finding', (of) => FINDINGS[of.kind] ?? of.kind],
              ['Call', (of) => of.name, 'text'],
              ['Input', (of) => of.input, 'text'],
            ]}
          />
        </Panel>
      )}
      {scores && (
        <Panel title="Scores">
          <Table
            rows={Object.entries(scores)}
            keyOf={([name]) => name}
            columns={[
              ['Name', ([name]) => name, 'text'],
              ['Value', ([, score]) => String(score.value), 'number'],
              ['Comment', ([, score]) => score.comment, 'text'],
              ['By', ([, score]) => score.by, 'text'],
              ['When', ([, score]) => <Time at={score.at} />],
            ]}
          />
        </Panel>
      )}
    </>
  );
}
