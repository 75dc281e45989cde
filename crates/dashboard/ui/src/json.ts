// JSON that people rely on: no number is rounded, and whatever is left out is marked. It also runs in a worker.

// How much of one value a page shows: characters, characters of a single string, and elements.
const CHARACTERS_MAX = 300_000;
const STRING_MAX = 100_000;
const ELEMENTS_MAX = 5000;
// Maximum length of the name and the type of a file.
const NAME_MAX = 255;

// A number that JavaScript would round or spell differently, such as an id of 19 digits.
export class Literal {
  constructor(readonly text: string) {}

  valueOf(): number {
    return Number(this.text);
  }

  toString(): string {
    return this.text;
  }
}

export type Attachment = { name?: string; type: string; size: number; content?: Blob };
type Fields = Record<string, unknown>;
type Token = string | { string: string } | { file: Attachment };
type Room = { characters: number; elements: number };
export type Piece = string | { lines: string[] } | { file: Attachment } | { gap: string };
export type Outline = { pieces: Piece[]; isCut: boolean };

export function isObject(value: unknown): value is Fields {
  return typeof value === 'object' && value !== null && !Array.isArray(value) && !(value instanceof Literal);
}

// Controls, characters without a glyph or a direction of their own, and whatever looks like a space but is none.
export const INVISIBLE = /((?! )[\p{C}\p{Z}\p{Default_Ignorable_Code_Point}\u2800])/u;

// JavaScript lists the keys that are whole numbers first, and sorted. These objects have theirs in another order.
const orders = new WeakMap<object, string[]>();

function keysOf(object: object): string[] {
  const known = orders.get(object)?.filter((key) => Object.hasOwn(object, key));
  return known ? [...new Set([...known, ...Object.keys(object)])] : Object.keys(object);
}

function inOrder(entries: [string, unknown][]): Fields {
  const object = Object.fromEntries(entries);
  orders.set(
    object,
    entries.map(([key]) => key),
  );
  return object;
}

// An object with these keys first.
export function reordered(value: unknown, first: string[]): unknown {
  if (!isObject(value)) return value;
  const keys = new Set([...first.filter((key) => Object.hasOwn(value, key)), ...keysOf(value)]);
  return inOrder([...keys].map((key) => [key, value[key]]));
}

// Whether two values are equal, whatever the order of their keys.
export function isSame(one: unknown, other: unknown): boolean {
  if (Array.isArray(one) && Array.isArray(other))
    return one.length === other.length && one.every((item, index) => isSame(item, other[index]));
  if (!isObject(one) || !isObject(other)) return stringify(one) === stringify(other);
  const keys = Object.keys(one);
  const isShared = (key: string) => Object.hasOwn(other, key) && isSame(one[key], other[key]);
  return keys.length === Object.keys(other).length && keys.every(isShared);
}

// Like `JSON.parse`, but `stringify` and `outline` give back every number as it was written, and every key in order.
export function parse(text: string): unknown {
  // This also refuses what is not JSON, which the search below relies on.
  const plain = JSON.parse(text);
  const marker = crypto.getRandomValues(new Uint32Array(4)).join('-');
  const [outside, inside, numberedKey] = [/"|-?\d[\d.eE+-]*/g, /\\.|"/g, /\d+"\s*:/y];
  let [marked, copied] = ['', 0];
  for (let found = outside.exec(text); found; found = outside.exec(text)) {
    const [token] = found;
    if (token === '"') {
      inside.lastIndex = outside.lastIndex;
      numberedKey.lastIndex = outside.lastIndex;
      if (numberedKey.test(text)) {
        marked += text.slice(copied, outside.lastIndex) + marker;
        copied = outside.lastIndex;
      }
      while (inside.exec(text)?.[0] !== '"');
      outside.lastIndex = inside.lastIndex;
    } else if (String(Number(token)) !== token) {
      marked += `${text.slice(copied, found.index)}"${marker}${token}"`;
      copied = outside.lastIndex;
    }
  }
  if (copied === 0) return plain;
  const isMarked = (value: unknown): value is string => typeof value === 'string' && value.startsWith(marker);
  const restore = (_: string, value: unknown) => {
    if (isMarked(value)) return new Literal(value.slice(marker.length));
    if (!isObject(value) || !Object.keys(value).some(isMarked)) return value;
    return inOrder(Object.entries(value).map(([key, item]) => [key.replace(marker, ''), item]));
  };
  return JSON.parse(marked + text.slice(copied), restore);
}

// The pieces of a value's indented JSON text, with a string as `{string}`, and what `asFile` accepts as `{file}`.
function* tokens(value: unknown, asFile?: (fields: Fields) => Attachment | null, newline = '\n'): Generator<Token> {
  if (typeof value === 'string') {
    yield { string: value };
  } else if (value instanceof Literal) {
    yield value.text;
  } else if (value === null || typeof value !== 'object') {
    yield JSON.stringify(value);
  } else {
    const isArray = Array.isArray(value);
    const fields = value as Fields;
    const keys = isArray ? value.keys() : keysOf(value);
    const file = !isArray && asFile?.(fields);
    if (file && Object.keys(value).length === (file.name === undefined ? 2 : 3)) {
      yield { file };
      return;
    }
    let isEmpty = true;
    yield isArray ? '[' : '{';
    for (const key of keys) {
      if (fields[key] === undefined) continue;
      yield `${isEmpty ? '' : ','}${newline}  `;
      isEmpty = false;
      if (typeof key === 'string') yield* [{ string: key }, ': '];
      // The further fields of a file must not be hidden.
      yield* file && key === 'base64' ? [{ file }] : tokens(fields[key], asFile, `${newline}  `);
    }
    yield (isEmpty ? '' : newline) + (isArray ? ']' : '}');
  }
}

export function stringify(value: unknown): string {
  const text = (token: Token) =>
    typeof token === 'object' && 'string' in token ? JSON.stringify(token.string) : token;
  return Array.from(tokens(value), text).join('');
}

// The file that an object stands for, if any. One that the node has shortened has no content.
function toFile({ media_type: type, base64, name }: Fields, mayBeShortened: boolean): Attachment | null {
  const isName = (text: unknown): text is string => typeof text === 'string' && text.length <= NAME_MAX;
  if (!isName(type) || typeof base64 !== 'string') return null;
  const about = { name: isName(name) ? name : undefined, type };
  const gap = mayBeShortened && /\n\[(\d+) bytes left out\]\n/.exec(base64);
  if (gap) return { ...about, size: Math.floor(((base64.length - gap[0].length + Number(gap[1])) * 3) / 4) };
  try {
    const binary = atob(base64);
    const content = new Uint8Array(binary.length);
    for (let index = 0; index < binary.length; index += 1) content[index] = binary.charCodeAt(index);
    return { ...about, size: content.length, content: new Blob([content]) };
  } catch {
    return null;
  }
}

// The beginning of a string that fits into `room`, which it then reduces. An invisible character takes an element.
function fit(string: string, room: Room): string {
  let end = Math.min(string.length, STRING_MAX, room.characters);
  for (const { index } of string.slice(0, end).matchAll(new RegExp(INVISIBLE, 'gu'))) {
    room.elements -= 1;
    if (room.elements > 0) continue;
    end = index;
    break;
  }
  room.characters -= end;
  return string.slice(0, end);
}

// What a page shows of a value. A piece is punctuation or a number, the `{lines}` of a string, a `{file}`, or a
// `{gap}` that says what is left out.
export function outline(value: unknown, mayBeShortened = false): Outline {
  const room = { characters: CHARACTERS_MAX, elements: ELEMENTS_MAX };
  const pieces: Piece[] = [];
  for (const token of tokens(value, (object) => toFile(object, mayBeShortened))) {
    if (room.characters <= 0 || room.elements <= 0 || (typeof token === 'string' && token.length > room.characters)) {
      pieces.push({ gap: 'the rest is left out' });
      break;
    }
    if (typeof token === 'string') {
      room.characters -= token.length;
      pieces.push(typeof pieces.at(-1) === 'string' ? `${pieces.pop()}${token}` : token);
    } else if ('file' in token) {
      room.elements -= 10;
      pieces.push(token);
    } else {
      room.elements -= 1;
      const shown = fit(token.string, room);
      // Prose keeps its lines. Within an object it does not, because a line could pass for a field.
      const lines = typeof value === 'string' ? shown.split(/(?<=\n)/) : [shown];
      const escaped = lines.map((line) => JSON.stringify(line).slice(1, -1));
      const left = token.string.length - shown.length;
      pieces.push({ lines: `"${escaped.join('\n')}"`.split('\n') });
      if (left > 0) pieces.push({ gap: `${left} characters left out` });
    }
  }
  return { pieces, isCut: pieces.some((piece) => typeof piece === 'object' && 'gap' in piece) };
}
