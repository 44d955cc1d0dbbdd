// The fields of consumer groups and offsets that the console uses. /openapi.json describes them.

import type { SubscriptionSettings } from "./broker";

export interface Member {
  member_id: string;
  instance_id: string | null;
  idle: number;
  host?: string;
  partitions: { topic: string; partition: number }[];
}

export interface Group extends SubscriptionSettings {
  protocol: "http" | "kafka";
  state: "empty" | "stable" | "rebalancing" | "unavailable";
  generation: number | null;
  coordinator: string | null;
  session_timeout: number;
  metadata: Record<string, string>;
  lag: number | null;
  /** The subscriptions that hold a share group's positions, by topic. */
  share_subscriptions?: Record<string, string>;
  assignments: Member[];
}

export interface GroupList {
  groups: Group[];
}

/** The position of a group or subscription in a partition. With `error`, the values are null. */
export interface PartitionOffset {
  topic: string;
  group_id: string;
  partition: number;
  offset: number | null;
  end_offset: number | null;
  lag: number | null;
  lag_seconds: number | null;
  in_flight: number | null;
  member_id: string | null;
  error?: string;
}

export interface OffsetList {
  offsets: PartitionOffset[];
  truncated?: boolean;
}
