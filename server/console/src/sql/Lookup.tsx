import { path, query } from "../api/client";
import type { JobList } from "../api/streams";
import { Card } from "../components/Card";
import { Field } from "../components/Field";
import { readerOf } from "../components/Form";
import { Empty, Loaded, Notice } from "../components/States";
import { usePoll } from "../lib/poll";
import { route } from "../lib/route";
import { Result } from "./Result";
import { useQuery } from "./useQuery";

function LookupForm({ tables, run }: { tables: string[]; run: (url: string) => Promise<void> }) {
  const wanted = route.get().params.table;
  return (
    <form
      class="stack padded"
      onSubmit={(event) => {
        event.preventDefault();
        const read = readerOf(event.currentTarget);
        const keys = read("key") ? { key: read("key") } : { from: read("from"), to: read("to") };
        void run(path`tables/${read("table")}/rows` + query(keys));
      }}
    >
      <div class="fields">
        <Field
          name="table"
          label="Table"
          initial={tables.find((name) => name === wanted) ?? tables[0]}
          options={tables.map((name) => [name, name])}
          isRequired
        />
        <Field name="key" label="Key" hint="The first key column. Leave it empty for a range." />
        <Field name="from" label="Lowest key" />
        <Field name="to" label="Highest key" />
      </div>
      <div class="row">
        <button type="submit" class="primary">
          Look up
        </button>
      </div>
    </form>
  );
}

/** Looks up the rows of a table by key or key range. */
export function Lookup() {
  const { state, run } = useQuery();
  return (
    <>
      <Card>
        <Loaded from={usePoll<JobList>("jobs", 10_000)} what="the tables">
          {({ jobs }) => {
            const tables = jobs.filter(({ kind }) => kind === "table").map(({ name }) => name);
            return tables.length > 0 ? (
              <LookupForm tables={tables} run={run} />
            ) : (
              <Empty title="No tables yet">
                Create one with <code>CREATE TABLE name AS SELECT …</code>.
              </Empty>
            );
          }}
        </Loaded>
      </Card>
      {state.error && <Notice tone="bad">{state.error.message}</Notice>}
      <Result state={state} />
    </>
  );
}
