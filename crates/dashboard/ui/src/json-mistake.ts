// Says where a text stops being JSON. Browsers each have their own words for that, and some name no place.

// What can come next. `next` follows a complete value.
type Wanted = 'value' | 'first item' | 'first name' | 'name' | 'colon' | 'next';

const SPACE = /[ \t\r\n]*/y;
const OPEN_STRING = /"(?:[ !#-[\]-\uffff]+|\\["\\/bfnrt]|\\u[\da-fA-F]{4})*/y;
const SCALAR = /(?:true|false|null|-?(?:0|[1-9]\d*)(?:\.\d+)?(?:[eE][+-]?\d+)?)(?![\w.])/y;
const FOUND = /[\w.+-]{1,20}|./suy;

function matchAt(pattern: RegExp, text: string, index: number): string {
  pattern.lastIndex = index;
  return pattern.exec(text)?.[0] ?? '';
}

function describe(wanted: Wanted, closing?: string): string {
  if (wanted === 'next') return closing ? `a comma or ${closing}` : 'nothing more';
  if (wanted === 'colon') return 'a colon';
  return wanted.endsWith('name') ? 'a name in double quotes' : 'a value, such as "text", 12 or true';
}

// Where a text stops being JSON, and what is wrong there. Undefined if all of it is JSON.
function firstMistake(text: string): [index: number, what: string] | undefined {
  const closings: string[] = [];
  let wanted: Wanted = 'value';
  for (let at = 0; ; at += 1) {
    at += matchAt(SPACE, text, at).length;
    const [next, closing] = [text[at], closings.at(-1)];
    const isValue: boolean = wanted === 'value' || wanted === 'first item';
    const scalar = isValue ? matchAt(SCALAR, text, at) : '';
    if (wanted === 'next' && !next && !closing) return undefined;
    if (next === '"' && (isValue || wanted.endsWith('name'))) {
      at += matchAt(OPEN_STRING, text, at).length;
      if (text[at] === '\\') return [at, 'write a backslash as \\\\'];
      if (text[at] !== '"') return [at, 'expected a closing double quote; within a text, write \\n or \\t'];
      wanted = isValue ? 'next' : 'colon';
    } else if (scalar) {
      at += scalar.length - 1;
      wanted = 'next';
    } else if (isValue && (next === '[' || next === '{')) {
      closings.push(next === '[' ? ']' : '}');
      wanted = next === '[' ? 'first item' : 'first name';
    } else if (closing && next === closing && (wanted === 'next' || wanted.startsWith('first'))) {
      closings.pop();
      wanted = 'next';
    } else if (closing && next === ',' && wanted === 'next') {
      wanted = closing === ']' ? 'value' : 'name';
    } else if (next === ':' && wanted === 'colon') {
      wanted = 'value';
    } else {
      const found = next ? `found ${matchAt(FOUND, text, at)}` : 'it ends here';
      return [at, `expected ${describe(wanted, closing)}, but ${found}`];
    }
  }
}

// Such as "line 1, column 9: expected a colon, but found 3".
export function mistakeIn(text: string): string | undefined {
  const [index, what] = firstMistake(text) ?? [];
  const lines = text.slice(0, index).split('\n');
  return what && `line ${lines.length}, column ${[...(lines.at(-1) ?? '')].length + 1}: ${what}`;
}
