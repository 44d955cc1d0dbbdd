// Reads durations and sizes in their usual spellings, to explain a change before it is sent. The
// node gets the text as typed, and accepts more spellings, such as ISO 8601.

import type { Scalar } from "./fields";
import { bytes, duration } from "./format";

export type Unit = "seconds" | "bytes";

const SECONDS: [RegExp, number][] = [
  [/^(w|weeks?)$/, 604_800],
  [/^(d|days?)$/, 86_400],
  [/^(h|hrs?|hours?)$/, 3600],
  [/^(m|mins?|minutes?)$/, 60],
  [/^(s|secs?|seconds?)$/, 1],
  [/^ms$/, 0.001],
];

/** Returns a limit in its unit: infinite if there is none, and NaN for an unknown spelling. */
export function limitOf(value: Scalar | undefined, unit: Unit): number {
  if (typeof value === "number") return value;
  // Text without a digit sets no limit either, because the node rejects it.
  if (typeof value !== "string" || !/\d/.test(value)) return Infinity;
  return unit === "seconds" ? parseSeconds(value) : parseBytes(value);
}

/** Repeats a value with its unit. */
export function withUnit(value: Scalar | undefined, unit: Unit): string {
  if (typeof value === "number") return `${value} ${value === 1 ? unit.slice(0, -1) : unit}`;
  const limit = limitOf(value, unit);
  if (!Number.isFinite(limit)) return String(value);
  return unit === "seconds" ? duration(limit) : bytes(limit);
}

function parseSeconds(text: string): number {
  const term = /([\d.]+)\s*([a-z]+)\s*/g;
  if (text.replace(term, "") !== "") return NaN;
  let total = 0;
  for (const [, amount, unit = ""] of text.matchAll(term)) {
    const length = SECONDS.find(([names]) => names.test(unit))?.[1] ?? NaN;
    total += Number(amount) * length;
  }
  return total;
}

function parseBytes(text: string): number {
  const match = /^([\d.]+)\s*([kmgtp]?)(i?b?)$/.exec(text.toLowerCase());
  if (!match) return NaN;
  const [, amount, prefix, suffix] = match;
  const base = suffix === "b" ? 1000 : 1024;
  const power = prefix ? "kmgtp".indexOf(prefix) + 1 : 0;
  return Number(amount) * base ** power;
}
