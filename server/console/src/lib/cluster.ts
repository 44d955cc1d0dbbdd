import type { Cluster, ClusterNode, Health } from "../api/broker";
import type { Tone } from "../components/Badge";
import type { Polled } from "./poll";
import { Store } from "./store";

/** The cluster's status. The shell polls it for all pages. */
export const cluster = new Store<Polled<Cluster>>({});

/** The health of the node that serves the page, which the shell also polls. */
export const nodeHealth = new Store<Health | undefined>(undefined);

export function isUp(node: ClusterNode): boolean {
  return node.state === "healthy" && node.down_since === null;
}

export function isDown(node: ClusterNode): boolean {
  return node.down_since !== null || node.state === "failed";
}

/** The partitions that a node leads. Without a controller, the metadata still names dead leaders. */
export function leadCount(node: ClusterNode): number | null {
  if (isDown(node) || node.state === "left") return 0;
  return isUp(node) ? node.leads : null;
}

export function reportsNodesDown(health: Health | undefined): boolean {
  return health?.findings.some(({ code }) => code === "nodes_down") ?? false;
}

/** The partitions that have a leader but cannot commit, as `TOPIC/NUMBER`. */
export function useUnwritable(): string[] {
  return cluster.use().data?.partitions.unwritable_partitions ?? [];
}

/** Returns the topic of `TOPIC/NUMBER`. */
export function topicOf(partition: string): string {
  return partition.slice(0, partition.lastIndexOf("/"));
}

export function nodeState(node: ClusterNode): { label: string; tone: Tone } {
  if (isDown(node)) return { label: "Down", tone: "bad" };
  if (node.leaving !== null) return { label: "Leaving", tone: "warn" };
  if (node.state === "healthy") return { label: "Healthy", tone: "good" };
  if (node.state === "left") return { label: "Stopped", tone: "warn" };
  return { label: node.state === "suspect" ? "Suspect" : "Unknown", tone: "warn" };
}

export function clusterState(
  { leader, nodes, partitions }: Cluster,
  health?: Health,
): {
  label: string;
  tone: Tone;
} {
  if (leader === null) return { label: "No controller", tone: "bad" };
  if (partitions.leaderless + partitions.lost > 0)
    return { label: "Partitions offline", tone: "bad" };
  if (health?.status === "critical") return { label: "Critical", tone: "bad" };
  if (partitions.under_replicated > 0 || !nodes.every(isUp))
    return { label: "Degraded", tone: "warn" };
  if (health?.status === "warning") return { label: "Warning", tone: "warn" };
  return { label: "Healthy", tone: "good" };
}

/** Orders names as people do: `n2` before `n10`. */
export const byName = new Intl.Collator("en", { numeric: true }).compare;
