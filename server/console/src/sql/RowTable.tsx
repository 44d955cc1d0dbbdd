import { useMemo } from "preact/hooks";
import { Notice } from "../components/States";
import { type Column, Table } from "../components/Table";
import { fields } from "../lib/json";
import type { Row } from "./useQuery";

/** The rows of `SELECT *` can all have different columns. */
const COLUMNS_MAX = 100;
const CELL_CHARS_MAX = 1000;

type ParsedRow = Row & { cells: Map<string, string> };

function textOf(json: string): string {
  return json.startsWith('"') ? (JSON.parse(json) as string) : json;
}

function column(name: string, rows: ParsedRow[]): Column<ParsedRow> {
  const json = ({ cells }: ParsedRow) => cells.get(name) ?? "null";
  const isNumeric = rows.every((row) => /^(null|[-\d])/.test(json(row)));
  return {
    title: name,
    isNumeric,
    value: (row) => (isNumeric ? Number(json(row)) : textOf(json(row))),
    cell: (row) => {
      if (json(row) === "null") return <i class="muted">NULL</i>;
      const text = textOf(json(row));
      const shown = text.length > CELL_CHARS_MAX ? `${text.slice(0, CELL_CHARS_MAX)}…` : text;
      return <code class={isNumeric ? undefined : "cell"}>{shown}</code>;
    },
  };
}

export function RowTable({ rows }: { rows: Row[] }) {
  const { parsed, columns, isCut } = useMemo(() => {
    const parsed = rows.map((row) => ({ ...row, cells: fields(row.json) }));
    const names = [...new Set(parsed.flatMap(({ cells }) => [...cells.keys()]))];
    const columns = names.slice(0, COLUMNS_MAX).map((name) => column(name, parsed));
    return { parsed, columns, isCut: names.length > COLUMNS_MAX };
  }, [rows]);
  return (
    <>
      {isCut && <Notice tone="info">Showing the first {COLUMNS_MAX} columns.</Notice>}
      <Table<ParsedRow>
        label="rows"
        rows={parsed}
        columns={columns}
        id={({ number }) => number}
        empty={null}
      />
    </>
  );
}
