// The ways to sign in.

import type { JSX } from 'preact';
import { useEffect, useState } from 'preact/hooks';
import { signInSettings as settings } from '../../settings.js';
import { hasToken, setToken } from '../api';
import { Form } from '../components/actions';
import { Field } from '../components/forms';
import { Notice } from '../components/layout';
import { leaveForIssuer, signOut } from '../sign-in';

// `failure` is that of the last attempt at the issuer.
export function SignIn({ failure, onToken }: { failure?: Error; onToken: () => void }): JSX.Element {
  const [wasRefused] = useState(hasToken);
  const [error, setError] = useState(failure);
  useEffect(signOut, []);
  const issuer = settings;
  const enter = async (token = '') => {
    // A header cannot hold anything else, and no request could be made to say so.
    if (!/^[ -~]+$/.test(token.trim())) throw new Error('A token consists of ASCII characters.');
    setToken(token.trim());
    onToken();
  };
  return (
    <div class="panel sign-in">
      <h1>Sign in</h1>
      {issuer ? (
        <button type="button" class="primary" onClick={() => leaveForIssuer(issuer).catch(setError)}>
          Sign in with {new URL(issuer.issuer).host}
        </button>
      ) : (
        <p class="quiet">This cluster requires a token.</p>
      )}
      <Form submit="Sign in" onSubmit={({ token }) => enter(token)}>
        <Field label="Token" name="token" type="password" required />
      </Form>
      <Notice>
        {wasRefused ? 'The token has expired or was not accepted.' : error && `Cannot sign in: ${error.message}`}
      </Notice>
    </div>
  );
}
