import { useEffect, useRef } from "preact/hooks";
import type { Operation, OperationList } from "../../api/backups";
import { Card } from "../../components/Card";
import { Empty, Loaded, Notice } from "../../components/States";
import { type Column, numberColumn, Table } from "../../components/Table";
import { age, bytes, count, plural, words } from "../../lib/format";
import { type Polled, refreshAll, usePoll } from "../../lib/poll";
import { Status } from "../streams/status";
import { ageOf, timeColumn } from "./parts";

const ACTIVITIES: Record<Operation["kind"], string> = {
  backup: "Making backup",
  verify: "Verifying",
  delete: "Deleting",
  restore: "Restoring from",
};

/** Polls the operations, and reloads the page's data when one ends. */
export function useOperations(): Polled<OperationList> {
  const polled = usePoll<OperationList>("backup-operations", 2000);
  const ended = polled.data?.operations.filter(({ status }) => status !== "running");
  const latest = ended && (ended.at(-1)?.number ?? 0);
  const seen = useRef(latest);
  useEffect(() => {
    if (seen.current !== undefined && seen.current !== latest) refreshAll();
    seen.current = latest;
  }, [latest]);
  return polled;
}

/** Shows the running operation, or the failure of the latest one. */
export function CurrentOperation({ from: { data } }: { from: Polled<OperationList> }) {
  const running = data?.operations.find(({ status }) => status === "running");
  if (running) return <Progress of={running} />;
  const latest = data?.operations.at(-1);
  if (latest?.status !== "failed") return null;
  const { kind, backup, error, problems, problem_count: total } = latest;
  return (
    <Notice tone="bad">
      <strong>
        {ACTIVITIES[kind]} {backup} failed:
      </strong>{" "}
      {error ?? problems[0]} {total > 1 && `(${plural(total, "problem")})`}
    </Notice>
  );
}

function Progress({ of: operation }: { of: Operation }) {
  const { kind, backup, phase, done_bytes: done, started_at } = operation;
  // The total is an estimate, and is 0 in a phase that has none.
  const total = operation.total_bytes && Math.max(operation.total_bytes, done);
  return (
    <Card title={`${ACTIVITIES[kind]} ${backup}`}>
      <div class="progress">
        <progress
          key={phase + String(total > 0)}
          aria-label={words(phase)}
          {...(total > 0 && { value: done, max: total })}
        />
        <div class="row between muted">
          <span>
            {words(phase)}
            {total > 0 && `: ${bytes(done)} of ${bytes(total)}`}
          </span>
          <span>Started {ageOf(started_at)} ago</span>
        </div>
      </div>
    </Card>
  );
}

function Outcome({ of: { error, problems, problem_count: total } }: { of: Operation }) {
  return (
    <div class={error || total > 0 ? "wrap reason" : undefined}>
      {error}
      {total > 0 && (
        <details open={total === 1}>
          <summary>{plural(total, "problem")}</summary>
          <ul>
            {problems.map((problem, index) => (
              <li key={index}>{problem}</li>
            ))}
            {total > problems.length && (
              <li class="muted">and {count(total - problems.length)} more</li>
            )}
          </ul>
        </details>
      )}
    </div>
  );
}

const COLUMNS: Column<Operation>[] = [
  timeColumn("Started", ({ started_at }) => started_at),
  { title: "Operation", value: ({ kind }) => kind, cell: ({ kind }) => words(kind) },
  {
    title: "Backup",
    value: ({ backup }) => backup,
    cell: ({ backup, location }) => (
      <>
        {backup}
        {location && (
          <span class="below muted clip" title={location}>
            {location}
          </span>
        )}
      </>
    ),
  },
  { title: "Status", value: ({ status }) => status, cell: (one) => <Status of={one} /> },
  numberColumn(
    "Duration",
    ({ started_at: start, finished_at: end }) =>
      end ? Math.max(0, Date.parse(end) - Date.parse(start)) / 1000 : null,
    age,
  ),
  { title: "Errors", cell: (one) => <Outcome of={one} /> },
];

interface Props {
  from: Polled<OperationList>;
  only?: (operation: Operation) => boolean;
}

export function RecentOperations({ from, only = () => true }: Props) {
  return (
    <Card title="Recent operations">
      <Loaded from={from} what="the operations">
        {({ operations }) => (
          <Table
            label="operations"
            rows={operations.filter(only).reverse()}
            columns={COLUMNS}
            id={({ number }) => number}
            empty={<Empty title="No recent operations" />}
          />
        )}
      </Loaded>
    </Card>
  );
}
