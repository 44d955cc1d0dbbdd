import { useState } from "preact/hooks";
import type { TopicList, TopicSummary } from "../../api/broker";
import { Badge } from "../../components/Badge";
import { Card } from "../../components/Card";
import { Page } from "../../components/Page";
import { Empty, Loaded, PartialNotice } from "../../components/States";
import { numberColumn, Table } from "../../components/Table";
import { useActions } from "../../lib/actions";
import { topicOf, useUnwritable } from "../../lib/cluster";
import { byteRate, bytes, plural, rate } from "../../lib/format";
import { unlistedRate, useRates } from "../../lib/metrics";
import { usePoll } from "../../lib/poll";
import { href } from "../../lib/route";
import { hasAccess } from "../../lib/session";
import { openCreateTopic } from "./actions";
import { Defaults } from "./Defaults";

export function Topics() {
  const may = useActions();
  const list = usePoll<TopicList>("topics?internal=true", 10_000);
  const metrics = useRates().data;
  const [showsInternal, setShowsInternal] = useState(false);
  const rates = new Map(metrics?.topics.map((topic) => [topic.topic, topic]));
  const unwritable = new Set(useUnwritable().map(topicOf));
  const idle = unlistedRate(metrics, "topics");
  const rows = list.data?.topics.filter(({ name }) => showsInternal || !name.startsWith("_")) ?? [];
  const partitions = rows.reduce((sum, topic) => sum + topic.partitions, 0);
  return (
    <Page
      title="Topics"
      about={list.data && `${plural(rows.length, "topic")} with ${plural(partitions, "partition")}`}
      actions={
        may.manage && (
          <button class="primary" onClick={openCreateTopic}>
            Create topic
          </button>
        )
      }
    >
      <PartialNotice of={metrics} />
      <Card>
        <Loaded from={list} what="topics">
          {() => (
            <Table<TopicSummary>
              label="topics"
              rows={rows}
              id={({ name }) => name}
              filter={({ name }) => name}
              sortBy="Name"
              tools={
                <label class="check">
                  <input
                    type="checkbox"
                    checked={showsInternal}
                    onChange={() => setShowsInternal(!showsInternal)}
                  />
                  Show internal topics
                </label>
              }
              empty={
                <Empty title="No topics yet">
                  Create one here, or publish to a new name:
                  <pre>{`curl ${new URL("publish", location.href).href} -d '{"topic":"orders","payload":"hello"}'`}</pre>
                </Empty>
              }
              columns={[
                {
                  title: "Name",
                  value: ({ name }) => name,
                  cell: ({ name, message_count }) => (
                    <>
                      <a href={href("topics", name)}>{name}</a>{" "}
                      {message_count === null && <Badge tone="bad">Leader unavailable</Badge>}
                      {message_count !== null && unwritable.has(name) && (
                        <Badge tone="bad">Publishes fail</Badge>
                      )}
                    </>
                  ),
                },
                numberColumn("Partitions", (topic) => topic.partitions),
                numberColumn("Messages", (topic) => topic.message_count),
                numberColumn("Size on disk", (topic) => topic.size_bytes, bytes),
                numberColumn(
                  "Published",
                  ({ name }) => rates.get(name)?.message_rate ?? idle,
                  rate,
                ),
                numberColumn(
                  "Throughput",
                  ({ name }) => rates.get(name)?.byte_rate ?? idle,
                  byteRate,
                ),
                numberColumn("Subscriptions", (topic) => topic.subscriber_count),
                {
                  title: "Tier",
                  value: (topic) => topic.storage_tier,
                  cell: (topic) => <Badge>{topic.storage_tier}</Badge>,
                },
              ]}
            />
          )}
        </Loaded>
      </Card>
      {hasAccess("monitor") && <Defaults />}
    </Page>
  );
}
