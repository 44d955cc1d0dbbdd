import type { SqlFunction } from "../../api/streams";
import { Page } from "../../components/Page";
import { Segments } from "../../components/Segments";
import { numberColumn } from "../../components/Table";
import { bytes } from "../../lib/format";
import { route, setParams } from "../../lib/route";
import { Editor } from "../../sql/Editor";
import { Lookup } from "../../sql/Lookup";
import { RecordList, textColumn } from "../security/parts";

const TABS = [
  ["query", "Query"],
  ["lookup", "Table lookup"],
  ["functions", "Functions"],
] as const;

function Functions() {
  return (
    <RecordList<SqlFunction>
      url="functions"
      what="functions"
      id={({ name }) => name}
      filter={({ name }) => name}
      columns={[
        textColumn("Name", ({ name }) => name),
        textColumn("Parameters", ({ parameters }) => parameters.join(", ")),
        textColumn("Returns", ({ returns }) => returns),
        numberColumn("Size", (one) => one.bytes, bytes),
      ]}
    />
  );
}

export function Sql() {
  const wanted = route.use().params.tab;
  const tab = TABS.find(([id]) => id === wanted)?.[0] ?? "query";
  return (
    <Page title="SQL" about="Query topics and tables, and create jobs.">
      <div class="row">
        <Segments
          label="View"
          value={tab}
          options={[...TABS]}
          onChange={(chosen) => setParams({ tab: chosen })}
        />
      </div>
      {tab === "query" && <Editor />}
      {tab === "lookup" && <Lookup />}
      {tab === "functions" && <Functions />}
    </Page>
  );
}
