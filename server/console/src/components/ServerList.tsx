// A list that is too long to load at once, and that the node therefore filters.

import type { ComponentChildren } from "preact";
import { useEffect, useState } from "preact/hooks";
import { get, type Params, query } from "../api/client";
import { usePoll } from "../lib/poll";
import { route, setParams } from "../lib/route";
import { Empty, Loaded } from "./States";
import { type Column, Table } from "./Table";

/** The rows that one request loads. */
const ROWS_MAX = 500;
const TYPING_PAUSE_MS = 250;

interface Part<T> {
  rows: T[];
  next: string | number | null;
}

interface Props<T> {
  url: string;
  /** Further parameters of each request. */
  params?: Params;
  /** The field of the response that holds the rows. */
  field: string;
  /** The parameter that takes a response's `next`. */
  cursor: "after" | "before";
  label: string;
  columns: Column<T>[];
  id: (row: T) => string | number;
  empty: ComponentChildren;
}

/** The node searches for a limited time, so a response without rows does not end the list. */
async function loadPart<T>(props: Props<T>, params: Params, signal: AbortSignal): Promise<Part<T>> {
  let position = params[props.cursor];
  for (;;) {
    const url = props.url + query({ ...params, [props.cursor]: position });
    const page = await get<Record<string, unknown>>(url, signal);
    const part = { rows: page[props.field], next: page.next } as Part<T>;
    if (part.rows.length > 0 || part.next === null) return part;
    position = part.next;
  }
}

/** The filter box. Its text is in the route, so it survives reloads and further parts. */
function Filter({ label, cursor }: { label: string; cursor: string }) {
  const { text = "" } = route.use().params;
  const [typed, setTyped] = useState(text);
  useEffect(() => setTyped((old) => (old.trim() === text ? old : text)), [text]);
  useEffect(() => {
    if (typed.trim() === text) return;
    const apply = () => setParams({ text: typed.trim(), [cursor]: undefined });
    const timer = setTimeout(apply, TYPING_PAUSE_MS);
    return () => clearTimeout(timer);
  }, [typed]);
  return (
    <input
      type="search"
      data-filter
      aria-label={`Filter ${label}`}
      placeholder={`Filter ${label}`}
      value={typed}
      onInput={(event) => setTyped(event.currentTarget.value)}
    />
  );
}

export function ServerList<T>(props: Props<T>) {
  const { url, cursor, label, columns, id, empty } = props;
  const { text, [cursor]: position } = route.use().params;
  const params = { ...props.params, limit: ROWS_MAX, text, [cursor]: position };
  const polled = usePoll(url + query(params), 5000, (_, signal) => loadPart(props, params, signal));
  const next = polled.data?.next ?? null;
  let nothing = empty;
  if (position) nothing = <Empty title={`No further ${label}`} />;
  else if (text)
    nothing = (
      <Empty title="No matches">
        No {label} contain “{text}”.
      </Empty>
    );
  return (
    <>
      <div class="toolbar">
        <Filter label={label} cursor={cursor} />
        {position && (
          <button onClick={() => setParams({ [cursor]: undefined })}>Load the first part</button>
        )}
        {next !== null && (
          <button onClick={() => setParams({ [cursor]: next })}>Load the next part</button>
        )}
      </div>
      <Loaded from={polled} what={`the ${label}`}>
        {({ rows }) => (
          <Table label={label} rows={rows} columns={columns} id={id} empty={nothing} />
        )}
      </Loaded>
    </>
  );
}
