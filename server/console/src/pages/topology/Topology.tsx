import type { Cluster, ClusterNode } from "../../api/broker";
import { Badge } from "../../components/Badge";
import { Card } from "../../components/Card";
import { type Fact, Facts } from "../../components/Facts";
import { Meter } from "../../components/Meter";
import { Page } from "../../components/Page";
import { Empty, Loaded, Notice, PartialNotice } from "../../components/States";
import { type Column, numberColumn, Table, withActionsIf } from "../../components/Table";
import {
  cluster,
  leadCount,
  nodeHealth,
  nodeState,
  reportsNodesDown,
  topicOf,
} from "../../lib/cluster";
import { byteRate, plural, UNKNOWN } from "../../lib/format";
import { useRates, type VisibleMetrics } from "../../lib/metrics";
import { href } from "../../lib/route";
import { hasAccess } from "../../lib/session";
import { openDecommission, openRebalance } from "./actions";
import { ClusterMap } from "./ClusterMap";
import { Listeners } from "./Listeners";
import { Memory } from "./Memory";
import { Risks } from "./Risks";

const PARTITIONS_LISTED_MAX = 8;

function affected(state: string, total: number, names: string[]): Fact[] {
  if (total === 0) return [];
  const links = (
    <span class="links">
      {names.slice(0, PARTITIONS_LISTED_MAX).map((name) => (
        <a key={name} href={href("topics", topicOf(name), { tab: "partitions" })}>
          {name}
        </a>
      ))}
      {total > PARTITIONS_LISTED_MAX && "…"}
    </span>
  );
  return [[plural(total, `${state} partition`), links]];
}

function UnhealthyPartitions({ of }: { of: Cluster["partitions"] }) {
  const items = [
    ...affected("lost", of.lost, of.lost_partitions),
    ...affected("leaderless", of.leaderless, of.leaderless_partitions),
    ...affected("unwritable", of.unwritable, of.unwritable_partitions),
    ...affected("under-replicated", of.under_replicated, of.under_replicated_partitions),
  ];
  if (items.length === 0) return null;
  return (
    <Card title="Unhealthy partitions">
      <Facts items={items} />
    </Card>
  );
}

function Nodes({ status, metrics }: { status: Cluster; metrics: VisibleMetrics | undefined }) {
  const rates = new Map(metrics?.nodes?.map((node) => [node.node, node]));
  const usage = (title: string, metric: "cpu" | "memory" | "disk"): Column<ClusterNode> => {
    const value = (node: ClusterNode) => rates.get(node.node_id)?.[metric];
    return { title, value, cell: (node) => <Meter value={value(node)} />, isNumeric: true };
  };
  return (
    <Table<ClusterNode>
      label="nodes"
      rows={status.nodes}
      id={(node) => node.disk_id}
      sortBy="Node"
      empty={<Empty title="This node has not joined a cluster yet" />}
      columns={withActionsIf(hasAccess("admin"), [
        {
          title: "Node",
          value: (node) => node.node_id,
          cell: (node) => <a href={href("topology", node.node_id)}>{node.node_id}</a>,
        },
        {
          title: "State",
          value: (node) => nodeState(node).label,
          cell: (node) => <Badge tone={nodeState(node).tone}>{nodeState(node).label}</Badge>,
        },
        { title: "Zone", value: (node) => node.zone, cell: (node) => node.zone || UNKNOWN },
        numberColumn("Leads", leadCount),
        numberColumn("Replicas", (node) => node.partitions),
        numberColumn("Published", (node) => rates.get(node.node_id)?.byte_rate, byteRate),
        usage("CPU", "cpu"),
        usage("Memory", "memory"),
        usage("Disk", "disk"),
        {
          title: "Actions",
          isNumeric: true,
          cell: (node) => (
            <button
              class="small"
              aria-label={`Decommission ${node.node_id}`}
              onClick={() => openDecommission(node)}
            >
              Decommission
            </button>
          ),
        },
      ])}
    />
  );
}

export function Topology() {
  const metrics = useRates({ limit: 1 });
  const health = nodeHealth.use();
  return (
    <Page
      title="Topology"
      about="Nodes by zone, the partitions that they lead, and the traffic between them."
      actions={
        hasAccess("admin") && (
          <button class="primary" onClick={openRebalance}>
            Rebalance
          </button>
        )
      }
    >
      {!reportsNodesDown(health) && <PartialNotice of={metrics.data} />}
      {metrics.error && (
        <Notice tone="warn" about="request">
          <strong>Could not load traffic.</strong> {metrics.error.message}
        </Notice>
      )}
      <Loaded from={cluster.use()} what="the cluster">
        {(status) => (
          <>
            <UnhealthyPartitions of={status.partitions} />
            <ClusterMap status={status} metrics={metrics.data} />
            <Card title="Nodes">
              <Nodes status={status} metrics={metrics.data} />
            </Card>
            <Risks health={health} />
            <Listeners />
            <Memory />
          </>
        )}
      </Loaded>
    </Page>
  );
}
