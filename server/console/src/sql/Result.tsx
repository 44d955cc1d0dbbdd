import { Card } from "../components/Card";
import { Empty, Loading, Notice } from "../components/States";
import { count, plural } from "../lib/format";
import { href } from "../lib/route";
import { RowTable } from "./RowTable";
import type { QueryState } from "./useQuery";

function Rows({ state: { answer, rows, isRunning } }: { state: QueryState }) {
  const isLive = answer?.kind === "live";
  const total = isLive ? (rows[0]?.number ?? 0) : rows.length;
  const truncated = answer?.kind === "rows" && answer.truncated;
  const { skipped = 0, skipped_reason } = isLive || answer?.kind === "rows" ? answer : {};
  const summary = (
    <span class="muted">
      {/* The count of a running query changes too often to be announced. */}
      <span role="status">{isLive ? (isRunning ? "Live. " : "Stopped. ") : ""}</span>
      <span role={isLive ? undefined : "status"}>{plural(total, "row")}</span>
      {total > rows.length && `; showing the newest ${count(rows.length)}`}
    </span>
  );
  return (
    <Card title="Result" actions={summary}>
      {(isLive || answer?.kind === "rows") && answer.stale && (
        <Notice tone="warn">Warning: {answer.stale}</Notice>
      )}
      {truncated && (
        <Notice tone="warn">The result is incomplete, because it reached a limit.</Notice>
      )}
      {skipped > 0 && (
        <Notice tone="warn">
          Skipped {plural(skipped, "row")} because of an error.{" "}
          {skipped_reason && `The first: ${skipped_reason}`}
        </Notice>
      )}
      {rows.length > 0 ? (
        <RowTable rows={rows} />
      ) : (
        <Empty title={isRunning ? "Waiting for rows" : "No rows"} />
      )}
    </Card>
  );
}

/** The answer to a statement or a lookup, without its error. */
export function Result({ state }: { state: QueryState }) {
  const { answer } = state;
  switch (answer?.kind) {
    case undefined:
      if (state.isRunning) return <Loading />;
      return state.wasStopped ? (
        <Notice tone="warn">Stopped waiting. A change may still be applied.</Notice>
      ) : null;
    case "rows":
    case "live":
      return <Rows state={state} />;
    case "plan":
      return (
        <pre tabIndex={0} role="group" aria-label="Plan">
          {answer.plan}
        </pre>
      );
    case "job":
      return (
        <Notice tone="good">
          Job <a href={href("jobs", answer.job.name)}>{answer.job.name}</a> is {answer.job.status}.
        </Notice>
      );
    case "dropped":
      return <Notice tone="good">Dropped job {answer.name}.</Notice>;
  }
}
