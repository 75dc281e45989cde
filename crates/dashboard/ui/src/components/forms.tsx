// Fields, forms and dialogs. Fields keep their own state, so a refresh never disturbs what a user is typing.

import type { ComponentChildren, JSX } from 'preact';
import { useEffect, useId, useLayoutEffect, useRef, useState } from 'preact/hooks';
import { parse } from '../json';
import { useAction } from '../load';
import { changed, go } from '../location';
import { type Children, Notice } from './layout';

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
  // With `rows` it is a text area, and with `options` a choice.
  rows?: number;
  options?: [value: string, text: string][];
  code?: boolean;
};

export function Field({
  label,
  value,
  hint,
  rows,
  options,
  code,
  type = 'text',
  step,
  ...rest
}: FieldProps): JSX.Element {
  const id = useId();
  const [text, setText] = useState(String(value ?? ''));
  const common = {
    ...rest,
    id,
    value: text,
    onInput: ({ currentTarget }: { currentTarget: { value: string } }) => setText(currentTarget.value),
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
          <input {...common} type={type as 'text'} step={step} min={step && 0} />
        ))}
      {hint && <small id={`${id}-hint`}>{hint}</small>}
    </div>
  );
}

// Reads the JSON of a field without rounding its numbers.
export function parseField(label: string, text = ''): unknown {
  try {
    return parse(text);
  } catch (error) {
    throw new Error(`${label} is not JSON: ${(error as Error).message}`);
  }
}

const readForm = (form: HTMLFormElement) => Object.fromEntries(new FormData(form)) as Entries;

function entriesOf(event: SubmitEvent): Entries {
  event.preventDefault();
  return readForm(event.currentTarget as HTMLFormElement);
}

type FormProps = Children & {
  submit: string;
  // `edited` has only the entries that differ from those with which the form was opened.
  onSubmit: (entries: Entries, edited: Entries) => Promise<unknown>;
  onCancel?: () => void;
  danger?: boolean;
  // Further buttons.
  beside?: ComponentChildren;
};

// A form that shows why its request has failed, and keeps what was entered.
export function Form({ submit, onSubmit, onCancel, danger, beside, children }: FormProps): JSX.Element {
  const { run, isBusy, error } = useAction();
  const form = useRef<HTMLFormElement>(null);
  const initial = useRef<Entries>({});
  useLayoutEffect(() => {
    if (form.current) initial.current = readForm(form.current);
  }, []);
  const submitted = (event: SubmitEvent) => {
    const entries = entriesOf(event);
    const edited = Object.entries(entries).filter(([name, text]) => text !== initial.current[name]);
    run(() => onSubmit(entries, Object.fromEntries(edited)));
  };
  return (
    <form ref={form} class="stack" onSubmit={submitted}>
      {children}
      <Notice>{error}</Notice>
      <div class="row">
        <button type="submit" class={danger ? 'danger' : 'primary'} aria-disabled={isBusy}>
          {submit}
        </button>
        {onCancel && (
          <button type="button" onClick={onCancel}>
            Back
          </button>
        )}
        {beside}
      </div>
    </form>
  );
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

function Dialog({ title, onClose, children }: Children & { title: string; onClose: () => void }): JSX.Element {
  const dialog = useRef<HTMLDialogElement>(null);
  useEffect(() => dialog.current?.showModal(), []);
  return (
    <dialog ref={dialog} aria-label={title} onClose={onClose}>
      <h2>{title}</h2>
      {children}
    </dialog>
  );
}

type AskProps = Omit<FormProps, 'submit' | 'onCancel'> & { label: string; title: string; submit?: string };

// A button that opens a form in a dialog.
export function Ask({ label, title, submit = label, onSubmit, ...form }: AskProps): JSX.Element {
  const [isOpen, setOpen] = useState(false);
  const button = useRef<HTMLButtonElement>(null);
  // Closing the dialog, instead of just removing it, gives the focus back to the button.
  const close = () => (button.current?.nextElementSibling as HTMLDialogElement | null)?.close();
  return (
    <>
      <button ref={button} type="button" onClick={() => setOpen(true)}>
        {label}
      </button>
      {isOpen && (
        <Dialog title={title} onClose={() => setOpen(false)}>
          <Form {...form} submit={submit} onCancel={close} onSubmit={(...given) => onSubmit(...given).then(close)} />
        </Dialog>
      )}
    </>
  );
}

type ActProps = Children & { action: () => Promise<unknown>; primary?: boolean; disabled?: boolean };

// A button that sends its request at once.
export function Act({ action, primary, disabled, children }: ActProps): JSX.Element {
  const { run, isBusy, error } = useAction();
  // The second click of a double click is no second request.
  const clicked = (event: MouseEvent) => event.detail > 1 || run(action);
  return (
    <>
      <button
        type="button"
        class={primary ? 'primary' : undefined}
        disabled={disabled}
        aria-disabled={isBusy}
        onClick={clicked}
      >
        {children}
      </button>
      <Notice>{error}</Notice>
    </>
  );
}
