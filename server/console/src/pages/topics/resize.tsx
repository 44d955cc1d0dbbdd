// The dialogs that change the partitions of a topic.

import { useState } from "preact/hooks";
import type { KeyRange, Topic } from "../../api/broker";
import { path, send } from "../../api/client";
import { openDialog } from "../../components/Dialog";
import { Field } from "../../components/Field";
import { Form, type Read } from "../../components/Form";
import { scalar } from "../../lib/fields";
import { duration, plural } from "../../lib/format";
import { neighbours } from "./ranges";

async function moveKeys(url: string, body: object): Promise<string> {
  const { from, to, state } = await send<{ from: number; to: number; state: string }>(
    "POST",
    url,
    body,
  );
  return `${state === "done" ? "Moved" : "Moving"} keys from partition ${from} to partition ${to}.`;
}

export function openSplit({ name }: Topic, partition: number): void {
  const action = () => moveKeys(path`topics/${name}/partitions/${partition}/split`, {});
  openDialog(
    `Split partition ${partition} of ${name}`,
    <Form submit="Split" action={action}>
      <p>
        Moves the upper half of its key range to an emptied partition, or else to a new one. Stored
        messages stay where they are, and the messages of each key stay in order.
      </p>
    </Form>,
  );
}

export function openMerge(topic: Topic, partition: number, range: KeyRange): void {
  const action = (read: Read) =>
    moveKeys(path`topics/${topic.name}/partitions/${partition}/merge`, {
      into: scalar(read("into")) ?? undefined,
    });
  const choices = neighbours(topic, range).map((one): [string, string] => [
    String(one.partition),
    `Partition ${one.partition}`,
  ]);
  openDialog(
    `Merge partition ${partition} of ${topic.name}`,
    <Form submit="Merge" action={action}>
      <p>
        Moves its whole key range to a neighbour. The emptied partition keeps its number and its
        stored messages, and a later split reuses it.
      </p>
      <Field
        name="into"
        label="Merge into"
        options={[["", "The neighbour with the smaller range"], ...choices]}
      />
    </Form>,
  );
}

export function openGrow({ name, config }: Topic): void {
  const action = async (read: Read) => {
    const { partitions } = await send<{ partitions: number }>("PATCH", path`topics/${name}`, {
      partitions: scalar(read("partitions")),
    });
    return `${name} has ${plural(partitions, "partition")}.`;
  };
  openDialog(
    `Add partitions to ${name}`,
    <Form submit="Add" action={action}>
      {config.routing === "modulo" ? (
        <p>
          Most keys change their partition. Subscriptions and groups still get each key in order,
          except for keys that Kafka producers place.
        </p>
      ) : (
        <p>
          Spreads the keys evenly over all partitions. Stored messages stay where they are, and the
          messages of each key stay in order.
        </p>
      )}
      <Field
        name="partitions"
        label="Total number of partitions"
        initial={String(config.partitions + 1)}
        hint={`The topic has ${config.partitions}. The number cannot be lowered again.`}
        isRequired
      />
    </Form>,
  );
}

const LIMITS = [
  { name: "min_partitions", label: "Minimum partitions", placeholder: "The current number" },
  { name: "max_partitions", label: "Maximum partitions", placeholder: "64" },
  { name: "split_messages_per_second", label: "Split above (messages/s)", placeholder: "5000" },
  { name: "split_bytes_per_second", label: "Split above (bytes/s)", placeholder: "8MiB" },
  { name: "sustain", label: "Split when hot for", placeholder: "30s", format: duration },
  {
    name: "merge_after",
    label: "Merge when cold for",
    placeholder: "Ten times as long",
    format: duration,
  },
] as const;

function AutoSplitForm({ topic: { name, config } }: { topic: Topic }) {
  const current = config.auto_split;
  const [isOn, setOn] = useState(current !== false);
  const action = async (read: Read) => {
    const limits = LIMITS.map(
      (limit) => [limit.name, scalar(read(limit.name)) ?? undefined] as const,
    );
    await send("PATCH", path`topics/${name}`, { auto_split: isOn && Object.fromEntries(limits) });
    return `Automatic splits of ${name} are ${isOn ? "on" : "off"}.`;
  };
  return (
    <Form submit="Save" action={action}>
      <p>
        Splits a partition that stays above either rate, and merges neighbours that stay below a
        quarter of both.
      </p>
      <label class="check">
        <input type="checkbox" checked={isOn} onChange={() => setOn(!isOn)} />
        Split and merge automatically
      </label>
      {isOn && (
        <div class="fields">
          {LIMITS.map((limit) => (
            <Field
              key={limit.name}
              name={limit.name}
              label={limit.label}
              placeholder={limit.placeholder}
              unit={"format" in limit && limit.format === duration ? "seconds" : undefined}
              initial={
                current ? ("format" in limit ? limit.format : String)(current[limit.name]) : ""
              }
            />
          ))}
        </div>
      )}
    </Form>
  );
}

export function openAutoSplit(topic: Topic): void {
  openDialog(`Automatic splits of ${topic.name}`, <AutoSplitForm topic={topic} />);
}
