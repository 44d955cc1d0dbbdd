import { query } from "../api/client";
import type { OffsetList, PartitionOffset } from "../api/groups";
import { type Polled, usePoll } from "./poll";

/** Polls the offsets of one group or subscription, or of all groups in one topic. */
export function useOffsets(scope: { group_id: string } | { topic: string }): Polled<OffsetList> {
  return usePoll(`offsets${query(scope)}`, 3000);
}

/** Combines the offsets of several partitions. A total is unknown if one of its parts is. */
export function totals(offsets: PartitionOffset[]) {
  return {
    lag: offsets.reduce((sum, one) => sum + (one.lag ?? NaN), 0),
    lagSeconds: offsets.reduce((max, one) => Math.max(max, one.lag_seconds ?? NaN), 0),
    inFlight: offsets.reduce((sum, one) => sum + (one.in_flight ?? NaN), 0),
  };
}

/** Removes the group's name from a member id, which has the form `GROUP~MEMBER`. */
export function memberName(id: string): string {
  return id.slice(id.indexOf("~") + 1);
}
