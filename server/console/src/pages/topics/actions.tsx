import type { Topic, TopicConfig } from "../../api/broker";
import { get, type Params, path, query, send, toError } from "../../api/client";
import { describeConsequences } from "../../api/consequences";
import { openDialog } from "../../components/Dialog";
import { Field } from "../../components/Field";
import { Form, type Read } from "../../components/Form";
import { edited, givenLimit, type Scalar, scalar } from "../../lib/fields";
import { duration } from "../../lib/format";
import { href, navigate } from "../../lib/route";
import { reloadMessages } from "../../messages/changes";

const DURABILITY: [string, string][] = [
  ["fsync", "Synced on all in-sync replicas"],
  ["replicated", "Received by all in-sync replicas"],
  ["leader", "Received by the leader"],
];

const LIMITS = ["retention", "retention_bytes", "ttl", "max_message_bytes"];
/** The settings whose change may delete messages. */
const DELETING = ["retention", "retention_bytes", "compaction"];

const consequencesUrl = (name: string, params: Params) =>
  path`topics/${name}/consequences` + query(params);

async function describeUpdate(name: string, changes: Record<string, Scalar>): Promise<string[]> {
  const given = DELETING.filter((setting) => setting in changes);
  if (given.length === 0) return [];
  const values = Object.fromEntries(given.map((setting) => [setting, String(changes[setting])]));
  return describeConsequences(consequencesUrl(name, { of: "update", ...values }));
}

function report(sentence: string, { warnings = [] }: TopicConfig): string {
  return [sentence, ...warnings].join(" ");
}

async function exists(name: string): Promise<boolean> {
  try {
    await get(path`topics/${name}`);
    return true;
  } catch (thrown) {
    if (toError(thrown).status === 404) return false;
    throw thrown;
  }
}

export function openCreateTopic(): void {
  const action = async (read: Read) => {
    const name = read("name").trim();
    // PUT would change the settings of an existing topic.
    if (await exists(name)) throw new Error(`Topic ${name} already exists.`);
    const config = await send<TopicConfig>("PUT", path`topics/${name}`, {
      partitions: scalar(read("partitions")) ?? undefined,
      replication: scalar(read("replication")) ?? undefined,
      retention: givenLimit(read("retention")),
      durability: read("durability"),
      routing: read("routing") || undefined,
    });
    navigate(href("topics", name));
    return report(`Created topic ${name}.`, config);
  };
  openDialog(
    "Create a topic",
    <Form submit="Create" action={action}>
      <Field name="name" label="Name" placeholder="orders.paid" isRequired />
      <div class="fields">
        <Field
          name="partitions"
          label="Partitions"
          placeholder="Cluster default"
          hint="You can add more later."
        />
        <Field name="replication" label="Replication factor" placeholder="Cluster default" />
        <Field
          name="retention"
          label="Retention"
          placeholder="Cluster default"
          unit="seconds"
          hint="For no limit, type forever."
        />
        <Field name="durability" label="Acknowledge when" initial="fsync" options={DURABILITY} />
      </div>
      <Field
        name="routing"
        label="Routing"
        options={[
          ["", "Modulo: places keys as Kafka's Java client does"],
          ["range", "By key range: partitions can split and merge"],
        ]}
        hint="Maps keys to partitions. Cannot be changed later."
      />
    </Form>,
  );
}

export function openEditTopic({ name, config }: Topic): void {
  const initial = {
    replication: String(config.replication),
    min_in_sync: String(config.min_in_sync ?? ""),
    durability: config.durability,
    tier: config.tier ?? "",
    retention: config.retention === null ? "" : duration(config.retention),
    retention_bytes: String(config.retention_bytes ?? ""),
    ttl: config.ttl === null ? "" : duration(config.ttl),
    max_message_bytes: String(config.max_message_bytes ?? ""),
    dead_letter_topic: config.dead_letter_topic ?? "",
    compaction: String(config.compaction),
    schema: config.schema?.subject ?? "",
  };
  const field = (key: keyof typeof initial) => ({ name: key, initial: initial[key] });
  const action = async (read: Read) => {
    const changes: Record<string, unknown> = edited(initial, read, LIMITS);
    // A topic name is text, even if it looks like a number.
    if ("dead_letter_topic" in changes)
      changes.dead_letter_topic = read("dead_letter_topic").trim() || null;
    const subject = read("schema").trim();
    if ("schema" in changes) changes.schema = subject ? { subject } : null;
    return report(
      `Saved the settings of ${name}.`,
      await send("PATCH", path`topics/${name}`, changes),
    );
  };
  const losses = (read: Read) => describeUpdate(name, edited(initial, read, LIMITS));
  openDialog(
    `Configure ${name}`,
    <Form submit="Save" action={action} review={{ name, losses }}>
      <div class="fields">
        <Field {...field("replication")} label="Replication factor" isRequired />
        <Field
          {...field("min_in_sync")}
          label="Minimum in-sync replicas"
          placeholder="Half, rounded up"
        />
        <Field
          {...field("retention")}
          label="Retention"
          placeholder="Forever"
          unit="seconds"
          hint="Older messages are deleted."
        />
        <Field
          {...field("retention_bytes")}
          label="Size limit per partition"
          placeholder="None"
          unit="bytes"
        />
        <Field {...field("ttl")} label="Default time to live" unit="seconds" placeholder="None" />
        <Field
          {...field("max_message_bytes")}
          label="Maximum message size"
          unit="bytes"
          placeholder="The node's limit"
        />
        <Field {...field("durability")} label="Acknowledge when" options={DURABILITY} />
        <Field
          {...field("tier")}
          label="Storage tier"
          options={[
            ["", "Automatic"],
            ["memory", "Memory"],
            ["disk", "Disk"],
            ["cloud", "Object store"],
          ]}
        />
        <Field
          {...field("dead_letter_topic")}
          label="Dead-letter topic"
          placeholder={`_dead.${name}`}
        />
        <Field
          {...field("compaction")}
          label="Compaction"
          options={[
            ["false", "Off"],
            ["true", "Keep the newest message per key"],
          ]}
        />
        <Field
          {...field("schema")}
          label="Required schema"
          placeholder="None"
          hint="A subject. Invalid messages are rejected."
        />
      </div>
    </Form>,
  );
}

export function openPurge(name: string): void {
  const action = async () => {
    await send("DELETE", path`topics/${name}/messages`);
    reloadMessages();
    return `Purged ${name}.`;
  };
  openDialog(
    `Purge ${name}`,
    <Form
      submit="Purge"
      action={action}
      confirm={name}
      consequences={consequencesUrl(name, { of: "purge" })}
      isDangerous
    >
      <p>Permanently deletes all messages of the topic. Its settings and subscriptions stay.</p>
    </Form>,
  );
}

export function openDeleteTopic({ name }: Topic): void {
  const action = async () => {
    await send("DELETE", path`topics/${name}`);
    navigate(href("topics"));
    return `Deleted topic ${name}.`;
  };
  openDialog(
    `Delete ${name}`,
    <Form
      submit="Delete"
      action={action}
      confirm={name}
      consequences={consequencesUrl(name, { of: "delete" })}
      isDangerous
    >
      <p>Permanently deletes the topic and all its messages.</p>
    </Form>,
  );
}
