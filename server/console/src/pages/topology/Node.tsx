import type { ClusterNode } from "../../api/broker";
import type { NodeMetrics } from "../../api/insight";
import { Badge } from "../../components/Badge";
import { Card } from "../../components/Card";
import { Facts } from "../../components/Facts";
import { HistoryCharts } from "../../components/HistoryCharts";
import { Meter } from "../../components/Meter";
import { Page } from "../../components/Page";
import { RangePicker } from "../../components/RangePicker";
import { Empty, Loaded, PartialNotice } from "../../components/States";
import { Stats } from "../../components/Stats";
import { numberColumn, Table } from "../../components/Table";
import { cluster, leadCount, nodeState } from "../../lib/cluster";
import {
  byteRate,
  bytes,
  compact,
  count,
  dateTime,
  millis,
  percent,
  rate,
  words,
} from "../../lib/format";
import { useHistory } from "../../lib/metrics";
import { href } from "../../lib/route";
import { hasAccess } from "../../lib/session";
import { openDecommission } from "./actions";

function Host({ host }: { host: NodeMetrics }) {
  const none = <Empty title="None reported" />;
  const packets = new Map(
    host.packets?.map((one) => [one.interface, one.sent_rate + one.received_rate]),
  );
  const sockets = Object.entries(host.tcp?.states ?? {}).filter(([, number]) => number > 0);
  return (
    <div class="grid">
      <Card title="Peers">
        <Table<NodeMetrics["peers"][number]>
          label="peers"
          rows={host.peers}
          id={(row) => row.node}
          empty={none}
          columns={[
            {
              title: "Node",
              cell: (row) => (
                <>
                  <a href={href("topology", row.node)}>{row.node}</a>{" "}
                  {row.congested && <Badge tone="warn">Congested</Badge>}{" "}
                  {row.relay && <Badge tone="info">via {row.relay}</Badge>}
                </>
              ),
            },
            numberColumn("Sent", (row) => row.sent_byte_rate, byteRate),
            numberColumn("Received", (row) => row.received_byte_rate, byteRate),
            numberColumn("Latency", (row) => row.latency_ms, millis),
          ]}
        />
      </Card>
      <Card title="Disks">
        <Table<NodeMetrics["disks"][number]>
          label="disks"
          rows={host.disks}
          id={(row) => row.mount}
          empty={none}
          columns={[
            { title: "Mount", cell: (row) => row.mount },
            numberColumn("Free", (row) => row.available_bytes, bytes),
            numberColumn("Size", (row) => row.total_bytes, bytes),
            numberColumn("Read", (row) => row.read_byte_rate, byteRate),
            numberColumn("Written", (row) => row.write_byte_rate, byteRate),
          ]}
        />
      </Card>
      <Card title="Network interfaces">
        <Table<NodeMetrics["interfaces"][number]>
          label="interfaces"
          rows={host.interfaces}
          id={(row) => row.name}
          empty={none}
          columns={[
            { title: "Name", cell: (row) => row.name },
            numberColumn("Sent", (row) => row.sent_byte_rate, byteRate),
            numberColumn("Received", (row) => row.received_byte_rate, byteRate),
            numberColumn("Packets", (row) => packets.get(row.name), rate),
            numberColumn("Errors", (row) => row.errors),
            numberColumn("Drops", (row) => row.drops),
          ]}
        />
      </Card>
      <Card title="Host, with other programs">
        <Facts
          items={[
            ["CPU", percent(host.host_cpu)],
            ["Memory", `${bytes(host.memory_used_bytes)} of ${bytes(host.memory_total_bytes)}`],
            ["Network", byteRate(host.host_network)],
            [
              "TCP sockets",
              sockets.map(([state, number]) => `${count(number)} ${state}`).join(", ") || null,
            ],
            ["TCP retransmits", rate(host.tcp?.retransmit_rate)],
          ]}
        />
      </Card>
      <Card title="This node">
        <Facts
          items={[
            [
              "CPU cores",
              `${compact(host.process?.cpu_used_cores)} of ${compact(host.process?.cpu_allowed_cores)}`,
            ],
            [
              "Internal writes",
              `${rate(host.internal_message_rate)}, ${byteRate(host.internal_byte_rate)}`,
            ],
            ["Sent to other zones", byteRate(host.cross_zone_byte_rate)],
          ]}
        />
      </Card>
      <Card title="CPU cores of the host">
        <div class="cores">
          {host.cpu_cores.map((value, core) => (
            <Meter key={core} value={value} />
          ))}
        </div>
      </Card>
    </div>
  );
}

function Details({ node }: { node: ClusterNode }) {
  const metrics = useHistory({ node: node.node_id, limit: 1 });
  const host = metrics.data?.nodes?.find((one) => one.node === node.node_id);
  return (
    <>
      <PartialNotice of={metrics.data} />
      <Stats
        items={[
          [
            "State",
            nodeState(node).label,
            node.down_since
              ? `Since ${dateTime(node.down_since)}`
              : node.zone && `Zone ${node.zone}`,
          ],
          ["Raft role", words(node.role), node.address],
          ["Leads", count(leadCount(node)), `of ${count(node.partitions)} replicas`],
          [
            "Connections",
            count(host?.connections),
            <>
              {node.http_address}
              {node.kafka_address && <div>Kafka {node.kafka_address}</div>}
            </>,
          ],
          [
            "Memory",
            bytes(host?.process?.memory_used_bytes),
            `of ${bytes(host?.process?.memory_allowed_bytes)}`,
          ],
        ]}
      />
      <HistoryCharts
        from={metrics}
        hasEnded={!host}
        charts={{
          Messages: ["message_rate", "delivery_rate"],
          Throughput: ["byte_rate"],
          "Network, with clients and peers": ["network"],
          Resources: ["cpu", "memory", "disk"],
        }}
      />
      {host && <Host host={host} />}
    </>
  );
}

export function NodePage({ name }: { name: string }) {
  const status = cluster.use();
  const node = status.data?.nodes.find(({ node_id }) => node_id === name);
  return (
    <Page
      title={name}
      parent={{ label: "Topology", href: href("topology") }}
      actions={
        node && (
          <>
            <RangePicker />
            {hasAccess("admin") && (
              <button class="danger" onClick={() => openDecommission(node)}>
                Decommission
              </button>
            )}
          </>
        )
      }
    >
      <Loaded from={status} what="the cluster">
        {() =>
          node ? (
            <Details node={node} />
          ) : (
            <Empty title="No such node">It may have left the cluster.</Empty>
          )
        }
      </Loaded>
    </Page>
  );
}
