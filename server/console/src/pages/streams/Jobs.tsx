import type { Job } from "../../api/streams";
import { Links } from "../../components/Links";
import { Page } from "../../components/Page";
import { type Column, numberColumn } from "../../components/Table";
import { useActions } from "../../lib/actions";
import { bytes, words } from "../../lib/format";
import { href, navigate } from "../../lib/route";
import { RecordList, textColumn } from "../security/parts";
import { statusColumns } from "./status";

const TEMPLATE = "CREATE STREAM name AS\nSELECT *\nFROM topic";

type Sum = "lag" | "rows_in" | "rows_out" | "rows_late" | "rows_failed" | "state_bytes";

/** Returns a sum over a job's tasks, which is unknown unless all of them have responded. */
export function total(job: Job, sum: Sum): number | null {
  return job.partial ? null : job[sum];
}

const COLUMNS: Column<Job>[] = [
  ...statusColumns<Job>("jobs"),
  textColumn("Kind", ({ kind }) => words(kind)),
  { title: "Sources", cell: ({ sources }) => <Links section="topics" names={sources} /> },
  numberColumn("Lag", (job) => total(job, "lag")),
  numberColumn("Rows in", (job) => total(job, "rows_in")),
  numberColumn("Rows out", (job) => total(job, "rows_out")),
  numberColumn("Late", (job) => total(job, "rows_late")),
  numberColumn("Failed", (job) => total(job, "rows_failed")),
  numberColumn("State", (job) => total(job, "state_bytes"), bytes),
];

export function Jobs() {
  const may = useActions();
  return (
    <Page
      title="Jobs"
      about="The streams and tables that SQL statements keep up to date."
      actions={
        may.manage && (
          <button class="primary" onClick={() => navigate(href("sql", "", { q: TEMPLATE }))}>
            Create job
          </button>
        )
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
