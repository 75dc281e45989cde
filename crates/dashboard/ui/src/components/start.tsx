// A form that is made from the inputs of a workflow.

import type { JSX } from 'preact';
import { useState } from 'preact/hooks';
import { exchange, get, may, path } from '../api';
import type { Description, Started, Workflow } from '../api.generated';
import { stringify } from '../json';
import { go, sessionLink } from '../location';
import { Form } from './actions';
import { type Entries, Field, parseField, parseNumber } from './forms';
import { Notice } from './layout';

type Input = NonNullable<Workflow['inputs']>[number];

const ROWS_MAX = 8;
const YES_NO: [string, string][] = [
  ['false', 'no'],
  ['true', 'yes'],
];
// Stands for the whole input of a workflow that declares none. No declared input has this name.
const WHOLE: Input = { name: '', type: 'any', required: false, default: {} };

const nameOf = ({ version }: { version?: number }) => (version ? `version ${version}` : 'the built-in workflow');

// The prefix keeps inputs apart from the form's own fields.
const fieldName = ({ name }: Input) => `input.${name}`;

// The default as its field has it. A text area knows only one kind of line end.
function presetOf({ type, default: value }: Input): string {
  if (type === 'string') return String(value ?? '').replace(/\r\n?/g, '\n');
  return value === undefined ? '' : stringify(value);
}

function InputField({ input, isDropped }: { input: Input; isDropped: boolean }): JSX.Element {
  const { name, type, required, description } = input;
  const isJson = ['list', 'object', 'any'].includes(type);
  const kind = type === 'any' ? 'any JSON' : isJson ? `${type}, as JSON` : type;
  const hint = isDropped
    ? 'The workflow no longer has this input, so it is not sent.'
    : [description, kind, !required && 'optional'].filter(Boolean).join(' · ');
  const common = { label: name || 'Input', name: fieldName(input), hint, required: required && !isDropped };
  if (type === 'boolean') return <Field {...common} follows value={presetOf(input) || 'false'} options={YES_NO} />;
  const lines = Math.max(input === WHOLE ? 4 : 2, Math.min(ROWS_MAX, presetOf(input).split('\n').length));
  const rows = isJson || type === 'string' ? lines : undefined;
  return <Field {...common} follows value={presetOf(input)} rows={rows} code={type !== 'string'} />;
}

// An empty field leaves its input to the default, except that a text can be empty.
function given(input: Input, entries: Entries): unknown {
  const { name, type } = input;
  const text = entries[fieldName(input)] ?? '';
  if (text && text === presetOf(input)) return input.default;
  if (type === 'string') return text;
  if (!text.trim()) return undefined;
  return type === 'number' || type === 'integer' ? parseNumber(name, text) : parseField(name || 'The input', text);
}

function labelsOf(text = ''): Record<string, string> {
  const pairs = text
    .split(',')
    .filter((pair) => pair.trim())
    .map((pair) => {
      const [, key, value] = /^\s*([^=]+?)\s*=\s*(.*?)\s*$/.exec(pair) ?? [];
      if (!key) throw new Error(`Labels: expected key=value; found "${pair.trim()}"`);
      return [key, value];
    });
  return Object.fromEntries(pairs);
}

// The node starts the latest version, which may be younger than the form.
async function checkIsLatest({ name, definition }: Workflow): Promise<void> {
  const latest = await get<Workflow>(path`/v1/workflows/${name}`);
  if (latest.definition !== definition)
    throw new Error(`The workflow has changed to ${nameOf(latest)}. Check the fields, and press Start again.`);
}

// Which version a session has got, as the end of a sentence. It has started, whether or not that can be read.
async function versionOf(id: string, shown: Workflow): Promise<string> {
  if (!may('sessions.read')) return '';
  const session = await get<Description>(path`/v1/sessions/${id}/describe`).catch(() => undefined);
  if (!session) return '';
  return ` with ${nameOf(session)}${session.definition === shown.definition ? '' : `, not ${nameOf(shown)}`}`;
}

export function StartForm({ workflow }: { workflow: Workflow }): JSX.Element {
  const { name, definition } = workflow;
  const inputs = workflow.inputs ?? [WHOLE];
  const [firstDefinition] = useState(definition);
  // The inputs into which something was typed, by name.
  const [typed, setTyped] = useState(new Map<string, Input>());
  const [started, setStarted] = useState<string>();
  const dropped = [...typed.values()].filter((old) => !inputs.some((input) => input.name === old.name));
  const noteTyping = ({ target }: Event) => {
    const input = inputs.find((known) => fieldName(known) === (target as HTMLInputElement).name);
    if (input) setTyped((earlier) => new Map(earlier).set(input.name, input));
  };
  const start = async (entries: Entries) => {
    // Defaults are left to the node, so that a request that is sent again is the same even if they have changed.
    const sent = inputs.filter((input) => input.required || typed.has(input.name));
    const input = workflow.inputs
      ? Object.fromEntries(sent.map((input) => [input.name, given(input, entries)]))
      : (given(WHOLE, entries) ?? null);
    const request = { workflow: name, input, labels: labelsOf(entries.labels) };
    await checkIsLatest(workflow);
    const { answer, status } = await exchange<Started>('POST', '/v1/sessions', request);
    const { id } = answer;
    const done = status === 200 ? `${id} had already started` : `Started ${id}`;
    const outcome = `${done}${await versionOf(id, workflow)}.`;
    if (may('sessions.read')) go(sessionLink(id));
    else setStarted(id);
    return outcome;
  };
  return (
    <Form submit="Start" subject={`Start ${name}`} onSubmit={start}>
      <Notice tone="wait">
        {definition !== firstDefinition &&
          `The form now shows ${nameOf(workflow)}. What you have typed stays; other fields have its defaults.`}
      </Notice>
      <div class="inputs" onInput={noteTyping}>
        {[...inputs, ...dropped].map((input) => (
          <InputField key={input.name} input={input} isDropped={dropped.includes(input)} />
        ))}
        <Field label="Labels" name="labels" hint="key=value, separated by commas · optional" />
      </div>
      {started && (
        <p>
          The last session that you have started: <span class="id">{started}</span>
        </p>
      )}
    </Form>
  );
}
