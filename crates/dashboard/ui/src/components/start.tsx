// A form that is made from the inputs of a workflow.

import type { JSX } from 'preact';
import { post } from '../api';
import type { Started, Workflow } from '../api.generated';
import { stringify } from '../json';
import { go, sessionLink } from '../location';
import { Form } from './actions';
import { type Entries, Field, parseField } from './forms';

type Input = NonNullable<Workflow['inputs']>[number];

// The prefix keeps inputs apart from the form's own fields.
const fieldName = ({ name }: Input) => `input.${name}`;

// The default as its field has it. A text area knows only one kind of line end.
function presetOf({ type, default: value }: Input): string {
  if (type === 'string') return String(value ?? '').replace(/\r\n?/g, '\n');
  return value === undefined ? '' : stringify(value);
}

function InputField(input: Input): JSX.Element {
  const { name, type, required, description } = input;
  const isJson = ['list', 'object', 'any'].includes(type);
  const preset = presetOf(input);
  const hint = [description, isJson ? `${type}, as JSON` : type, !required && 'optional'].filter(Boolean).join(' · ');
  const common = { label: name, name: fieldName(input), value: preset, hint, required };
  if (type === 'boolean')
    return (
      <Field
        {...common}
        value={preset || 'false'}
        options={[
          ['false', 'no'],
          ['true', 'yes'],
        ]}
      />
    );
  // A field for numbers would round those with many digits.
  return <Field {...common} rows={isJson || type === 'string' ? 2 : undefined} code={type !== 'string'} />;
}

// An empty field leaves its input to the default, except that a text can be empty.
function inputOf(inputs: Input[], entries: Entries): object {
  const given = inputs.flatMap((input) => {
    const text = entries[fieldName(input)] ?? '';
    if (text && text === presetOf(input)) return [[input.name, input.default]];
    if (input.type === 'string') return text || input.default ? [[input.name, text]] : [];
    return text.trim() ? [[input.name, parseField(input.name, text)]] : [];
  });
  return Object.fromEntries(given);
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

export function StartForm({ workflow: { name, inputs } }: { workflow: Workflow }): JSX.Element {
  const start = async (entries: Entries) => {
    const input = inputs ? inputOf(inputs, entries) : parseField('The input', entries.input || 'null');
    const { id } = await post<Started>('/v1/sessions', { workflow: name, input, labels: labelsOf(entries.labels) });
    go(sessionLink(id));
  };
  return (
    <Form submit="Start" onSubmit={start}>
      <div class="inputs">
        {inputs?.map((input) => <InputField key={input.name} {...input} />) ?? (
          <Field label="Input" name="input" value="{}" hint="any JSON" rows={4} code />
        )}
        <Field label="Labels" name="labels" hint="key=value, separated by commas · optional" />
      </div>
    </Form>
  );
}
