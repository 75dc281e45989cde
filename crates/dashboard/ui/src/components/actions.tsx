// The ways to ask for something: a form, a button, and a button that asks first. Each shows how its request has ended.

import type { ComponentChildren, JSX } from 'preact';
import { useEffect, useLayoutEffect, useRef, useState } from 'preact/hooks';
import { dismiss, useAction, useOutcomes, type Work } from '../action';
import { type Entries, entriesOf, readForm } from './forms';
import type { Children } from './layout';

// Why an action has failed. It comes into view, wherever the page is scrolled to.
export function Refusal({ text }: { text?: string }): JSX.Element | null {
  const notice = useRef<HTMLParagraphElement>(null);
  useEffect(() => notice.current?.scrollIntoView({ block: 'nearest' }), [text]);
  if (!text) return null;
  return (
    <p ref={notice} class="notice bad" role="alert">
      {text}
    </p>
  );
}

// The node begins a refusal with its own name of the field, which the user knows by its label.
function withLabel(message: string, form: HTMLFormElement | null): string {
  return message.replace(/^[\w.]+(?=: )/, (name) => {
    const fields = [name, name.slice(name.indexOf('.') + 1)].map((known) => form?.elements.namedItem(known));
    return (fields.find(Boolean) as HTMLInputElement | undefined)?.labels?.[0]?.textContent ?? name;
  });
}

type FormProps = Children & {
  submit: string;
  // `edited` has only the entries that differ from those with which the form was opened. Returns what was done.
  onSubmit: (entries: Entries, edited: Entries) => Promise<string>;
  // What the form is about, if `submit` alone does not say.
  subject?: string;
  onCancel?: () => void;
  danger?: boolean;
  // Further buttons.
  beside?: ComponentChildren;
};

// A form that shows why its request has failed, and keeps what was entered. `onClose` is for one in a dialog.
export function Form(props: FormProps & { onClose?: () => void }): JSX.Element {
  const { submit, subject = submit, onSubmit, onClose, onCancel = onClose, danger, beside, children } = props;
  const { run, isBusy, error } = useAction(subject, { isModal: onClose !== undefined });
  const form = useRef<HTMLFormElement>(null);
  const initial = useRef<Entries>({});
  useLayoutEffect(() => {
    if (form.current) initial.current = readForm(form.current);
  }, []);
  const submitted = async (event: SubmitEvent) => {
    const entries = entriesOf(event);
    const edited = Object.entries(entries).filter(([name, text]) => text !== initial.current[name]);
    if (await run(() => onSubmit(entries, Object.fromEntries(edited)))) onClose?.();
  };
  return (
    <form ref={form} class="stack" onSubmit={submitted}>
      {children}
      <Refusal text={error && withLabel(error, form.current)} />
      <div class="row">
        <button type="submit" class={danger ? 'danger' : 'primary'} aria-disabled={isBusy || undefined}>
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

type ActProps = Children & { action: Work; subject: string; primary?: boolean; disabled?: boolean };

// A button that sends its request at once.
export function Act({ action, subject, primary, disabled, children }: ActProps): JSX.Element {
  const { run, isBusy, error } = useAction(subject);
  // The second click of a double click is no second request.
  const clicked = (event: MouseEvent) => event.detail > 1 || run(action);
  return (
    <>
      <button
        type="button"
        class={primary ? 'primary' : undefined}
        disabled={disabled}
        aria-disabled={isBusy || undefined}
        onClick={clicked}
      >
        {children}
      </button>
      <Refusal text={error} />
    </>
  );
}

type Question = Omit<FormProps, 'submit' | 'subject' | 'onCancel'> & { label: string; title: string; submit?: string };

let pose: (question: Question) => void = () => {};

// A button that opens a form in a dialog. The dialog keeps the properties that the button had when it was pressed, so
// it acts on what the user saw, and outlasts a refresh that moves or removes the button.
export function Ask(question: Question): JSX.Element {
  return (
    <button type="button" onClick={() => pose(question)}>
      {question.label}
    </button>
  );
}

function Dialog({ question, onClosed }: { question: Question; onClosed: () => void }): JSX.Element {
  const { label, title, submit = label, ...form } = question;
  const dialog = useRef<HTMLDialogElement>(null);
  useLayoutEffect(() => {
    const shown = new AbortController();
    dialog.current?.showModal();
    addEventListener('hashchange', () => dialog.current?.close(), { signal: shown.signal });
    return () => shown.abort();
  }, []);
  // Closing the dialog, instead of just removing it, gives the focus back to the button.
  return (
    <dialog ref={dialog} aria-label={title} onClose={onClosed}>
      <h2>{title}</h2>
      <Form {...form} submit={submit} subject={title} onClose={() => dialog.current?.close()} />
    </dialog>
  );
}

// What lies above every page: the open dialog, and the outcomes of actions.
export function Overlays(): JSX.Element {
  const [asked, setAsked] = useState<{ question?: Question; number: number }>({ number: 0 });
  pose = (question) => setAsked(({ number }) => ({ question, number: number + 1 }));
  const { question, number } = asked;
  const closed = () => setAsked((now) => (now.number === number ? { number } : now));
  return (
    <>
      {question && <Dialog key={number} question={question} onClosed={closed} />}
      <div class="outcomes" role="status" aria-label="Outcomes" aria-atomic="false">
        {useOutcomes().map((outcome) => (
          <p key={outcome} class={`notice ${outcome.hasFailed ? 'bad' : 'good'}`}>
            {outcome.text}
            {outcome.hasFailed && (
              <button type="button" onClick={() => dismiss(outcome)}>
                Dismiss
              </button>
            )}
          </p>
        ))}
      </div>
    </>
  );
}
