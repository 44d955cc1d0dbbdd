import type { Topic as TopicDetails } from "../../api/broker";
import { path } from "../../api/client";
import { HistoryCharts } from "../../components/HistoryCharts";
import { Links } from "../../components/Links";
import { Page } from "../../components/Page";
import { RangePicker } from "../../components/RangePicker";
import { Segments } from "../../components/Segments";
import { Loaded, Notice, PartialNotice } from "../../components/States";
import { Stats } from "../../components/Stats";
import { useActions } from "../../lib/actions";
import { bytes, count, duration } from "../../lib/format";
import { useHistory } from "../../lib/metrics";
import { usePoll } from "../../lib/poll";
import { href, route, setParams } from "../../lib/route";
import { Browser } from "../../messages/Browser";
import { openPublish } from "../../messages/publish";
import { openEditTopic } from "./actions";
import { KeyRanges } from "./KeyRanges";
import { Partitions } from "./Partitions";
import { Settings } from "./Settings";
import { TopicActors } from "./TopicActors";
import { TopicGroups } from "./TopicGroups";

const TABS: [string, string][] = [
  ["messages", "Messages"],
  ["partitions", "Partitions"],
  ["ranges", "Key ranges"],
  ["groups", "Consumer groups"],
  ["actors", "Used by"],
  ["traffic", "Traffic"],
  ["settings", "Settings"],
];

const READ_ONLY = {
  mirrored: "A mirror fills it. Clients can publish once the mirror is promoted.",
  sealed: "A switchover or failback has closed it. Clients publish to the other cluster.",
};

function Traffic({ name }: { name: string }) {
  const metrics = useHistory({ topic: name, limit: 1 });
  return (
    <>
      <PartialNotice of={metrics.data} />
      <HistoryCharts
        from={metrics}
        charts={{ Messages: ["message_rate", "delivery_rate"], Throughput: ["byte_rate"] }}
      />
    </>
  );
}

function Details({ topic }: { topic: TopicDetails }) {
  const { params } = route.use();
  const tab = TABS.find(([id]) => id === params.tab)?.[0] ?? "messages";
  const { config, partitions, subscribers } = topic;
  const size = partitions.reduce((sum, partition) => sum + (partition.bytes ?? NaN), 0);
  return (
    <>
      {topic.read_only && (
        <Notice tone="info">
          <strong>This topic is read-only.</strong> {READ_ONLY[topic.read_only]}
        </Notice>
      )}
      <Stats
        items={[
          [
            "Messages",
            count(topic.message_count),
            config.retention === null ? "No age limit" : `Kept for ${duration(config.retention)}`,
          ],
          ["Size", bytes(size), "On disk, per replica"],
          [
            "Partitions",
            count(partitions.length),
            `${topic.replication_in_effect} of ${config.replication} replicas in sync`,
          ],
          [
            "Subscriptions",
            count(subscribers.length),
            <Links section="subscriptions" names={subscribers} />,
          ],
        ]}
      />
      <div class="row between">
        <Segments
          label="View"
          value={tab}
          options={TABS}
          onChange={(next) => setParams({ tab: next })}
        />
        {tab === "traffic" && <RangePicker />}
      </div>
      {tab === "messages" && <Browser topic={topic} />}
      {tab === "partitions" && <Partitions topic={topic} />}
      {tab === "ranges" && <KeyRanges topic={topic} />}
      {tab === "groups" && <TopicGroups topic={topic.name} />}
      {tab === "actors" && <TopicActors topic={topic.name} />}
      {tab === "traffic" && <Traffic name={topic.name} />}
      {tab === "settings" && <Settings topic={topic} />}
    </>
  );
}

export function Topic({ name }: { name: string }) {
  const polled = usePoll<TopicDetails>(path`topics/${name}`, 3000);
  const topic = polled.data;
  const may = useActions({ topic: name });
  return (
    <Page
      title={name}
      parent={{ label: "Topics", href: href("topics") }}
      actions={
        topic && (
          <>
            {may.manage && <button onClick={() => openEditTopic(topic)}>Configure</button>}
            {may.publish && !topic.read_only && (
              <button class="primary" onClick={() => openPublish(name)}>
                Publish
              </button>
            )}
          </>
        )
      }
    >
      <Loaded from={polled} what="the topic">
        {(loaded) => <Details topic={loaded} />}
      </Loaded>
    </Page>
  );
}
