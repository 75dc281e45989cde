// Shows the values of users: every character can be seen, a file is a download, and no value is too large for the page.

import type { ComponentChildren, JSX } from 'preact';
import { useEffect, useMemo, useState } from 'preact/hooks';
import { getBlob } from '../api';
import { bytes, count } from '../format';
import { type Attachment, INVISIBLE, type Outline, outline, type Piece, parse, stringify } from '../json';
import { type Children, Notice } from './layout';

// How long the browser has to begin a download.
const DOWNLOAD_MS = 60_000;
// How much of a text or a value is shown before the reader asks for more.
const FOLD = { characters: 1500, lines: 16 };

// With `onWhole`, nothing is folded. It is called once a person has been given all of the value.
type Options = { onWhole?: () => void };

export function save(content: BlobPart, name: string): void {
  // With its own type, a file that is opened instead of saved could run as a page of the dashboard's origin.
  const href = URL.createObjectURL(new Blob([content], { type: 'application/octet-stream' }));
  Object.assign(document.createElement('a'), { href, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(href), DOWNLOAD_MS);
}

// A text whose invisible characters are marked escapes. Right-to-left script in it does not reorder its neighbours.
export function Exact({ text }: { text: string }): JSX.Element {
  const escaped = (unit: string) => `\\u${unit.charCodeAt(0).toString(16).padStart(4, '0')}`;
  const show = (piece: string, index: number) =>
    index % 2 ? <mark>{piece.split('').map(escaped).join('')}</mark> : piece;
  return <bdi dir="ltr">{text.split(INVISIBLE).map(show)}</bdi>;
}

function File({ name = 'file', type, size, content }: Attachment): JSX.Element {
  return (
    <span class="file">
      <Exact text={name} /> · <Exact text={type} /> · {bytes(size)}{' '}
      {content && (
        <button type="button" aria-label={`Download ${name}`} onClick={() => save(content, name)}>
          Download
        </button>
      )}
    </span>
  );
}

function showPiece(piece: Piece, index: number, pieces: Piece[]): ComponentChildren {
  if (typeof piece === 'string') return piece;
  if ('file' in piece) return <File {...piece.file} />;
  if ('gap' in piece) return <mark>[{piece.gap}]</mark>;
  const next = pieces[index + 1];
  const kind = typeof next === 'string' && next.startsWith(':') ? 'key' : 'string';
  return (
    <span class={kind}>
      {piece.lines.map((line, place) => [place > 0 && <br />, <Exact key={place} text={line} />])}
    </span>
  );
}

function isLong(text: string): boolean {
  return text.length > FOLD.characters || text.split('\n').length > FOLD.lines;
}

function Folded({ text, children }: Children & { text: string }): JSX.Element {
  const [isOpen, setOpen] = useState(false);
  if (!isLong(text)) return <>{children}</>;
  return (
    <div>
      <div class={isOpen ? undefined : 'folded'}>{children}</div>
      <button type="button" class="plain" onClick={() => setOpen(!isOpen)}>
        {isOpen ? 'Show less' : 'Show all'}
      </button>
    </div>
  );
}

function Outlined({ pieces, isCut, whole, onWhole }: Outline & Options & { whole: () => BlobPart }): JSX.Element {
  useEffect(() => {
    if (!isCut) onWhole?.();
  }, [isCut, onWhole]);
  const download = () => {
    save(whole(), 'value.json');
    onWhole?.();
  };
  const json = <pre class="json">{pieces.map(showPiece)}</pre>;
  const text = pieces
    .flatMap((piece) => (typeof piece === 'string' ? piece : 'lines' in piece ? piece.lines : ''))
    .join('');
  return (
    <div class="value">
      {onWhole ? json : <Folded text={text}>{json}</Folded>}
      {isCut && (
        <p class="row">
          Only a part is shown{onWhole && ', which is not enough to approve it'}.
          <button type="button" onClick={download}>
            Download the whole value
          </button>
        </p>
      )}
    </div>
  );
}

// The JSON of a value. The node may have shortened the files in it.
export function Json({
  value,
  mayBeShortened,
  onWhole,
}: Options & { value: unknown; mayBeShortened?: boolean }): JSX.Element {
  const shown = useMemo(() => outline(value ?? null, mayBeShortened), [value, mayBeShortened]);
  return <Outlined {...shown} whole={() => stringify(value)} onWhole={onWhole} />;
}

// Parsing 64 MiB can take seconds, so another thread does it.
function outlineInWorker(json: Blob): Promise<Outline> {
  const worker = new Worker(new URL('./reader.js', import.meta.url), { type: 'module' });
  return new Promise<Outline>((resolve, reject) => {
    worker.onmessage = ({ data }) => (data.error ? reject(new Error(data.error)) : resolve(data));
    worker.onerror = () => reject(new Error('the browser could not read it'));
    worker.postMessage(json);
  }).finally(() => worker.terminate());
}

type LargeProps = Options & { url: string; name?: string; note?: string };

// Loads the value at `url` when a person asks for it.
export function Large({ url, name = 'value', note = `This ${name} is large.`, onWhole }: LargeProps): JSX.Element {
  const [state, setState] = useState<{ json: Blob; shown: Outline } | Error | 'loading'>();
  const load = async () => {
    setState('loading');
    try {
      const json = await getBlob(url);
      setState({ json, shown: await outlineInWorker(json) });
    } catch (error) {
      setState(error as Error);
    }
  };
  if (state === 'loading') return <p class="quiet loading">Loading …</p>;
  if (state && 'json' in state) return <Outlined {...state.shown} whole={() => state.json} onWhole={onWhole} />;
  return (
    <div class="row">
      {note}
      <button type="button" onClick={load}>
        Show the {name}
      </button>
      <Notice>{state && `Cannot load it: ${state.message}`}</Notice>
    </div>
  );
}

// What a person or a model wrote, as it was written.
export function Prose({ text }: { text: string }): JSX.Element {
  const [isOpen, setOpen] = useState(false);
  const shown = isOpen ? text : text.slice(0, FOLD.characters).split('\n').slice(0, FOLD.lines).join('\n');
  return (
    <div>
      <p class="prose" dir="auto">
        {shown}
        {shown !== text && ' …'}
      </p>
      {isLong(text) && (
        <button type="button" class="plain" onClick={() => setOpen(!isOpen)}>
          {isOpen ? 'Show less' : `Show all ${count(text.length)} characters`}
        </button>
      )}
    </div>
  );
}

// A text that may be a JSON object or list, as the arguments and results of tools are.
export function Text({ text }: { text: string }): JSX.Element {
  const value = useMemo(() => {
    try {
      return /^\s*[[{]/.test(text) ? parse(text) : undefined;
    } catch {
      return undefined;
    }
  }, [text]);
  return value === undefined ? <Prose text={text} /> : <Json value={value} mayBeShortened />;
}

// An input or an output, which may be too large to have come with its response.
export function Value({ value, url, name }: { value: unknown; url?: string; name?: string }): JSX.Element {
  if (url) return <Large url={url} name={name} />;
  return typeof value === 'string' && value ? <Prose text={value} /> : <Json value={value} />;
}
