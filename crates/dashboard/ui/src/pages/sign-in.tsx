// The ways to sign in.

import type { JSX } from 'preact';
import { useLayoutEffect, useRef, useState } from 'preact/hooks';
import { signInSettings as settings } from '../../settings.js';
import { ApiError, hasStatus, hasToken, isDenial, setToken, statusOf } from '../api';
import { Form } from '../components/actions';
import { Field } from '../components/forms';
import { Notice } from '../components/layout';
import { askAgain } from '../connection';
import { leaveForIssuer, signInBeside, signOut, stopRenewing } from '../sign-in';

function explain(error: Error): string {
  if (hasStatus(error, 401)) return 'The token has expired or was not accepted.';
  if (error instanceof ApiError && error.code === 'forbidden')
    return `The dashboard cannot learn what this token may do: ${error.message}`;
  return `${isDenial(error) ? 'This token cannot be used' : 'Cannot check the token'}: ${error.message}`;
}

// A token is used only once the node has accepted it.
async function enter(token: string): Promise<string> {
  // A header cannot hold anything else, and no request could be made to say so.
  if (!/^[ -~]+$/.test(token)) throw new Error('A token consists of ASCII characters.');
  const { subject } = await statusOf(token).catch((error) => {
    throw new Error(explain(error));
  });
  stopRenewing();
  setToken(token);
  await askAgain();
  return `Signed in as ${subject}.`;
}

// `denial` is the node's reason, and `failure` that of the last attempt at the issuer.
type Props = { denial: Error; failure?: Error };

function Ways({ denial, failure, isAgain }: Props & { isAgain?: boolean }): JSX.Element {
  const [error, setError] = useState(failure);
  const [hasEntered, setEntered] = useState(false);
  const issuer = settings;
  const viaIssuer = isAgain ? signInBeside : leaveForIssuer;
  const submit = (token = '') => {
    setEntered(true);
    setError(undefined);
    return enter(token.trim());
  };
  const leave = (
    <button type="button" onClick={signOut}>
      Sign out
    </button>
  );
  const isNews = !hasEntered && (hasToken() || !hasStatus(denial, 401));
  return (
    <>
      <Notice>{error ? `Cannot sign in: ${error.message}` : isNews && explain(denial)}</Notice>
      {issuer && (
        <button type="button" class="primary" onClick={() => viaIssuer(issuer).then(askAgain, setError)}>
          Sign in with {new URL(issuer.issuer).host}
        </button>
      )}
      <Form submit="Sign in" onSubmit={({ token }) => submit(token)} beside={isAgain && leave}>
        <Field label="Token" name="token" type="password" required />
      </Form>
    </>
  );
}

export function SignIn(props: Props): JSX.Element {
  return (
    <div class="panel sign-in">
      <h1>Sign in</h1>
      {!settings && <p class="quiet">This cluster requires a token.</p>}
      <Ways {...props} />
    </div>
  );
}

// Covers the page and its dialog, which keep what the user has typed. It cannot be dismissed.
export function SignInAgain(props: Props): JSX.Element {
  const dialog = useRef<HTMLDialogElement>(null);
  const show = () => dialog.current?.showModal();
  useLayoutEffect(show, []);
  return (
    <dialog ref={dialog} class="panel sign-in" aria-label="Sign in again" onClose={show}>
      <h1>Sign in again</h1>
      <p class="quiet">The page and what you have typed are kept.</p>
      <Ways {...props} isAgain />
    </dialog>
  );
}
