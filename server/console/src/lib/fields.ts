// Turns form fields into a request body. The node validates the values, and explains its errors.

import type { Read } from "../components/Form";

export type Scalar = string | number | boolean | null;

/** A number as the console prints it, such as 10,000. */
const GROUPED = /^[1-9]\d{0,2}(,\d{3})+(\.\d+)?$/;
const NO_LIMIT = /^(forever|never|none|unlimited)$/i;

/** Reads a setting as JSON would: a number, a boolean or a string. An empty field is null. */
export function scalar(field: string): Scalar {
  const text = field.trim();
  if (text === "") return null;
  if (text === "true" || text === "false") return text === "true";
  if (GROUPED.test(text)) return Number(text.replaceAll(",", ""));
  return Number.isFinite(Number(text)) ? Number(text) : text;
}

/** Reads a setting whose null means no limit. A word such as "never" is null too. */
export function limitOrNone(field: string): Scalar {
  return NO_LIMIT.test(field.trim()) ? null : scalar(field);
}

/** Like `limitOrNone`, but an empty field is left out of the request. */
export function givenLimit(field: string): Scalar | undefined {
  return field.trim() === "" ? undefined : limitOrNone(field);
}

/**
 * Returns only the fields that the user edited, so that concurrent changes to others survive.
 * `limits` names those that are read with `limitOrNone`.
 */
export function edited(
  initial: Record<string, string>,
  read: Read,
  limits: string[] = [],
): Record<string, Scalar> {
  const names = Object.keys(initial).filter((name) => read(name).trim() !== initial[name]);
  const parse = (name: string) => (limits.includes(name) ? limitOrNone : scalar)(read(name));
  return Object.fromEntries(names.map((name) => [name, parse(name)]));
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
