import type { Partition, Topic } from "../../api/broker";
import { Badge } from "../../components/Badge";
import { Card } from "../../components/Card";
import { numberColumn, Table } from "../../components/Table";
import { useActions } from "../../lib/actions";
import { cluster, isDown, useUnwritable } from "../../lib/cluster";
import { byteRate, bytes, UNKNOWN } from "../../lib/format";
import { unlistedRate, useRates } from "../../lib/metrics";
import { href } from "../../lib/route";
import { openGrow } from "./resize";

function State({ topic, partition }: { topic: string; partition: Partition }) {
  const isUnwritable = useUnwritable().includes(`${topic}/${partition.partition}`);
  if (partition.damaged !== null)
    return (
      <>
        <Badge tone="bad">Damaged</Badge> {partition.damaged}
      </>
    );
  if (partition.leader === null) return <Badge tone="bad">No leader</Badge>;
  if (!partition.serving) return <Badge tone="bad">Unavailable</Badge>;
  if (partition.frozen || isUnwritable) return <Badge tone="bad">Commits blocked</Badge>;
  const isInSync = partition.replicas.every((node) => partition.in_sync.includes(node));
  return isInSync ? (
    <Badge tone="good">In sync</Badge>
  ) : (
    <Badge tone="warn">Under-replicated</Badge>
  );
}

/** Without a controller, the metadata still has dead nodes among the replicas in sync. */
function Replicas({ of: { replicas, in_sync } }: { of: Partition }) {
  const down = cluster.use().data?.nodes.filter(isDown) ?? [];
  const badge = (node: string) => {
    if (down.some(({ node_id }) => node_id === node))
      return (
        <Badge key={node} tone="bad">
          {node} (down)
        </Badge>
      );
    if (in_sync.includes(node)) return <Badge key={node}>{node}</Badge>;
    return (
      <Badge key={node} tone="warn">
        {node} (out of sync)
      </Badge>
    );
  };
  return <span class="links">{replicas.map(badge)}</span>;
}

/** Marks a partition that is hot, takes part in a move, or has no keys. */
export function KeyBadges({ topic, partition }: { topic: Topic; partition: Partition }) {
  const isMoving = topic.moves.some(({ from, to }) => [from, to].includes(partition.partition));
  const isEmptied = topic.config.routing === "range" && !partition.key_range && !isMoving;
  return (
    <span class="links">
      {partition.hot && <Badge tone="warn">Hot</Badge>}
      {isMoving && <Badge tone="info">Moving keys</Badge>}
      {isEmptied && <Badge>Emptied</Badge>}
    </span>
  );
}

/** Polls the bytes per second that are published to each partition of a topic. */
export function usePartitionRates(topic: string): (partition: Partition) => number | null {
  const { data } = useRates({ topic });
  const idle = unlistedRate(data, "topics");
  const metrics = data?.topics.find((one) => one.topic === topic);
  const rates = new Map(metrics?.partitions.map((one) => [one.partition, one.byte_rate]));
  return ({ partition }) => rates.get(partition) ?? idle;
}

export function Partitions({ topic }: { topic: Topic }) {
  const may = useActions({ topic: topic.name });
  const rateOf = usePartitionRates(topic.name);
  return (
    <Card
      title="Partitions"
      actions={may.manage && <button onClick={() => openGrow(topic)}>Add partitions</button>}
    >
      <Table<Partition>
        label="partitions"
        rows={topic.partitions}
        id={(row) => row.id}
        empty={null}
        sortBy="Partition"
        columns={[
          {
            title: "Partition",
            value: (row) => row.partition,
            cell: ({ partition }) => (
              <a href={href("topics", topic.name, { partition })}>Partition {partition}</a>
            ),
          },
          {
            title: "State",
            cell: (row) => (
              <>
                <State topic={topic.name} partition={row} />{" "}
                <KeyBadges topic={topic} partition={row} />
              </>
            ),
          },
          {
            title: "Leader",
            value: (row) => row.leader ?? "",
            cell: ({ leader }) =>
              leader ? <a href={href("topology", leader)}>{leader}</a> : UNKNOWN,
          },
          {
            title: "Replicas",
            cell: (row) => <Replicas of={row} />,
          },
          numberColumn("Start offset", (row) => row.start_offset),
          numberColumn("End offset", (row) => row.end_offset),
          numberColumn("Size", (row) => row.bytes, bytes),
          numberColumn("Published", rateOf, byteRate),
        ]}
      />
    </Card>
  );
}
