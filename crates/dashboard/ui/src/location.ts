// The address after `#` says what is shown, so that every view can be linked.

import { type Parameters, withQuery } from './api';

export type Place = { path: string; query: URLSearchParams };
// `name` is the variable part of the path, such as the id of a session.
export type PageProps = { name: string; query: URLSearchParams };

export function currentPlace(): Place {
  const [path = '/', ...query] = (location.hash.slice(1) || '/').split('?');
  return { path, query: new URLSearchParams(query.join('?')) };
}

export const link = (path: string, parameters: Parameters = {}): string => `#${withQuery(path, parameters)}`;

export const sessionLink = (id: string, parameters: Parameters = {}): string =>
  link(`/sessions/${encodeURIComponent(id)}`, parameters);

export const workflowLink = (name: string, parameters: Parameters = {}): string =>
  link(`/workflows/${encodeURIComponent(name)}`, parameters);

// The present view with other parameters. It begins at its first page again.
export function changed(parameters: Parameters): string {
  const { path, query } = currentPlace();
  const kept = Object.fromEntries([...query.keys()].map((name) => [name, query.getAll(name)]));
  return link(path, { ...kept, cursor: null, ...parameters });
}

export function go(address: string): void {
  location.hash = address;
}
