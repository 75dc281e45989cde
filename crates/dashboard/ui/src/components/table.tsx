// Tables. On a narrow screen, each row becomes a block in which the cells carry the titles of their columns.

import type { ComponentChildren, JSX } from 'preact';
import { useErrorBoundary } from 'preact/hooks';
import { NONE } from '../format';
import { Empty } from './layout';

// Only the cells of a `text` column wrap.
export type Column<T> = [title: string, cell: (row: T) => ComponentChildren, kind?: 'number' | 'text' | 'actions'];
type Props<T> = {
  columns: (Column<T> | false)[];
  rows: T[];
  // What identifies a row, so that its focus, its state and its failures stay with it when others come or go.
  keyOf: (row: T) => string;
  empty?: ComponentChildren;
};

type CellProps<T> = { column: Column<T>; row: T };

function Cell<T>({ column: [title, cell, kind], row }: CellProps<T>): JSX.Element {
  const content = cell(row) ?? NONE;
  return (
    <td class={`${kind ?? ''} ${content === NONE ? 'none' : ''}`} data-title={title}>
      {content}
    </td>
  );
}

// A value that is not understood spoils its cell, and leaves the other rows and the buttons of its own.
function GuardedCell<T>({ column, row }: CellProps<T>): JSX.Element {
  const [error] = useErrorBoundary((thrown) => console.error(thrown));
  return <Cell row={row} column={error ? [column[0], () => `Cannot be shown: ${error}`, 'text'] : column} />;
}

export function Table<T>({ columns, rows, keyOf, empty = 'None.' }: Props<T>): JSX.Element {
  if (rows.length === 0) return <Empty>{empty}</Empty>;
  const shown = columns.filter((column) => column !== false);
  return (
    <div class="table">
      <table>
        <thead>
          <tr>
            {shown.map(([title, , kind]) => (
              <th key={title} scope="col" class={kind}>
                {title}
              </th>
            ))}
          </tr>
        </thead>
        <tbody>
          {rows.map((row) => (
            <tr key={keyOf(row)}>
              {shown.map((column) => (
                <GuardedCell key={column[0]} column={column} row={row} />
              ))}
            </tr>
          ))}
        </tbody>
      </table>
    </div>
  );
}

// Only routers name the region of a row.
export function regionColumn<T extends object>(rows: T[]): Column<T> | false {
  const region = (row: T) => (row as { region?: string }).region;
  return rows.some(region) && ['Region', region];
}
