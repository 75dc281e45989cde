// The dialogs that change a record of agent memory. Each names the version that the user has seen, so none overwrites
// what an agent or another person has written since.

import type { JSX } from 'preact';
import { useState } from 'preact/hooks';
import { ApiError, getExact, hasStatus, post, send, withQuery } from '../api';
import type * as Api from '../api.generated';
import { Ask } from '../components/actions';
import { type Entries, Field, parseField } from '../components/forms';
import { Time } from '../components/layout';
import { Json, Prose } from '../components/values';
import { stringify } from '../json';
import { withLineEnds } from '../line-ends';

// Tells of the present state of a record, which is null once it is gone.
export type OnChange = (key: string, record: Api.Record | null) => void;
type Props = { url: string; onChange?: OnChange };
type Newer = { key: string; record: Api.Record | null };
// Joins a dialog's request with its `Conflict`. It lasts as long as the dialog, unlike the row that has opened that.
type Link = { newer?: Newer; show?: (newer: Newer) => void };

const hasMetadata = (metadata: unknown) => !['null', '{}'].includes(stringify(metadata ?? null));

export function RecordText({ content, metadata }: Api.Record): JSX.Element {
  return (
    <>
      {/* A browser draws nothing for a lone CR. */}
      <Prose text={content.replace(/\r(?!\n)/g, '\n')} />
      {hasMetadata(metadata) && <Json value={metadata} />}
    </>
  );
}

// What has become of a record since the dialog was opened. The form goes on only with the user's consent.
function Conflict({ link, consent }: { link: Link; consent: string }): JSX.Element | null {
  const [newer, show] = useState<Newer>();
  Object.assign(link, { newer, show });
  if (!newer) return null;
  const { key, record } = newer;
  return (
    <section class="panel tight" aria-label="The record now">
      {record && (
        <>
          <span class="label">
            The record {key} as it was written at <Time at={record.written_at} />
          </span>
          <RecordText {...record} />
        </>
      )}
      <label key={stringify([key, record?.version ?? 0])} class="consent">
        <input type="checkbox" name="consent" /> {record ? consent : 'Create it again'}
      </label>
    </section>
  );
}

const read = (url: string, key: string): Promise<Api.Record | null> =>
  getExact<Api.Record>(withQuery(`${url}/record`, { key })).catch((error) => {
    if (hasStatus(error, 404)) return null;
    throw error;
  });

// Returns the present record if the request has met another version than it names.
async function conflictOf(request: Promise<unknown>, url: string, key: string): Promise<Newer | undefined> {
  try {
    await request;
    return undefined;
  } catch (error) {
    const isOtherVersion = error instanceof ApiError && /^(there is no )?record "/.test(error.message);
    if (!isOtherVersion) throw error;
    return { key, record: await read(url, key) };
  }
}

// The record that a request is to replace: the one that the dialog began with, unless the user has accepted a newer.
function baseOf(link: Link, key: string, { consent }: Entries, first?: Api.Record): Api.Record | null {
  return consent && link.newer?.key === key ? link.newer.record : (first ?? null);
}

// With a key of its own, a record is not added twice when the form is sent again after a lost answer.
function SpareKey(): JSX.Element {
  const [key] = useState(() => `note-${crypto.getRandomValues(new BigUint64Array(1))[0]?.toString(36)}`);
  return <input type="hidden" name="spare" value={key} />;
}

export function Editor({ url, record, onChange }: Props & { record?: Api.Record }): JSX.Element {
  const link: Link = {};
  const write = async (entries: Entries, edited: Entries) => {
    const key = record?.key ?? (entries.key || String(entries.spare));
    const base = baseOf(link, key, entries, record);
    // What was not edited stays as it is, and without an expiry, the namespace would give the record a new life.
    const kept = record && (base ?? record);
    const content =
      kept && edited.content === undefined
        ? kept.content
        : await withLineEnds(entries.content ?? '', record?.content ?? '');
    const metadata =
      kept && edited.metadata === undefined
        ? kept.metadata
        : parseField('The metadata', entries.metadata?.trim() || '{}');
    const life = kept && { importance: kept.importance, expires_at: base ? (base.expires_at ?? 'never') : undefined };
    const records = [{ key, content, metadata, ...life, if_version: base?.version ?? 0 }];
    const newer = await conflictOf(post(`${url}/records`, { records }), url, key);
    // After a lost answer, the other version is this dialog's own.
    const isOwn = newer?.record?.content === content && stringify(newer.record.metadata) === stringify(metadata);
    if (newer && !isOwn) {
      link.show?.(newer);
      onChange?.(key, newer.record);
      const what = !newer.record ? 'has been deleted' : base ? 'has changed since you opened it' : 'exists already';
      throw new Error(`Nothing was saved: the record ${key} ${what}. What you typed is still here.`);
    }
    // The record is saved, even if it cannot be read back.
    if (onChange)
      await read(url, key).then(
        (saved) => onChange(key, saved),
        () => {},
      );
    return `Saved the record ${key}.`;
  };
  return (
    <Ask
      label={record ? 'Edit' : 'Add a record'}
      title={record ? `Edit ${record.key}` : 'Add a record'}
      submit="Save"
      onSubmit={write}
    >
      {!record && <Field label="Key" name="key" hint="optional" />}
      {!record && <SpareKey />}
      <Field label="Content" name="content" value={record?.content} rows={6} required={record?.content !== ''} />
      <Field
        label="Metadata"
        name="metadata"
        value={hasMetadata(record?.metadata) ? stringify(record?.metadata) : ''}
        hint="JSON · optional"
        rows={3}
        code
      />
      <Conflict link={link} consent={record ? 'Overwrite it with my edits' : 'Replace it'} />
    </Ask>
  );
}

export function Deletion({ url, record, onChange }: Props & { record: Api.Record }): JSX.Element {
  const [{ key }, link] = [record, {} as Link];
  const remove = async (entries: Entries) => {
    const version = stringify(baseOf(link, key, entries, record)?.version);
    const newer = await conflictOf(send('DELETE', withQuery(`${url}/record`, { key, if_version: version })), url, key);
    onChange?.(key, newer?.record ?? null);
    if (!newer?.record) return newer ? `The record ${key} was already gone.` : `Deleted the record ${key}.`;
    link.show?.(newer);
    throw new Error(`Nothing was deleted: the record ${key} has changed since you opened it.`);
  };
  return (
    <Ask danger label="Delete" title={`Delete ${key}`} onSubmit={remove}>
      <RecordText {...record} />
      <Conflict link={link} consent="Delete it all the same" />
    </Ask>
  );
}
