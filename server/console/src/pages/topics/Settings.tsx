import type { AutoSplit, Topic } from "../../api/broker";
import { Card } from "../../components/Card";
import { Facts } from "../../components/Facts";
import { Links } from "../../components/Links";
import { useActions } from "../../lib/actions";
import { byteRate, bytes, duration, rate } from "../../lib/format";
import { openDeleteTopic, openPurge } from "./actions";

function describe(limits: AutoSplit): string {
  const rates = `${rate(limits.split_messages_per_second)} or ${byteRate(limits.split_bytes_per_second)}`;
  return `${limits.min_partitions} to ${limits.max_partitions} partitions; split above ${rates}`;
}

export function Settings({ topic }: { topic: Topic }) {
  const { name, config } = topic;
  const may = useActions({ topic: name });
  const compression = config.compression ?? "producer";
  return (
    <div class="grid">
      <Card title="Settings">
        <Facts
          items={[
            ["Routing", config.routing === "range" ? "By key range" : "Modulo, as in Kafka"],
            ["Automatic splits", config.auto_split ? describe(config.auto_split) : "Off"],
            ["Replication factor", config.replication],
            ["Minimum in-sync replicas", config.min_in_sync ?? "Half, rounded up"],
            ["Durability", config.durability],
            ["Retention", config.retention === null ? "Forever" : duration(config.retention)],
            [
              "Size limit per partition",
              config.retention_bytes === null ? "None" : bytes(config.retention_bytes),
            ],
            ["Default time to live", config.ttl === null ? "None" : duration(config.ttl)],
            [
              "Maximum message size",
              config.max_message_bytes === null
                ? "The node's limit"
                : bytes(config.max_message_bytes),
            ],
            ["Dead-letter topic", describeDeadLetters(topic)],
            [
              "Required schema",
              config.schema ? <Links section="schemas" names={[config.schema.subject]} /> : "None",
            ],
            ["Compaction", config.compaction ? "On" : "Off"],
            ["Compression", compression === "producer" ? "As sent" : compression],
            ["Storage tier", config.tier ?? "Automatic"],
          ]}
        />
      </Card>
      {may.manage && (
        <Card title="Delete data">
          <ul class="feed">
            <li class="row between">
              <span>Delete all messages, and keep the topic.</span>
              <button class="danger" onClick={() => openPurge(name)}>
                Purge messages
              </button>
            </li>
            <li class="row between">
              <span>Delete the topic and all its messages.</span>
              <button class="danger" onClick={() => openDeleteTopic(topic)}>
                Delete topic
              </button>
            </li>
          </ul>
        </Card>
      )}
    </div>
  );
}

function describeDeadLetters(topic: Topic): string {
  const target = topic.config.dead_letter_topic ?? `_dead.${topic.name}`;
  if (topic.dead_letter_paused) return `${target} (paused: ${topic.dead_letter_paused})`;
  return topic.dead_letter_owner ? `${target} (set by ${topic.dead_letter_owner})` : target;
}
