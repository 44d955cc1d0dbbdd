import type { Schedule } from "../../api/backups";
import { path, send } from "../../api/client";
import { Badge } from "../../components/Badge";
import { Card } from "../../components/Card";
import { openDialog } from "../../components/Dialog";
import { Field } from "../../components/Field";
import { Form, type Read } from "../../components/Form";
import { Empty, Loaded } from "../../components/States";
import { type Column, numberColumn, Table } from "../../components/Table";
import { differing, scalar } from "../../lib/fields";
import { duration, plural } from "../../lib/format";
import { usePoll } from "../../lib/poll";
import { href } from "../../lib/route";
import { hasAccess } from "../../lib/session";
import { RowActions } from "../security/parts";
import { LocationField, locationName, timeColumn } from "./parts";

const scheduleUrl = (name: string) => path`backup-schedules/${name}`;

function readSettings(read: Read) {
  return {
    every: scalar(read("every")),
    keep: scalar(read("keep")),
    location: read("location").trim() || null,
  };
}

async function save(name: string, settings: object): Promise<string> {
  await send("PUT", scheduleUrl(name), settings);
  return `Saved schedule ${name}.`;
}

function Settings({ every, keep, location }: Pick<Schedule, "every" | "keep" | "location">) {
  return (
    <>
      <div class="fields">
        <Field name="every" label="Interval" initial={duration(every)} unit="seconds" isRequired />
        <Field
          name="keep"
          label="Backups to keep"
          initial={String(keep)}
          hint="The schedule deletes its older ones."
          isRequired
        />
      </div>
      <LocationField initial={location ?? ""} />
    </>
  );
}

function openCreate(existing: Schedule[], location: string): void {
  const action = async (read: Read) => {
    const name = read("name").trim();
    // The request would change that schedule, which may then delete backups.
    if (existing.some((one) => one.name === name))
      throw new Error(`The schedule ${name} exists. Edit it, or choose another name.`);
    return save(name, readSettings(read));
  };
  openDialog(
    "Create schedule",
    <Form submit="Create schedule" action={action}>
      <p>Its first backup starts at once.</p>
      <Field name="name" label="Name" hint="Lower-case letters, digits and dashes." isRequired />
      <Settings every={86_400} keep={7} location={location} />
    </Form>,
  );
}

function openEdit(schedule: Schedule): void {
  const { name, every, keep } = schedule;
  const shown = { ...schedule, every: duration(every) };
  const action = (read: Read) => save(name, differing(readSettings(read), shown));
  const losses = (read: Read) => {
    const kept = Number(read("keep"));
    return kept < keep
      ? [`The schedule deletes all but its newest ${plural(kept, "backup")}.`]
      : [];
  };
  openDialog(
    `Edit ${name}`,
    <Form submit="Save" action={action} review={{ name, losses }}>
      <Settings {...schedule} />
    </Form>,
  );
}

function State({ of: { failing, last_backup_at: last } }: { of: Schedule }) {
  if (failing) return <Badge tone="bad">Failing</Badge>;
  return last ? <Badge tone="good">Healthy</Badge> : <Badge>No backup yet</Badge>;
}

function Name({ of: { name, location } }: { of: Schedule }) {
  return (
    <>
      {name}
      <span class="below muted clip" title={location ?? undefined}>
        {location && hasAccess("admin") ? (
          <a href={href("backups", "", { location })}>{location}</a>
        ) : (
          locationName(location)
        )}
      </span>
    </>
  );
}

const COLUMNS: Column<Schedule>[] = [
  { title: "Name", value: ({ name }) => name, cell: (one) => <Name of={one} /> },
  { title: "Status", value: ({ failing }) => Number(!failing), cell: (one) => <State of={one} /> },
  numberColumn("Interval", ({ every }) => every, duration),
  numberColumn("Keeps", ({ keep }) => keep),
  timeColumn("Last backup", ({ last_backup_at }) => last_backup_at),
  timeColumn("Next backup", ({ next_backup_at }) => next_backup_at),
];

const ACTIONS: Column<Schedule> = {
  title: "Actions",
  cell: (one) => (
    <RowActions name={one.name} url={scheduleUrl(one.name)} onEdit={() => openEdit(one)}>
      The schedule makes no more backups. Those that it has made stay.
    </RowActions>
  ),
};

export function Schedules({ location, mayChange }: { location: string; mayChange: boolean }) {
  const polled = usePoll<{ schedules: Schedule[] }>("backup-schedules", 5000);
  const { data } = polled;
  const create = mayChange && data && (
    <button onClick={() => openCreate(data.schedules, location)}>Create schedule</button>
  );
  return (
    <Card title="Schedules" actions={create}>
      <Loaded from={polled} what="the schedules">
        {({ schedules }) => (
          <Table
            label="schedules"
            rows={schedules}
            columns={mayChange ? [...COLUMNS, ACTIONS] : COLUMNS}
            id={({ name }) => name}
            empty={<Empty title="No schedules yet" />}
          />
        )}
      </Loaded>
    </Card>
  );
}
