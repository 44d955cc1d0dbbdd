import type { Metric } from "../api/insight";

export type Format = (value: number | null | undefined) => string;

export const UNKNOWN = "–";

function known(format: (value: number) => string): Format {
  return (value) => (value == null || !Number.isFinite(value) ? UNKNOWN : format(value));
}

const whole = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const short = new Intl.NumberFormat("en", {
  notation: "compact",
  maximumSignificantDigits: 3,
  maximumFractionDigits: 2,
  roundingPriority: "lessPrecision",
});

export const count = known((value) => whole.format(value));
export const compact = known((value) => short.format(value));
export const rate = known((value) => `${short.format(value)}/s`);
export const percent = known((value) => `${Number(value.toFixed(1))}%`);
export const share = known((value) => `${Math.round(value * 100)}%`);
/** Formats a probability. Only an impossible event gets 0%. */
export const chance = known((value) =>
  value > 0 && value < 1e-5 ? "<0.001%" : `${Number((value * 100).toPrecision(3))}%`,
);
export const millis = known((value) => `${value.toFixed(1)} ms`);

const SIZE_UNITS = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];

export const bytes = known((value) => {
  const power = Math.min(Math.floor(Math.log2(Math.max(value, 1)) / 10), SIZE_UNITS.length - 1);
  const scaled = value / 1024 ** power;
  return `${Number(scaled.toFixed(scaled < 100 ? 1 : 0))} ${SIZE_UNITS[power] ?? ""}`;
});
export const byteRate = known((value) => `${bytes(value)}/s`);

const TIME_UNITS = [
  ["d", 86_400_000],
  ["h", 3_600_000],
  ["m", 60_000],
  ["s", 1000],
  ["ms", 1],
] as const;

/** Formats seconds as the API accepts them, such as `1h30m`. */
export const duration = known((seconds) => {
  let rest = Math.round(seconds * 1000);
  let text = "";
  for (const [unit, size] of TIME_UNITS) {
    if (rest >= size) text += `${Math.floor(rest / size)}${unit}`;
    rest %= size;
  }
  return text || "0s";
});

/** Formats elapsed seconds with at most two units, such as `0.4s`, `12s` or `3h5m`. */
export const age = known((seconds) => {
  if (seconds < 10) return `${Number(seconds.toFixed(1))}s`;
  const step = seconds < 3600 ? 1 : seconds < 86_400 ? 60 : 3600;
  return duration(Math.floor(seconds / step) * step);
});

export const TIME_ZONE_HINT = `In the browser's time zone, ${new Intl.DateTimeFormat().resolvedOptions().timeZone}.`;

/** Formats a time in the browser's zone, as `2026-01-31 14:05:09`. */
export function dateTime(time: string | number): string {
  return new Date(time).toLocaleString("sv-SE");
}

export function plural(amount: number, noun: string): string {
  return `${count(amount)} ${noun}${amount === 1 ? "" : "s"}`;
}

export function capitalize(text: string): string {
  return text.charAt(0).toUpperCase() + text.slice(1);
}

/** Turns a clause of the node into a sentence. */
export function sentence(clause: string): string {
  return `${capitalize(clause)}.`;
}

/** Turns `level_shift` into `Level shift`. */
export function words(name: string): string {
  return name.charAt(0).toUpperCase() + name.slice(1).replaceAll("_", " ");
}

export const METRICS: Record<Metric, { label: string; format: Format }> = {
  message_rate: { label: "Published", format: rate },
  delivery_rate: { label: "Delivered", format: rate },
  ack_rate: { label: "Acknowledged", format: rate },
  byte_rate: { label: "Published bytes", format: byteRate },
  backlog: { label: "Backlog", format: compact },
  cpu: { label: "CPU", format: percent },
  memory: { label: "Memory", format: percent },
  disk: { label: "Disk", format: percent },
  network: { label: "Network", format: byteRate },
};

export function resourceName(resource: string): string {
  return resource === "cpu" ? "CPU" : words(resource);
}
