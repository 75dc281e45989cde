// Agent memory: the namespaces, and the records of one.

import type { JSX } from 'preact';
import { useState } from 'preact/hooks';
import { get, getExact, may, path, post, send, withQuery } from '../api';
import type * as Api from '../api.generated';
import { Ask } from '../components/actions';
import { type Entries, Field, parseField, Search } from '../components/forms';
import { Head, Missing, Notice, Pager, Time } from '../components/layout';
import { Await } from '../components/loaded';
import { regionColumn, Table } from '../components/table';
import { Json, Prose } from '../components/values';
import { bytes, count, ms } from '../format';
import { stringify } from '../json';
import { useLoad } from '../load';
import { link, type PageProps } from '../location';

const PAGE_SIZE = 50;

type Found = Partial<Omit<Api.RecordMatches, 'records'>> & {
  records: (Api.Record & { score?: number })[];
  next_cursor?: string | null;
};
type EditorProps = { url: string; record?: Api.Record; onChange: () => void };

export function Namespaces({ query }: PageProps): JSX.Element {
  const url = withQuery('/v1/memory', { cursor: query.get('cursor') });
  const loaded = useLoad(['namespaces', url], (signal) => get<Api.NamespaceList>(url, signal));
  const life = (duration: number) => (duration ? ms(duration) : 'no limit');
  return (
    <>
      <Head title="Memory" />
      <Await loaded={loaded}>
        {(page) => (
          <>
            <Missing what="namespaces" from={[page]} />
            <div class="panel">
              <Table
                rows={page.namespaces}
                empty={
                  <>
                    No records. A <code>memory</code> step writes one, and so does{' '}
                    <code>orchestra memory put NAME TEXT</code>.
                  </>
                }
                columns={[
                  [
                    'Namespace',
                    ({ name }) => (
                      <a href={link(path`/memory/${name}`)}>
                        <strong>{name}</strong>
                      </a>
                    ),
                    'text',
                  ],
                  regionColumn(page.namespaces),
                  ['Records', (of) => count(of.records), 'number'],
                  ['Size', (of) => bytes(of.bytes), 'number'],
                  ['Short term', (of) => life(of.short_term_ms), 'number'],
                  ['Long term', (of) => life(of.long_term_ms), 'number'],
                  ['Created', (of) => <Time at={of.created_at} />],
                ]}
              />
            </div>
            <Pager query={query} next={page.next_cursor} />
          </>
        )}
      </Await>
    </>
  );
}

// The form holds the version that it was opened with, so it never overwrites what an agent has written since.
function Editor({ url, record, onChange }: EditorProps): JSX.Element {
  const write = async ({ key, metadata, version }: Entries, { content = record?.content }: Entries) => {
    // Without it, the namespace would give the record a new life.
    const expiry = record && { expires_at: record.expires_at ?? 'never' };
    const fields = {
      key: record?.key ?? (key || null),
      content,
      metadata: parseField('The metadata', metadata || 'null'),
    };
    const condition = fields.key ? { if_version: Number(version) } : {};
    await post(`${url}/records`, { records: [{ ...fields, importance: record?.importance, ...expiry, ...condition }] });
    onChange();
  };
  return (
    <Ask
      label={record ? 'Edit' : 'Add a record'}
      title={record ? `Edit ${record.key}` : 'Add a record'}
      submit="Save"
      onSubmit={write}
    >
      <Frozen name="version" value={record?.version ?? 0} />
      {!record && <Field label="Key" name="key" hint="optional" />}
      <Field label="Content" name="content" value={record?.content} rows={6} required />
      <Field
        label="Metadata"
        name="metadata"
        value={record?.metadata == null ? '' : stringify(record.metadata)}
        hint="JSON · optional"
        rows={3}
        code
      />
    </Ask>
  );
}

function Frozen({ name, value }: { name: string; value: number }): JSX.Element {
  const [first] = useState(value);
  return <input type="hidden" name={name} value={first} />;
}

export function Records({ name, query }: PageProps): JSX.Element {
  const url = path`/v1/memory/${name}`;
  const [text, prefix, cursor] = [query.get('text'), query.get('prefix'), query.get('cursor')];
  const [edits, setEdits] = useState(0);
  const onChange = () => setEdits(edits + 1);
  const read = (signal: AbortSignal): Promise<Found> =>
    text
      ? post(`${url}/search`, { text, prefix: prefix ?? '', limit: PAGE_SIZE })
      : getExact(withQuery(`${url}/records`, { prefix, cursor, limit: PAGE_SIZE }), signal);
  // Each search may cost a call of a model, so it is repeated only after an edit.
  const loaded = useLoad(['records', `${query} ${text && edits}`], read, { once: Boolean(text) });
  const actions = (record: Api.Record) => (
    <div class="row">
      <Editor url={url} record={record} onChange={onChange} />
      <Ask
        danger
        label="Delete"
        title={`Delete ${record.key}`}
        onSubmit={({ version }) =>
          send('DELETE', withQuery(`${url}/record`, { key: record.key, if_version: version })).then(onChange)
        }
      >
        <Frozen name="version" value={record.version} />
        <Prose text={record.content} />
      </Ask>
    </div>
  );
  return (
    <>
      <Head title={name} above={['Memory', link('/memory')]}>
        {may('memory.write') && <Editor url={url} onChange={onChange} />}
      </Head>
      <Search query={query}>
        <Field label="Text" name="text" type="search" value={text} />
        <Field label="Key begins with" name="prefix" value={prefix} />
      </Search>
      <Await loaded={loaded}>
        {({ records, degraded, next_cursor: next }) => (
          <>
            <Notice tone="wait">{degraded && `Not every record was searched by meaning: ${degraded}`}</Notice>
            <div class="panel">
              <Table
                rows={records}
                keyOf={({ key }) => key}
                empty="No record matches."
                columns={[
                  [
                    'Record',
                    ({ key, content, metadata }) => (
                      <div class="stack tight">
                        <strong>{key}</strong>
                        <Prose text={content} />
                        {Object.keys(metadata ?? {}).length > 0 && <Json value={metadata} />}
                      </div>
                    ),
                    'text',
                  ],
                  Boolean(text) && ['Score', ({ score }) => Number(score).toFixed(2), 'number'],
                  ['Written', (of) => <Time at={of.written_at} />],
                  ['Expires', (of) => <Time at={of.expires_at} />],
                  may('memory.write') && ['Actions', actions, 'actions'],
                ]}
              />
            </div>
            <Pager query={query} next={next} />
          </>
        )}
      </Await>
    </>
  );
}
