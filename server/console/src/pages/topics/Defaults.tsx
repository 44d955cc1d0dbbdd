import type { TopicConfig } from "../../api/broker";
import { send } from "../../api/client";
import { Card } from "../../components/Card";
import { openDialog } from "../../components/Dialog";
import { Facts } from "../../components/Facts";
import { Field } from "../../components/Field";
import { Form, type Read } from "../../components/Form";
import { edited } from "../../lib/fields";
import { bytes, duration } from "../../lib/format";
import { usePoll } from "../../lib/poll";
import { hasAccess } from "../../lib/session";

type TopicDefault =
  | "partitions"
  | "replication"
  | "min_in_sync"
  | "retention"
  | "retention_bytes"
  | "max_message_bytes";
type ClusterDefaults = Pick<TopicConfig, TopicDefault> & { group_expires: number | null };

interface Setting {
  name: keyof ClusterDefaults;
  label: string;
  /** The meaning of null. A setting without one is required. */
  unset?: string;
  format?: (value: number) => string;
}

const SETTINGS: Setting[] = [
  { name: "partitions", label: "Partitions" },
  { name: "replication", label: "Replication factor" },
  { name: "min_in_sync", label: "Minimum in-sync replicas", unset: "Half, rounded up" },
  { name: "retention", label: "Retention", unset: "Forever", format: duration },
  { name: "retention_bytes", label: "Size limit per partition", unset: "None", format: bytes },
  {
    name: "max_message_bytes",
    label: "Maximum message size",
    unset: "The node's limit",
    format: bytes,
  },
  { name: "group_expires", label: "Unused groups expire after", unset: "Never", format: duration },
];

export function Defaults() {
  const defaults = usePoll<ClusterDefaults>("cluster/defaults", 10_000).data;
  if (!defaults) return null;
  return (
    <Card
      title="Cluster defaults"
      actions={
        hasAccess("admin") && <button onClick={() => openEdit(defaults)}>Change defaults</button>
      }
    >
      <Facts
        items={SETTINGS.map(({ name, label, unset, format = String }) => {
          const value = defaults[name];
          return [label, value === null ? unset : format(value)];
        })}
      />
    </Card>
  );
}

function openEdit(defaults: ClusterDefaults): void {
  const initial: Record<string, string> = {};
  for (const { name, format } of SETTINGS) {
    const value = defaults[name];
    // A formatted size would be rounded.
    initial[name] = value !== null && format === duration ? duration(value) : String(value ?? "");
  }
  const action = async (read: Read) => {
    await send("PATCH", "cluster/defaults", edited(initial, read));
    return "Saved the cluster defaults.";
  };
  openDialog(
    "Change the cluster defaults",
    <Form submit="Save" action={action}>
      <p>
        New topics and groups take these settings. Existing ones of Kafka clients follow too, unless
        they have their own value, so a lower limit can delete their messages or offsets.
      </p>
      <div class="fields">
        {SETTINGS.map(({ name, label, unset }) => (
          <Field
            key={name}
            name={name}
            label={label}
            initial={initial[name]}
            placeholder={unset}
            isRequired={!unset}
          />
        ))}
      </div>
    </Form>,
  );
}
