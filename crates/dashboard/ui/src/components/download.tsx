// A button that saves a file of the API. A link cannot send the token, so the page fetches it.

import type { JSX } from 'preact';
import { getBlob } from '../api';
import { Act } from './actions';
import { save } from './values';

export function Download({ url, file, children }: { url: string; file: string; children: string }): JSX.Element {
  const download = async () => {
    save(await getBlob(url), file);
    return `Saved ${file}.`;
  };
  return (
    <Act subject={children} action={download}>
      {children}
    </Act>
  );
}
