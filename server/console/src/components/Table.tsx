import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import { byName } from "../lib/cluster";
import { count } from "../lib/format";
import { Empty } from "./States";

/** Rows in the document at a time, however long the list is. */
const PAGE_ROWS = 50;

export interface Column<T> {
  title: string;
  cell: (row: T) => ComponentChildren;
  /** Makes the column sortable. */
  value?: (row: T) => string | number | null | undefined;
  isNumeric?: boolean;
}

export function numberColumn<T>(
  title: string,
  value: (row: T) => number | null | undefined,
  format = count,
): Column<T> {
  return { title, value, cell: (row) => format(value(row)), isNumeric: true };
}

interface Props<T> {
  label: string;
  rows: T[];
  columns: Column<T>[];
  id: (row: T) => string | number;
  empty: ComponentChildren;
  /** The title of the column that sorts the table at first. */
  sortBy?: string;
  /** Adds a filter box, which matches this text of each row. */
  filter?: (row: T) => string;
  tools?: ComponentChildren;
}

/** The buttons of a row stay in view while a wide table scrolls. */
function classOf<T>({ title, isNumeric }: Column<T>): string | undefined {
  return (
    [isNumeric && "number", title === "Actions" && "actions"].filter(Boolean).join(" ") || undefined
  );
}

/** Leaves out the column of buttons, unless the user may use them. */
export function withActionsIf<T>(isAllowed: boolean, columns: Column<T>[]): Column<T>[] {
  return columns.filter(({ title }) => isAllowed || title !== "Actions");
}

function sorted<T>(rows: T[], column: Column<T> | undefined, isDescending: boolean): T[] {
  const value = column?.value;
  if (!value) return rows;
  const keyed = rows.map((row) => {
    const key = value(row) ?? NaN;
    return { row, key: Number.isNaN(key) ? -1 : key };
  });
  keyed.sort(({ key: a }, { key: b }) => {
    const order =
      typeof a === "number" && typeof b === "number" ? a - b : byName(String(a), String(b));
    return isDescending ? -order : order;
  });
  return keyed.map(({ row }) => row);
}

/** A table with sorting, filtering and pages. Numeric columns sort largest first. */
export function Table<T>({ label, rows, columns, id, empty, sortBy, filter, tools }: Props<T>) {
  const [sort, setSort] = useState({ title: sortBy, isReversed: false });
  const [needle, setNeedle] = useState("");
  const [wantedPage, setPage] = useState(0);

  const lower = needle.trim().toLowerCase();
  const matching =
    filter && lower ? rows.filter((row) => filter(row).toLowerCase().includes(lower)) : rows;
  const sortColumn = columns.find(({ title }) => title === sort.title);
  const isDescending = Boolean(sortColumn?.isNumeric) !== sort.isReversed;
  const pages = Math.ceil(matching.length / PAGE_ROWS);
  const page = Math.max(0, Math.min(wantedPage, pages - 1));
  const first = page * PAGE_ROWS;
  const shown = sorted(matching, sortColumn, isDescending).slice(first, first + PAGE_ROWS);

  const heading = (column: Column<T>) => {
    const { title } = column;
    const isSorted = column === sortColumn;
    const onClick = () => {
      setSort({ title, isReversed: isSorted && !sort.isReversed });
      setPage(0);
    };
    return (
      <th
        key={title}
        scope="col"
        class={classOf(column)}
        aria-sort={isSorted ? (isDescending ? "descending" : "ascending") : undefined}
      >
        {column.value ? <button onClick={onClick}>{title}</button> : title}
      </th>
    );
  };

  return (
    <>
      {filter && (
        <div class="toolbar">
          <input
            type="search"
            data-filter
            aria-label={`Filter ${label}`}
            placeholder={`Filter ${label}`}
            value={needle}
            onInput={(event) => {
              setNeedle(event.currentTarget.value);
              setPage(0);
            }}
          />
          {tools}
        </div>
      )}
      {rows.length === 0 && empty}
      {rows.length > 0 && matching.length === 0 && (
        <Empty title="No matches">
          No {label} contain “{needle}”.
        </Empty>
      )}
      {shown.length > 0 && (
        <div class="scroll" tabIndex={0} role="group" aria-label={`Table of ${label}`}>
          <table>
            <thead>
              <tr>{columns.map(heading)}</tr>
            </thead>
            <tbody>
              {shown.map((row) => (
                <tr key={id(row)}>
                  {columns.map((column) => (
                    <td key={column.title} class={classOf(column)}>
                      {column.cell(row)}
                    </td>
                  ))}
                </tr>
              ))}
            </tbody>
          </table>
        </div>
      )}
      {pages > 1 && (
        <div class="card-foot">
          <span class="muted">
            {count(first + 1)}–{count(first + shown.length)} of {count(matching.length)}
          </span>
          <button disabled={page === 0} onClick={() => setPage(page - 1)}>
            Previous
          </button>
          <button disabled={page === pages - 1} onClick={() => setPage(page + 1)}>
            Next
          </button>
        </div>
      )}
    </>
  );
}
