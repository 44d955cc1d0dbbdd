// Turns form fields into a request body. The node validates the values, and explains its errors.

import type { Read } from "../components/Form";

export type Scalar = string | number | boolean | null;

/** Reads a setting as JSON would: a number, a boolean or a string. An empty field is null. */
export function scalar(field: string): Scalar {
  const text = field.trim();
  if (text === "") return null;
  if (text === "true" || text === "false") return text === "true";
  return Number.isFinite(Number(text)) ? Number(text) : text;
}

/** Returns only the fields that the user edited, so that concurrent changes to others survive. */
export function edited(initial: Record<string, string>, read: Read): Record<string, Scalar> {
  const names = Object.keys(initial).filter((name) => read(name).trim() !== initial[name]);
  return Object.fromEntries(names.map((name) => [name, scalar(read(name))]));
}

/** Returns the fields of a request whose values differ from those of the record that was read. */
export function differing(body: object, record: object): object {
  const known = new Map(Object.entries(record));
  const isChanged = ([name, value]: [string, unknown]) =>
    JSON.stringify(value) !== JSON.stringify(known.get(name));
  return Object.fromEntries(Object.entries(body).filter(isChanged));
}

export function list(field: string): string[] {
  return field.split(/[\s,]+/).filter(Boolean);
}
