import { path, send } from "../../api/client";
import type { Job, JobInput } from "../../api/streams";
import { Card } from "../../components/Card";
import { openDialog } from "../../components/Dialog";
import { Facts } from "../../components/Facts";
import { Field } from "../../components/Field";
import { Form, Losses, type Read } from "../../components/Form";
import { Links } from "../../components/Links";
import { Page } from "../../components/Page";
import { Empty, Loaded, Notice } from "../../components/States";
import { Stats } from "../../components/Stats";
import { type Column, numberColumn, Table } from "../../components/Table";
import { useActions } from "../../lib/actions";
import { bytes, count, dateTime, plural, words } from "../../lib/format";
import { usePoll } from "../../lib/poll";
import { href, navigate } from "../../lib/route";
import { identity } from "../../lib/session";
import { textColumn } from "../security/parts";
import { total } from "./Jobs";
import { LastError, ownerFacts, PauseButton, Status } from "./status";

const INPUT_COLUMNS: Column<JobInput>[] = [
  textColumn("Topic", ({ topic }) => topic),
  numberColumn("Partition", ({ partition }) => partition),
  numberColumn("Task", ({ task }) => task),
  numberColumn("Offset", ({ offset }) => offset),
  numberColumn("Lag", ({ lag }) => lag),
];

function openResume({ name, state_limit, error }: Job): void {
  const action = async (read: Read) => {
    await send("POST", path`jobs/${name}/resume`, { state_limit: read("limit") || undefined });
    return `Resumed ${name}.`;
  };
  const hint = `Now ${bytes(state_limit)} per task. Raise it if the job stopped at this limit.`;
  openDialog(
    `Resume ${name}`,
    <Form submit="Resume" action={action}>
      <Losses sentences={error ? [error] : []} />
      <Field name="limit" label="State limit" placeholder="Unchanged" hint={hint} />
    </Form>,
  );
}

function openDrop({ name }: Job): void {
  const action = async () => {
    await send("DELETE", path`jobs/${name}`);
    navigate(href("jobs"));
    return `Dropped ${name}.`;
  };
  openDialog(
    `Drop ${name}`,
    <Form submit="Drop" action={action} confirm={name} isDangerous>
      <p>Permanently deletes the job and its state. Its output and errors topics stay.</p>
    </Form>,
  );
}

/** Opens the job's statement in the editor, as one that replaces the job. */
function editStatement({ sql }: Job): void {
  const heading = /^\s*CREATE\s+(?:OR\s+REPLACE\s+)?(STREAM|TABLE)(?:\s+IF\s+NOT\s+EXISTS)?/im;
  navigate(href("sql", "", { q: sql.replace(heading, "CREATE OR REPLACE $1") }));
}

function Actions({ job }: { job: Job }) {
  const may = useActions({ topic: job.name });
  const mayStop = may.manage || job.owner === identity.get()?.principal;
  const lookUp = () => navigate(href("sql", "", { tab: "lookup", table: job.name }));
  return (
    <>
      {job.kind === "table" && may.consume && <button onClick={lookUp}>Look up rows</button>}
      {may.manage && <button onClick={() => editStatement(job)}>Replace</button>}
      {job.status === "failed"
        ? may.manage && <button onClick={() => openResume(job)}>Resume</button>
        : (job.status === "paused" ? may.manage : mayStop) && (
            <PauseButton section="jobs" of={job} />
          )}
      {mayStop && (
        <button class="danger" onClick={() => openDrop(job)}>
          Drop
        </button>
      )}
    </>
  );
}

function Details({ job }: { job: Job }) {
  return (
    <>
      <LastError of={job} />
      {job.waiting_for && (
        <Notice tone={job.stalled ? "warn" : "info"}>Waiting for {job.waiting_for}.</Notice>
      )}
      {job.advice && <Notice tone="warn">Check the results: {job.advice}.</Notice>}
      <Stats
        items={[
          ["Status", <Status of={job} />],
          ["Lag", count(total(job, "lag")), "messages not read yet"],
          ["Rows out", count(total(job, "rows_out")), `from ${count(total(job, "rows_in"))} in`],
          ["Late rows", count(total(job, "rows_late"))],
          ["Failed rows", count(total(job, "rows_failed"))],
          ["State", bytes(total(job, "state_bytes")), `limit ${bytes(job.state_limit)} per task`],
        ]}
      />
      <div class="grid">
        <Card title="Definition">
          <pre tabIndex={0} role="group" aria-label="Statement">
            {job.sql}
          </pre>
          <Facts
            items={[
              ["Kind", words(job.kind)],
              ["Sources", <Links section="topics" names={job.sources} />],
              ["Output topic", <Links section="messages" names={[job.topic]} />],
              ["Errors topic", <Links section="messages" names={[job.errors_topic]} />],
              ["Parallelism", job.parallelism],
              ["Replaced", job.revision ? plural(job.revision, "time") : null],
              ["Watermark", job.watermark === null ? null : dateTime(job.watermark)],
              ...ownerFacts("jobs", job),
              ["Created", dateTime(job.created_at)],
            ]}
          />
        </Card>
        <Card title="Plan">
          <pre tabIndex={0} role="group" aria-label="Plan">
            {job.plan}
          </pre>
        </Card>
      </div>
      {job.columns.length > 0 && (
        <Card title="Columns">
          <Facts
            items={job.columns.map(({ name, type }) => [
              name,
              type ? <code>{type}</code> : "Untyped",
            ])}
          />
        </Card>
      )}
      <Card title="Inputs">
        <Table<JobInput>
          label="inputs"
          rows={job.inputs}
          id={({ task, topic, partition }) => `${task}/${topic}/${partition}`}
          columns={INPUT_COLUMNS}
          empty={<Empty title="No positions yet" />}
        />
      </Card>
    </>
  );
}

export function JobPage({ name }: { name: string }) {
  const polled = usePoll<Job>(path`jobs/${name}`, 2000);
  return (
    <Page
      title={name}
      parent={{ label: "Jobs", href: href("jobs") }}
      actions={polled.data && <Actions job={polled.data} />}
    >
      <Loaded from={polled} what="the job">
        {(job) => <Details job={job} />}
      </Loaded>
    </Page>
  );
}
