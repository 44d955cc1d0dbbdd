import { useEffect } from "preact/hooks";
import type { BackupAddress, BackupEntry } from "../../api/backups";
import { query } from "../../api/client";
import { Badge } from "../../components/Badge";
import { Card } from "../../components/Card";
import { readerOf } from "../../components/Form";
import { Page } from "../../components/Page";
import { Empty, Loaded } from "../../components/States";
import { type Column, numberColumn, Table } from "../../components/Table";
import { bytes, dateTime, type Format, UNKNOWN } from "../../lib/format";
import { usePoll } from "../../lib/poll";
import { href, route, setParams } from "../../lib/route";
import { hasAccess } from "../../lib/session";
import { textColumn } from "../security/parts";
import { openBackUp, openDelete, openVerify } from "./actions";
import { CurrentOperation, RecentOperations, useOperations } from "./Operations";
import { ageOf, LOCATION_EXAMPLE } from "./parts";
import { Schedules } from "./Schedules";

/** Long, because the node reads an object for each backup. The end of an operation reloads it. */
const LIST_INTERVAL_MS = 15_000;

type Row = BackupEntry & { location: string };

function addressOf({ name, location, cluster_id }: Row): BackupAddress {
  return { name, location, cluster_id };
}

function Name({ of: { name, location, cluster_id, is_own, problem } }: { of: Row }) {
  return (
    <>
      {problem ? name : <a href={href("backups", name, { location, cluster_id })}>{name}</a>}{" "}
      {problem && <Badge tone="bad">Unreadable</Badge>}
      {!is_own && <span class="below muted">Other cluster: {cluster_id}</span>}
      {problem && <span class="below wrap reason">{problem}</span>}
    </>
  );
}

function totalColumn(title: string, value: (row: Row) => number, format?: Format): Column<Row> {
  return numberColumn(title, (row) => (row.problem ? null : value(row)), format);
}

const COLUMNS: Column<Row>[] = [
  { title: "Name", value: ({ name }) => name, cell: (row) => <Name of={row} /> },
  {
    title: "Time",
    value: ({ time }) => Date.parse(time ?? ""),
    cell: ({ time }) =>
      time ? (
        <>
          {dateTime(time)}
          <span class="below muted">{ageOf(time)} ago</span>
        </>
      ) : (
        UNKNOWN
      ),
  },
  totalColumn("Size", (row) => row.bytes, bytes),
  totalColumn("Uploaded", (row) => row.uploaded_bytes, bytes),
  totalColumn("Messages", (row) => row.messages),
  textColumn("Schedule", ({ schedule }) => schedule ?? ""),
];

const ACTIONS: Column<Row> = {
  title: "Actions",
  cell: (row) => (
    <div class="row">
      <button aria-label={`Verify ${row.name}`} onClick={() => openVerify(addressOf(row))}>
        Verify
      </button>
      <button
        class="danger"
        aria-label={`Delete ${row.name}`}
        onClick={() => openDelete(addressOf(row), row.is_own)}
      >
        Delete
      </button>
    </div>
  ),
};

interface ListProps {
  location: string;
  /** The locations of the latest operations, newest first. */
  recent: string[];
  mayChange: boolean;
}

/** Only an administrator may read another location, but a link can lead anyone to one. */
function LocationPicker({ location, recent }: Omit<ListProps, "mayChange">) {
  return (
    <form
      class="row"
      onSubmit={(event) => {
        event.preventDefault();
        setParams({ location: readerOf(event.currentTarget)("location").trim() });
      }}
    >
      {location && <a href={href("backups")}>Show the object store</a>}
      {hasAccess("admin") && (
        <>
          <input
            name="location"
            aria-label="Location to list"
            placeholder={LOCATION_EXAMPLE}
            defaultValue={location}
            list="recent-locations"
            size={32}
            spellcheck={false}
          />
          <datalist id="recent-locations">
            {recent.map((one) => (
              <option key={one} value={one} />
            ))}
          </datalist>
          <button type="submit">List</button>
        </>
      )}
    </form>
  );
}

function List({ location, recent, mayChange }: ListProps) {
  const url = `backups${query({ location })}`;
  const polled = usePoll<{ backups: BackupEntry[] }>(url, LIST_INTERVAL_MS);
  const lacksStore = !location && polled.error?.status === 409;
  // Without an object store, the backups are where the latest operation has put them.
  const fallback = lacksStore && mayChange ? recent[0] : undefined;
  useEffect(() => {
    if (fallback) setParams({ location: fallback });
  }, [fallback]);
  return (
    <Card
      title={`Backups in ${location || "the object store"}`}
      actions={<LocationPicker key={location} location={location} recent={recent} />}
    >
      {lacksStore ? (
        <Empty title="No object store">{polled.error?.message}</Empty>
      ) : (
        <Loaded from={polled} what="the backups">
          {({ backups }) => (
            <Table<Row>
              label="backups"
              rows={backups.map((one) => ({ ...one, location })).reverse()}
              columns={mayChange ? [...COLUMNS, ACTIONS] : COLUMNS}
              id={({ cluster_id, name }) => `${cluster_id}/${name}`}
              filter={({ name, schedule, cluster_id }) => [name, schedule, cluster_id].join(" ")}
              empty={<Empty title="No backups yet" />}
            />
          )}
        </Loaded>
      )}
    </Card>
  );
}

export function Backups() {
  const { location = "" } = route.use().params;
  const operations = useOperations();
  const mayChange = hasAccess("admin");
  const completed = operations.data?.operations.filter(({ status }) => status === "complete") ?? [];
  const recent = [...new Set(completed.flatMap((one) => one.location ?? []).reverse())];
  return (
    <Page
      title="Backups"
      about="Consistent copies of the whole cluster. Open one to restore from it."
      actions={
        mayChange && (
          <button class="primary" onClick={() => openBackUp(location)}>
            Back up
          </button>
        )
      }
    >
      <CurrentOperation from={operations} />
      <List location={location} recent={recent} mayChange={mayChange} />
      <Schedules location={location} mayChange={mayChange} />
      <RecentOperations from={operations} />
    </Page>
  );
}
