import { type Params, query } from "../api/client";
import type { History, Metrics, Rates } from "../api/insight";
import { type Polled, usePoll } from "./poll";
import { route } from "./route";
import { hasAccess } from "./session";

/** The number of busiest topics and subscriptions for which lists show rates. */
export const RATES_MAX = 100;

export const RANGES = [
  { since: "5m", resolution: "1s", intervalMs: 1000 },
  { since: "15m", resolution: "1s", intervalMs: 2000 },
  { since: "6h", resolution: "1m", intervalMs: 5000 },
  { since: "24h", resolution: "1m", intervalMs: 5000 },
  { since: "7d", resolution: "1h", intervalMs: 5000 },
] as const;

export function useRange(): (typeof RANGES)[number] {
  const { range } = route.use().params;
  return RANGES.find(({ since }) => since === range) ?? RANGES[0];
}

/** The rates, and for a principal with monitor access the other metrics too. */
export type VisibleMetrics = Rates & Partial<Metrics>;

const source = () => (hasAccess("monitor") ? "health/metrics" : "rates");

/** Polls current rates, and the history for the selected time range. */
export function useHistory(scope: Params): Polled<VisibleMetrics> {
  const { since, resolution, intervalMs } = useRange();
  return usePoll(`${source()}${query({ since, resolution, ...scope })}`, intervalMs);
}

/** Polls current rates, with next to no history. */
export function useRates(scope: Params = {}): Polled<VisibleMetrics> {
  return usePoll(`${source()}${query({ since: "5s", limit: RATES_MAX, ...scope })}`, 3000);
}

/** Drops the steps before the first sample, so that a short history fills its chart. */
export function trimmed(history: History): History {
  const all = Object.entries(history.series);
  const firsts = all.map(([, values]) => values.findIndex((value) => value !== null));
  const first = Math.min(...firsts.filter((index) => index >= 0));
  if (first === Infinity) return history;
  return {
    ...history,
    start: new Date(Date.parse(history.start) + first * history.step_seconds * 1000).toISOString(),
    series: Object.fromEntries(all.map(([metric, values]) => [metric, values.slice(first)])),
  };
}

/**
 * Returns the rate of a topic, partition or subscription that a response does not list. It is idle
 * if the list is complete, and otherwise unknown.
 */
export function unlistedRate(
  metrics: Rates | undefined,
  list: "topics" | "subscriptions",
): 0 | null {
  return metrics && !metrics.partial && metrics[list].length < RATES_MAX ? 0 : null;
}

/** Returns the Unix time in seconds of each point of a history. */
export function timesOf({ start, step_seconds, series }: History): number[] {
  const first = Date.parse(start) / 1000;
  const length = Math.max(0, ...Object.values(series).map((values) => values.length));
  return Array.from({ length }, (_, index) => first + index * step_seconds);
}
