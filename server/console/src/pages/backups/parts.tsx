// What the pages of backups and the list of schedules share.

import { Field } from "../../components/Field";
import type { Column } from "../../components/Table";
import { age, dateTime, UNKNOWN } from "../../lib/format";

export const LOCATION_EXAMPLE = "s3://BUCKET/PREFIX or /FOLDER";

export function locationName(location: string | null): string {
  return location || "Object store";
}

/** Returns the age of a time. The browser's clock may be behind the node's. */
export function ageOf(time: string): string {
  return age(Math.max(0, Date.now() - Date.parse(time)) / 1000);
}

export function timeColumn<T>(title: string, time: (row: T) => string | null): Column<T> {
  const cell = (row: T) => {
    const value = time(row);
    return value ? dateTime(value) : UNKNOWN;
  };
  return { title, value: (row) => Date.parse(time(row) ?? ""), cell };
}

export function LocationField({ initial }: { initial: string }) {
  return (
    <Field
      name="location"
      label="Location"
      initial={initial}
      placeholder="The object store"
      hint={`${LOCATION_EXAMPLE}. All nodes must share a folder.`}
    />
  );
}
