import { useLayoutEffect, useRef, useState } from "preact/hooks";
import type { ApiError } from "../api/client";
import { Card } from "../components/Card";
import { Field } from "../components/Field";
import { readerOf } from "../components/Form";
import { Notice } from "../components/States";
import { route, setParams } from "../lib/route";
import { confirmStatement } from "./confirm";
import { Result } from "./Result";
import { useQuery } from "./useQuery";

/** The longest statement that is kept in the address. */
const ADDRESS_CHARS_MAX = 4000;
/** The most characters that an error shows on each side of its position. */
const CONTEXT_CHARS_MAX = 80;

/** Finds the word at an error's position. The node counts lines and code points from 1. */
function locate(sql: string, { problem: { line, column } }: ApiError) {
  const lines = sql.split("\n");
  const text = lines[(line ?? 0) - 1];
  if (!line || !column || text === undefined) return undefined;
  const before = Array.from(text)
    .slice(0, column - 1)
    .join("");
  const word = /^(\w+|.)/u.exec(text.slice(before.length))?.[0] ?? "";
  const start = [...lines.slice(0, line - 1), before].join("\n").length;
  return { line, column, before, word, after: text.slice(before.length + word.length), start };
}

function StatementError({ sql, error }: { sql: string; error: ApiError }) {
  const at = locate(sql, error);
  return (
    <Notice tone="bad">
      <div class="stack">
        <strong>{error.message}</strong>
        {at && (
          <code class="excerpt">
            Line {at.line}, column {at.column}: {at.before.slice(-CONTEXT_CHARS_MAX)}
            <mark>{at.word.slice(0, CONTEXT_CHARS_MAX) || " "}</mark>
            {at.after.slice(0, CONTEXT_CHARS_MAX)}
          </code>
        )}
        {error.problem.hint && <span>Hint: {error.problem.hint}</span>}
      </div>
    </Notice>
  );
}

/** Edits and runs a statement. One from the address is only filled in, and never run by itself. */
export function Editor() {
  const { state, run, stop } = useQuery();
  const [sent, setSent] = useState("");
  const form = useRef<HTMLFormElement>(null);
  const { error } = state;

  useLayoutEffect(() => {
    const area = form.current?.querySelector("textarea");
    const at = error && locate(sent, error);
    if (!at || area?.value !== sent) return;
    area.focus();
    area.setSelectionRange(at.start, at.start + at.word.length);
  }, [error]);

  return (
    <>
      <Card>
        <form
          ref={form}
          class="stack padded"
          onKeyDown={(event) => {
            if (event.key !== "Enter" || !(event.ctrlKey || event.metaKey)) return;
            event.preventDefault();
            event.currentTarget.requestSubmit();
          }}
          onSubmit={(event) => {
            event.preventDefault();
            const read = readerOf(event.currentTarget);
            const sql = read("sql").replaceAll("\r\n", "\n");
            setParams({ q: sql.length <= ADDRESS_CHARS_MAX ? sql : undefined });
            confirmStatement(sql, () => {
              setSent(sql);
              void run("sql", { sql, from: read("from") || undefined });
            });
          }}
        >
          <Field
            name="sql"
            label="Statement"
            rows={7}
            initial={route.get().params.q}
            placeholder="SELECT * FROM orders LIMIT 10"
            hint="Ctrl+Enter runs it. End a SELECT with EMIT CHANGES to follow new rows."
            isRequired
          />
          <div class="row">
            <button type="submit" class="primary">
              Run
            </button>
            <button type="button" disabled={!state.isRunning} onClick={stop}>
              Stop
            </button>
            <label class="check">
              <input type="checkbox" name="from" value="earliest" />
              Start live queries at the oldest message
            </label>
          </div>
        </form>
      </Card>
      {error && <StatementError sql={sent} error={error} />}
      <Result state={state} />
    </>
  );
}
