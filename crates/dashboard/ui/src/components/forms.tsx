// Fields. They keep their own state, so a refresh never disturbs what a user is typing.

import type { JSX } from 'preact';
import { useId, useState } from 'preact/hooks';
import { Literal, parse } from '../json';
import { mistakeIn } from '../json-mistake';
import { changed, go } from '../location';
import type { Children } from './layout';

export type Entries = Record<string, string>;

type FieldProps = {
  label: string;
  name: string;
  value?: string | number | null;
  hint?: string;
  placeholder?: string;
  required?: boolean;
  type?: 'text' | 'password' | 'number' | 'datetime-local' | 'search';
  step?: number | 'any';
  min?: number;
  max?: number;
  // With `rows` it is a text area, and with `options` a choice.
  rows?: number;
  options?: [value: string, text: string][];
  code?: boolean;
  // Shows each new `value`, until something is typed.
  follows?: boolean;
};

export function Field({
  label,
  value,
  hint,
  rows,
  options,
  code,
  follows,
  type = 'text',
  step,
  min = step ? 0 : undefined,
  ...rest
}: FieldProps): JSX.Element {
  const id = useId();
  const [first] = useState(value);
  const [typed, setTyped] = useState<string>();
  const common = {
    ...rest,
    id,
    value: typed ?? String((follows ? value : first) ?? ''),
    onInput: ({ currentTarget }: { currentTarget: { value: string } }) => setTyped(currentTarget.value),
    class: code ? 'code' : undefined,
    spellcheck: !code,
    'aria-describedby': hint && `${id}-hint`,
  };
  return (
    <div class="field">
      <label for={id}>{label}</label>
      {options && (
        <select {...common}>
          {options.map(([key, name]) => (
            <option key={key} value={key}>
              {name}
            </option>
          ))}
        </select>
      )}
      {!options &&
        (rows ? (
          <textarea {...common} rows={rows} />
        ) : (
          <input {...common} type={type as 'text'} step={step} min={min} />
        ))}
      {hint && <small id={`${id}-hint`}>{hint}</small>}
    </div>
  );
}

// Reads the JSON of a field without rounding its numbers.
export function parseField(label: string, text = ''): unknown {
  try {
    return parse(text);
  } catch {
    throw new Error(`${label} is not JSON. See ${mistakeIn(text) ?? 'how deeply it is nested'}`);
  }
}

// Reads a number with all its digits, which a field of the type `number` may round.
export function parseNumber(label: string, text: string): Literal {
  const [, sign, whole, fraction = '', power = ''] = /^(?:\+|(-))?(\d*)(\.\d+)?(e[+-]?\d+)?$/i.exec(text.trim()) ?? [];
  if (!(whole || fraction) || !Number.isFinite(Number(text)))
    throw new Error(`${label} has to be a number, such as 12 or 0.5.`);
  return new Literal(`${sign ?? ''}${whole?.replace(/^0+/, '') || 0}${fraction}${power}`);
}

export const readForm = (form: HTMLFormElement): Entries => Object.fromEntries(new FormData(form)) as Entries;

export function entriesOf(event: SubmitEvent): Entries {
  event.preventDefault();
  return readForm(event.currentTarget as HTMLFormElement);
}

type SearchProps = Children & { query: URLSearchParams; submit?: string; onSearch?: (entries: Entries) => void };

// Fields that show parameters of the address, and by default set them.
export function Search({
  query,
  submit = 'Search',
  onSearch = (entries) => go(changed(entries)),
  children,
}: SearchProps): JSX.Element {
  return (
    <search key={String(query)}>
      <form class="fields" onSubmit={(event) => onSearch(entriesOf(event))}>
        {children}
        <button type="submit" class="primary">
          {submit}
        </button>
      </form>
    </search>
  );
}
