import type { Topic } from "../../api/broker";
import { Card } from "../../components/Card";
import { Facts } from "../../components/Facts";
import { bytes, duration } from "../../lib/format";
import { openDeleteTopic, openPurge } from "./actions";

export function Settings({ topic }: { topic: Topic }) {
  const { name, config } = topic;
  return (
    <div class="grid">
      <Card title="Settings">
        <Facts
          items={[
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
            ["Dead-letter topic", config.dead_letter_topic ?? `_dead.${name}`],
            ["Compaction", config.compaction ? "On" : "Off"],
            ["Storage tier", config.tier ?? "Automatic"],
          ]}
        />
      </Card>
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
    </div>
  );
}
