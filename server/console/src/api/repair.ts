// The damage on a node's disk, and its scrubber.

/** Consecutive log entries without an intact copy. */
export interface Loss {
  /** Such as `7` or `7-9`. */
  entries: string;
  messages: number;
  compacted_messages: number;
  description: string;
}

export interface DamagedReplica {
  topic: string;
  partition: number;
  reason: string;
  entries: number;
  /** The entries that no replica supplied at the last attempt. */
  unavailable: number;
  offline: boolean;
  lost: Loss[];
}

export interface Scrubber {
  /** Bytes per second, or 0 if passes run only on request. */
  rate: number;
  passes: number;
  bytes: number;
  /** The numbers of the latest request for a pass, and of the latest completed one. */
  requested: number;
  completed: number;
}

export interface Damage {
  node_id: string;
  replicas: DamagedReplica[];
  repaired_entries: number;
  scrubber: Scrubber;
}
