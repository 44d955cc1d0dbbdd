import { path, query } from "./client";

/** Says where a backup is. An empty `location` is the object store. */
export interface BackupAddress {
  name: string;
  location: string;
  cluster_id?: string;
}

export function backupUrl(
  { name, ...place }: BackupAddress,
  action?: "verify" | "restore",
): string {
  return path`backups/${name}` + (action ? `/${action}` : "") + query(place);
}

interface Totals {
  name: string;
  cluster_id: string;
  schedule: string | null;
  messages: number;
  bytes: number;
  uploaded_bytes: number;
}

/** A backup in a list. If it has a `problem`, it has no time, and its totals are 0. */
export interface BackupEntry extends Totals {
  is_own: boolean;
  time: string | null;
  problem: string | null;
}

export interface BackedUpTopic {
  topic: string;
  messages: number;
  bytes: number;
  end_offsets: number[];
  newest_message: string | null;
  subscriptions: string[];
}

export interface Backup extends Totals {
  time: string;
  pause_ms: number;
  subscriptions: number;
  users: number;
  schemas: number;
  functions: number;
  jobs: number;
  connectors: number;
  archived: BackedUpTopic[];
}

export interface Operation {
  number: number;
  kind: "backup" | "verify" | "delete" | "restore";
  backup: string;
  cluster_id: string;
  location: string | null;
  status: "running" | "complete" | "failed";
  phase: string;
  done_bytes: number;
  total_bytes: number;
  started_at: string;
  finished_at: string | null;
  error: string | null;
  problems: string[];
  problem_count: number;
}

export interface OperationList {
  /** Oldest first. */
  operations: Operation[];
}

export interface Schedule {
  name: string;
  every: number;
  keep: number;
  location: string | null;
  last_backup_at: string | null;
  next_backup_at: string | null;
  failing: boolean;
}
