import type { Cluster } from "../api/broker";
import type { Recommendations, TopicMetrics } from "../api/insight";
import { Card } from "../components/Card";
import { HistoryCharts } from "../components/HistoryCharts";
import { Page } from "../components/Page";
import { RangePicker } from "../components/RangePicker";
import { Empty, Loaded, PartialNotice } from "../components/States";
import { Stats } from "../components/Stats";
import { numberColumn, Table } from "../components/Table";
import { cluster, isUp, nodeHealth, reportsNodesDown } from "../lib/cluster";
import { byteRate, count, plural, rate, UNKNOWN } from "../lib/format";
import { useHistory } from "../lib/metrics";
import { usePoll } from "../lib/poll";
import { href } from "../lib/route";
import { AdviceList } from "./insight/AdviceList";

const BUSIEST_MAX = 5;
const ADVICE_MAX = 2;

function partitionNote({ partitions }: Cluster): string {
  if (partitions.leaderless > 0) return `${count(partitions.leaderless)} without a leader`;
  if (partitions.under_replicated > 0)
    return `${count(partitions.under_replicated)} under-replicated`;
  return "All replicated";
}

export function Overview() {
  const status = cluster.use().data;
  const metrics = useHistory({ limit: BUSIEST_MAX });
  const health = nodeHealth.use();
  const advice = usePoll<Recommendations>("ai/recommendations", 5000);
  // The topic list leaves out the internal topics too.
  const internal = status?.partitions.internal ?? 0;
  const now = metrics.data?.cluster;
  return (
    <Page
      title="Overview"
      about={health ? `Sprawl ${health.version}` : "Sprawl"}
      actions={<RangePicker />}
      showsAllIncidents
    >
      {!reportsNodesDown(health) && <PartialNotice of={metrics.data} />}
      <Stats
        items={[
          [
            "Nodes up",
            status ? `${status.nodes.filter(isUp).length} of ${status.nodes.length}` : UNKNOWN,
            status && (status.leader ? `Controller ${status.leader}` : "No controller"),
          ],
          [
            "Partitions",
            count(status && status.partitions.count - internal),
            status && (
              <>
                {internal > 0 && <div>and {count(internal)} internal</div>}
                {partitionNote(status)}
              </>
            ),
          ],
          ["Published", rate(now?.message_rate), byteRate(now?.byte_rate)],
          ["Delivered", rate(now?.delivery_rate), `${rate(now?.ack_rate)} acknowledged`],
          [
            "Backlog",
            count(now?.backlog),
            metrics.data?.partial ? "On the nodes that respond" : "Unacknowledged messages",
          ],
        ]}
      />
      <HistoryCharts
        from={metrics}
        charts={{
          Messages: ["message_rate", "delivery_rate", "ack_rate"],
          Throughput: ["byte_rate"],
          Backlog: ["backlog"],
          Resources: ["cpu", "memory", "disk"],
        }}
      />
      <div class="grid">
        <Card title="Busiest topics" actions={<a href={href("topics")}>All topics</a>}>
          {metrics.data && (
            <Table<TopicMetrics>
              label="busiest topics"
              rows={metrics.data.topics}
              id={({ topic }) => topic}
              empty={
                <Empty title="No traffic">Topics appear here while they receive messages.</Empty>
              }
              columns={[
                {
                  title: "Topic",
                  cell: ({ topic }) => <a href={href("topics", topic)}>{topic}</a>,
                },
                numberColumn("Published", (row) => row.message_rate, rate),
                numberColumn("Throughput", (row) => row.byte_rate, byteRate),
              ]}
            />
          )}
        </Card>
        <Card
          title="Advice"
          actions={
            <a href={href("advice")}>
              {advice.data?.recommendations.length
                ? plural(advice.data.recommendations.length, "recommendation")
                : "Details"}
            </a>
          }
        >
          <Loaded from={advice} what="advice">
            {({ recommendations }) => <AdviceList items={recommendations.slice(0, ADVICE_MAX)} />}
          </Loaded>
        </Card>
      </div>
    </Page>
  );
}
