// The responses about SQL jobs, functions and connectors.

import type { Owned } from "./owners";

export interface JobInput {
  task: number;
  topic: string;
  partition: number;
  offset: number | null;
  lag: number | null;
}

export interface Job extends Owned {
  name: string;
  kind: "stream" | "table";
  sql: string;
  plan: string;
  status: string;
  error: string | null;
  /** The reason why a running job reads nothing, or closes no window. */
  waiting_for: string | null;
  /** Whether that wait probably lasts until someone corrects the job or its input. */
  stalled: boolean;
  /** Set if creating the job again would correct its results. */
  advice: string | null;
  /** The number of times that the job was replaced. */
  revision: number;
  /** The type is null if it depends on the row. */
  columns: { name: string; type: string | null }[];
  sources: string[];
  topic: string;
  errors_topic: string;
  parallelism: number;
  created_at: string | number;
  /** Whether a task did not respond, so that the sums are too low. */
  partial: boolean;
  lag: number | null;
  watermark: number | null;
  state_bytes: number | null;
  state_limit: number;
  rows_in: number | null;
  rows_out: number | null;
  rows_late: number | null;
  rows_failed: number | null;
  inputs: JobInput[];
}

export interface JobList {
  jobs: Job[];
}

/** The rows that a query could not decode or compute. */
export interface Skipped {
  skipped?: number;
  skipped_reason?: string | null;
}

/** The answer to a statement that is not a live query. */
export type Answer =
  | ({ kind: "rows"; truncated?: boolean; stale?: string } & Skipped)
  | { kind: "job"; job: Job }
  | { kind: "plan"; plan: string }
  | { kind: "dropped"; name: string };

export interface SqlFunction {
  name: string;
  parameters: string[];
  returns: string;
  bytes: number;
}

export interface Connector extends Owned {
  name: string;
  type: string;
  topic: string;
  /** The topic of a sink, or that of each table of a source. */
  topics: string[];
  config: Record<string, unknown>;
  dead_letter_topic?: string | null;
  status: string;
  error: string | null;
  lag: number | null;
  messages: number | null;
  dead_letters: number | null;
  created_at: string | number;
}
