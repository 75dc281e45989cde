// Agent memory: the namespaces, and the records of one.

import type { JSX } from 'preact';
import { useState } from 'preact/hooks';
import { get, getExact, may, path, post, Unreachable, withQuery } from '../api';
import type * as Api from '../api.generated';
import { type Entries, Field, Search } from '../components/forms';
import { emptyPart, Head, Missing, Notice, Pager, Time } from '../components/layout';
import { Await } from '../components/loaded';
import { regionColumn, Table } from '../components/table';
import { bytes, count, ms, plain, time } from '../format';
import { useLoad } from '../load';
import { changed, go, link, type PageProps } from '../location';
import { Deletion, Editor, type OnChange, RecordText } from './records';

const PAGE_SIZE = 50;

type Row = Api.Record & { score?: number };

export function Namespaces({ query }: PageProps): JSX.Element {
  const url = withQuery('/v1/memory', { cursor: query.get('cursor') });
  const loaded = useLoad(['namespaces', url], (signal) => get<Api.NamespaceList>(url, signal));
  const life = (duration: number) => (duration ? ms(duration) : 'no limit');
  return (
    <>
      <Head title="Memory" about="What agents remember, by namespace." />
      <Await loaded={loaded}>
        {(page) => (
          <>
            <Missing what="namespaces" from={[page]} />
            <div class="panel">
              <Table
                rows={page.namespaces}
                keyOf={({ name, region }) => `${name} ${region}`}
                empty={
                  emptyPart(query, page) ?? (
                    <>
                      No records. A <code>memory</code> step writes one, and so does{' '}
                      <code>orchestra memory put NAME TEXT</code>.
                    </>
                  )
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

type TableProps = { url: string; records: Row[]; empty: string; onChange?: OnChange };

function RecordTable({ url, records, empty, onChange }: TableProps): JSX.Element {
  const actions = (record: Api.Record) => (
    <div class="row">
      <Editor url={url} record={record} onChange={onChange} />
      <Deletion url={url} record={record} onChange={onChange} />
    </div>
  );
  return (
    <div class="panel">
      <Table
        rows={records}
        keyOf={({ key }) => key}
        empty={empty}
        columns={[
          [
            'Record',
            (record) => (
              <div class="stack tight">
                <strong>{record.key}</strong>
                <RecordText {...record} />
              </div>
            ),
            'text',
          ],
          records.some((record) => 'score' in record) && ['Score', ({ score }) => Number(score).toFixed(2), 'number'],
          ['Written', (record) => <Time at={record.written_at} />],
          ['Expires', (record) => (record.expires_at ? <Time at={record.expires_at} /> : 'never')],
          may('memory.write') && ['Actions', actions, 'actions'],
        ]}
      />
    </div>
  );
}

function Listed({ url, query }: { url: string; query: URLSearchParams }): JSX.Element {
  const prefix = query.get('prefix');
  const address = withQuery(`${url}/records`, { prefix, cursor: query.get('cursor'), limit: PAGE_SIZE });
  const loaded = useLoad(['records', address], (signal) => getExact<Api.RecordPage>(address, signal));
  const none = prefix ? `No key begins with ${prefix}.` : 'This namespace has no records.';
  return (
    <Await loaded={loaded}>
      {(page) => (
        <>
          <RecordTable url={url} records={page.records} empty={emptyPart(query, page) ?? none} />
          <Pager query={query} next={page.next_cursor} />
        </>
      )}
    </Await>
  );
}

// A search may cost a call of a model, so only the user repeats it. Its results follow the user's own changes.
function Found({ url, query, round }: { url: string; query: URLSearchParams; round: number }): JSX.Element {
  const body = { text: query.get('text'), prefix: query.get('prefix') ?? '', limit: PAGE_SIZE };
  // A failure is returned as data, because `useLoad` would repeat a search that throws.
  const search = () => post<Api.RecordMatches>(`${url}/search`, body).catch((error: Error) => error);
  const loaded = useLoad(['found records', url, body, round], search, { once: true });
  const [changes, setChanges] = useState(new Map<string, Api.Record | null>());
  const onChange: OnChange = (key, record) => setChanges((before) => new Map(before).set(key, record));
  const present = (found: Row) => (changes.get(found.key) === null ? [] : { ...found, ...changes.get(found.key) });
  return (
    <Await loaded={loaded}>
      {(found) =>
        found instanceof Error ? (
          <Notice>The search has failed: {found instanceof Unreachable ? 'no answer has come' : found.message}</Notice>
        ) : (
          <>
            <Notice tone="wait">
              {found.degraded && `Not every record was searched by meaning: ${plain(found.degraded)}`}
            </Notice>
            <RecordTable
              url={url}
              records={found.records.flatMap(present)}
              empty="No record matches."
              onChange={onChange}
            />
            <p class="quiet">Found at {time(Number(loaded.readAt))}. Search again for newer results.</p>
          </>
        )
      }
    </Await>
  );
}

export function Records({ name, query }: PageProps): JSX.Element {
  const url = path`/v1/memory/${name}`;
  const [round, setRound] = useState(0);
  const search = (entries: Entries) => {
    const isSame = ['text', 'prefix'].every((field) => entries[field] === (query.get(field) ?? ''));
    if (isSame && entries.text) setRound(round + 1);
    else go(changed(entries));
  };
  return (
    <>
      <Head title={name} above={['Memory', link('/memory')]}>
        {may('memory.write') && <Editor url={url} />}
      </Head>
      <Search query={query} onSearch={search}>
        <Field label="Text" name="text" type="search" value={query.get('text')} />
        <Field label="Key begins with" name="prefix" value={query.get('prefix')} />
      </Search>
      {query.get('text') ? (
        <Found key={`${query} ${round}`} url={url} query={query} round={round} />
      ) : (
        <Listed url={url} query={query} />
      )}
    </>
  );
}
