import { dateTime } from "../lib/format";
import { route, setParams } from "../lib/route";
import type { Start } from "./reader";

const DEFAULT_AGE_MS = 15 * 60_000;

/** Reads the start position from the route's parameters. */
export function startOf({ from, offset = "", at = "" }: Record<string, string | undefined>): Start {
  if (from === "oldest") return { from };
  if (from === "offset") return { from, offset: /^\d+$/.test(offset) ? Number(offset) : 0 };
  if (from === "time" && !Number.isNaN(Date.parse(at)))
    return { from, at: new Date(at).toISOString() };
  return { from: "newest" };
}

export function PartitionPicker({ partitions }: { partitions: number }) {
  const { params } = route.use();
  return (
    <select
      aria-label="Partition"
      value={params.partition ?? ""}
      onChange={(event) => setParams({ partition: event.currentTarget.value })}
    >
      <option value="">All partitions</option>
      {Array.from({ length: partitions }, (_, number) => (
        <option key={number} value={number}>
          Partition {number}
        </option>
      ))}
    </select>
  );
}

/** The controls that select a start position. */
export function Position() {
  const { params } = route.use();
  const start = startOf(params);
  const setFrom = (from: string) =>
    setParams({
      from,
      offset: undefined,
      at: from === "time" ? new Date(Date.now() - DEFAULT_AGE_MS).toISOString() : undefined,
    });
  return (
    <>
      <select
        aria-label="Start position"
        value={start.from}
        onChange={(event) => setFrom(event.currentTarget.value)}
      >
        <option value="newest">Newest first</option>
        <option value="oldest">Oldest first</option>
        <option value="offset">From an offset</option>
        <option value="time">From a time</option>
      </select>
      {start.from === "offset" && (
        <input
          type="number"
          min={0}
          aria-label="Offset"
          placeholder="0"
          value={params.offset ?? ""}
          onInput={(event) => setParams({ offset: event.currentTarget.value })}
        />
      )}
      {start.from === "time" && (
        <input
          type="datetime-local"
          step={1}
          aria-label="Time"
          defaultValue={dateTime(start.at).replace(" ", "T")}
          onChange={(event) => {
            const time = new Date(event.currentTarget.value);
            if (!Number.isNaN(time.getTime())) setParams({ at: time.toISOString() });
          }}
        />
      )}
    </>
  );
}
