import type { Group } from "../../api/groups";
import { Badge, type Tone } from "../../components/Badge";
import { words } from "../../lib/format";

const TONES: Record<Group["state"], Tone> = {
  empty: "plain",
  stable: "good",
  rebalancing: "warn",
  unavailable: "bad",
};

/** Returns the number of members, which only the coordinator knows. */
export function memberCount({ state, assignments }: Group): number | null {
  return state === "unavailable" ? null : assignments.length;
}

export function GroupState({ group: { state } }: { group: Group }) {
  return <Badge tone={TONES[state]}>{words(state)}</Badge>;
}

export function protocolName({ protocol }: Group): string {
  return protocol === "kafka" ? "Kafka" : "HTTP";
}
