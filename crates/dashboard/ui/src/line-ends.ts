// A text area turns every line end into LF. This gives an edited text back the line ends that it had.

const DIFF_MS = 1000;
const END = /\r\n|\r|\n/g;

// Each line that was kept or rewritten has its own end again, and a new line has that of the line before it.
export async function withLineEnds(edited: string, original: string): Promise<string> {
  const ends = original.match(END) ?? [];
  if (new Set(ends).size <= 1) return edited.replaceAll('\n', ends[0] ?? '\n');
  const { diffLines } = await import('diff');
  const before = original.replace(END, '\n');
  const parts = diffLines(before, edited, { timeout: DIFF_MS }) ?? [
    { value: before, removed: true, added: false },
    { value: edited, removed: false, added: true },
  ];
  let [text, last, replaced] = ['', ends[0] as string, [] as string[]];
  for (const { value, added, removed } of parts) {
    const own = added ? replaced : ends.splice(0, value.split('\n').length - 1);
    replaced = removed ? own : [];
    for (const line of removed ? [] : value.split(/(?<=\n)/)) {
      last = own.shift() ?? last;
      // After a lone CR, the LF of an empty line would be read as the rest of that line's end.
      if (text.endsWith('\r') && line === '\n' && last === '\n') last = '\r';
      text += line.replace('\n', last);
    }
  }
  return text;
}
