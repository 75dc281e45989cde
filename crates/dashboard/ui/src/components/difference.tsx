// What has changed between two texts.

import type { JSX } from 'preact';
import { useLoad } from '../load';
import { Empty } from './layout';
import { Await } from './loaded';

const DIFF_MS = 1000;

// Prose is compared word by word, and all else line by line.
type Props = { before: string; after: string; isProse?: boolean };

export function Difference({ before, after, isProse = false }: Props): JSX.Element {
  const compare = async () => {
    const { diffLines, diffWordsWithSpace } = await import('diff');
    const changes = isProse
      ? diffWordsWithSpace(before, after, { timeout: DIFF_MS })
      : diffLines(before, after, { stripTrailingCr: true, timeout: DIFF_MS });
    return changes ?? null;
  };
  const loaded = useLoad(['difference', before, after, isProse], compare, { once: true });
  return (
    <Await loaded={loaded}>
      {(changes) => {
        if (!changes) return <Empty>They have too little in common to be compared.</Empty>;
        const pieces = changes.map(({ added, removed, value }, index) => {
          const [Tag, sign] = added
            ? (['ins', '+'] as const)
            : removed
              ? (['del', '-'] as const)
              : (['span', ' '] as const);
          return <Tag key={index}>{isProse ? value : value.replace(/\n$/, '').replace(/^/gm, `${sign} `)}</Tag>;
        });
        return isProse ? (
          <p class="prose" dir="auto">
            {pieces}
          </p>
        ) : (
          <pre class="source">{pieces}</pre>
        );
      }}
    </Await>
  );
}
