import type { Job } from "../../api/streams";
import { Links } from "../../components/Links";
import { Page } from "../../components/Page";
import { type Column, numberColumn } from "../../components/Table";
import { bytes, words } from "../../lib/format";
import { href, navigate } from "../../lib/route";
import { RecordList, textColumn } from "../security/parts";
import { statusColumns } from "./status";

const TEMPLATE = "CREATE STREAM name AS\nSELECT *\nFROM topic";

const COLUMNS: Column<Job>[] = [
  ...statusColumns<Job>("jobs"),
  textColumn("Kind", ({ kind }) => words(kind)),
  { title: "Sources", cell: ({ sources }) => <Links section="topics" names={sources} /> },
  numberColumn("Lag", ({ lag }) => lag),
  numberColumn("Rows in", ({ rows_in }) => rows_in),
  numberColumn("Rows out", ({ rows_out }) => rows_out),
  numberColumn("Late", ({ rows_late }) => rows_late),
  numberColumn("Failed", ({ rows_failed }) => rows_failed),
  numberColumn("State", ({ state_bytes }) => state_bytes, bytes),
];

export function Jobs() {
  return (
    <Page
      title="Jobs"
      about="The streams and tables that SQL statements keep up to date."
      actions={
        <button class="primary" onClick={() => navigate(href("sql", "", { q: TEMPLATE }))}>
          Create job
        </button>
      }
    >
      <RecordList<Job>
        url="jobs"
        what="jobs"
        id={({ name }) => name}
        filter={({ name, status, sources }) => [name, status, ...sources].join(" ")}
        columns={COLUMNS}
      />
    </Page>
  );
}
