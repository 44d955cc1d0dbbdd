// Runs one statement or table lookup at a time, and keeps a bounded number of a live query's rows.

import { useEffect, useRef, useState } from "preact/hooks";
import { ApiError, open, toError } from "../api/client";
import type { Answer, Skipped } from "../api/streams";
import { fields, items } from "../lib/json";

/** Limits of the rows of a live query that are kept in the browser. */
export const LIVE_ROWS_MAX = 500;
const LIVE_CHARS_MAX = 16 << 20;
const RENDER_INTERVAL_MS = 200;

export interface Row {
  /** The position in the result, from 1. */
  number: number;
  json: string;
}

type LiveAnswer = { kind: "live"; stale?: string | null } & Skipped;

export interface QueryState {
  isRunning: boolean;
  answer?: Answer | LiveAnswer;
  /** For a live query, the newest row is first. */
  rows: Row[];
  error?: ApiError;
  wasStopped?: boolean;
}

/** Yields the complete lines of each chunk of a response. */
async function* lines(body: NonNullable<Response["body"]>): AsyncGenerator<string[]> {
  const reader = body.pipeThrough(new TextDecoderStream()).getReader();
  const lost = () => Promise.reject(new ApiError(0, "The connection to the node was lost."));
  let rest = "";
  for (;;) {
    const { done, value } = await reader.read().catch(lost);
    if (done) return;
    const complete = value.split("\n");
    complete[0] = rest + (complete[0] ?? "");
    rest = complete.pop() ?? "";
    if (rest.length > LIVE_CHARS_MAX) throw new Error("A row is too large for the console.");
    yield complete.filter((line) => line.trim());
  }
}

/** Reads a live query until it ends, and reports its newest rows at a steady pace. */
async function follow(
  body: NonNullable<Response["body"]>,
  update: (changes: Partial<QueryState>) => void,
) {
  const rows: Row[] = [];
  let [number, reported, chars] = [0, 0, 0];
  let answer: LiveAnswer = { kind: "live" };
  const flush = () => {
    if (reported < number) update({ rows: rows.toReversed() });
    reported = number;
  };
  const timer = setInterval(flush, RENDER_INTERVAL_MS);
  try {
    for await (const chunk of lines(body)) {
      for (const line of chunk) {
        const event = fields(line);
        const [json, error] = [event.get("row"), event.get("error")];
        if (error) throw new Error(JSON.parse(error) as string);
        if (event.has("skipped") || event.has("stale")) {
          answer = { ...answer, ...(JSON.parse(line) as Omit<LiveAnswer, "kind">) };
          update({ answer });
        }
        if (!json) continue;
        rows.push({ number: ++number, json });
        chars += json.length;
        while (rows.length > LIVE_ROWS_MAX || (chars > LIVE_CHARS_MAX && rows.length > 1))
          chars -= rows.shift()?.json.length ?? 0;
      }
    }
  } finally {
    clearInterval(timer);
    flush();
  }
}

export function useQuery() {
  const [state, setState] = useState<QueryState>({ isRunning: false, rows: [] });
  const current = useRef<AbortController | undefined>(undefined);
  const stop = () => current.current?.abort();
  useEffect(() => stop, []);

  /** Stops the last query, and sends a request: a POST if it has a body. */
  const run = async (url: string, body?: object) => {
    stop();
    const controller = (current.current = new AbortController());
    const update = (changes: Partial<QueryState>) => {
      if (current.current === controller) setState((old) => ({ ...old, ...changes }));
    };
    setState({ isRunning: true, rows: [] });
    try {
      const response = await open(body ? "POST" : "GET", url, body, controller.signal);
      if (response.body && response.headers.get("content-type")?.includes("ndjson")) {
        update({ answer: { kind: "live" } });
        await follow(response.body, update);
      } else {
        const text = await response.text();
        const answer = JSON.parse(text) as Answer;
        const rows = items(fields(text).get("rows") ?? "");
        update({ answer, rows: rows.map((json, index) => ({ number: index + 1, json })) });
      }
    } catch (thrown) {
      update(controller.signal.aborted ? { wasStopped: true } : { error: toError(thrown) });
      controller.abort();
    }
    update({ isRunning: false });
  };
  return { state, run, stop };
}
