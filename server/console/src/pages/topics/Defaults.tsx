import type { TopicConfig } from "../../api/broker";
import { send } from "../../api/client";
import { Card } from "../../components/Card";
import { openDialog } from "../../components/Dialog";
import { Facts } from "../../components/Facts";
import { Field } from "../../components/Field";
import { Form, type Read } from "../../components/Form";
import { edited, type Scalar } from "../../lib/fields";
import { bytes, duration } from "../../lib/format";
import { usePoll } from "../../lib/poll";
import { hasAccess } from "../../lib/session";
import { limitOf, type Unit, withUnit } from "../../lib/units";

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
  unit?: Unit;
  /** The data that a lower value may delete. */
  deletes?: string;
}

const FORMATS = { seconds: duration, bytes };
const MESSAGES = "messages of existing Kafka topics";

const SETTINGS: Setting[] = [
  { name: "partitions", label: "Partitions" },
  { name: "replication", label: "Replication factor" },
  { name: "min_in_sync", label: "Minimum in-sync replicas", unset: "Half, rounded up" },
  { name: "retention", label: "Retention", unset: "Forever", unit: "seconds", deletes: MESSAGES },
  {
    name: "retention_bytes",
    label: "Size limit per partition",
    unset: "None",
    unit: "bytes",
    deletes: MESSAGES,
  },
  {
    name: "max_message_bytes",
    label: "Maximum message size",
    unset: "The node's limit",
    unit: "bytes",
  },
  {
    name: "group_expires",
    label: "Unused Kafka groups expire after",
    unset: "Never",
    unit: "seconds",
    deletes: "existing Kafka groups and their offsets",
  },
];

const LIMITS = SETTINGS.filter(({ unit }) => unit).map(({ name }) => name);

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
        items={SETTINGS.map(({ name, label, unset, unit }) => {
          const format = unit ? FORMATS[unit] : String;
          const value = defaults[name];
          return [label, value === null ? unset : format(value)];
        })}
      />
    </Card>
  );
}

function describeLowered(defaults: ClusterDefaults, changes: Record<string, Scalar>): string[] {
  return SETTINGS.flatMap(({ name, label, unit, deletes }) => {
    if (!unit || !deletes) return [];
    // An unknown spelling fails this comparison, and so counts as lower.
    if (limitOf(changes[name], unit) >= (defaults[name] ?? Infinity)) return [];
    return `${label}: ${withUnit(changes[name], unit)}. This may delete ${deletes}.`;
  });
}

function openEdit(defaults: ClusterDefaults): void {
  const initial: Record<string, string> = {};
  for (const { name, unit } of SETTINGS) {
    const value = defaults[name];
    // A formatted size would be rounded.
    initial[name] = value !== null && unit === "seconds" ? duration(value) : String(value ?? "");
  }
  const action = async (read: Read) => {
    await send("PATCH", "cluster/defaults", edited(initial, read, LIMITS));
    return "Saved the cluster defaults.";
  };
  const losses = (read: Read) => describeLowered(defaults, edited(initial, read, LIMITS));
  openDialog(
    "Change the cluster defaults",
    <Form submit="Save" action={action} review={{ name: "defaults", losses }}>
      <p>
        New topics and Kafka groups take these settings. Existing ones of Kafka clients follow too,
        unless they have their own value, so a lower limit can delete their messages or offsets.
      </p>
      <div class="fields">
        {SETTINGS.map(({ name, label, unset, unit }) => (
          <Field
            key={name}
            name={name}
            label={label}
            initial={initial[name]}
            placeholder={unset}
            unit={unit}
            isRequired={!unset}
          />
        ))}
      </div>
    </Form>,
  );
}
