import { useState } from "preact/hooks";
import type { SubscriptionSettings } from "../../api/broker";
import { path, send } from "../../api/client";
import type { OffsetList, PartitionOffset } from "../../api/groups";
import { openDialog } from "../../components/Dialog";
import { Field } from "../../components/Field";
import { Form, type Read } from "../../components/Form";
import { Notice } from "../../components/States";
import { scalar } from "../../lib/fields";
import { dateTime, plural } from "../../lib/format";

const DEFAULT_AGE_MS = 15 * 60_000;

const POSITIONS = {
  earliest: {
    label: "The oldest message",
    warning: "All stored messages are delivered again, including the acknowledged ones.",
  },
  latest: {
    label: "The end",
    warning: "All unacknowledged messages are skipped, and are not delivered.",
  },
  offset: {
    label: "An offset",
    warning: "Messages before the offset are skipped, and all others are delivered again.",
  },
  time: {
    label: "A time",
    warning: "Messages stored before the time are skipped, and all others are delivered again.",
  },
};

type Position = keyof typeof POSITIONS;

interface Props {
  subscription: SubscriptionSettings;
  /** The name of the action: a group's offsets are reset, and a subscription seeks. */
  verb: "Reset" | "Seek";
  /** The partition that is selected at first. Defaults to all. */
  only?: PartitionOffset;
}

function readPosition(position: Position, read: Read): object {
  if (position === "offset") return { offset: scalar(read("offset")) };
  if (position === "time") return { time: new Date(read("time")).toISOString() };
  return { to: position };
}

function SeekForm({ subscription: { id, matched }, verb, only }: Props) {
  const [position, setPosition] = useState<Position>("earliest");
  const action = async (read: Read) => {
    const { offsets } = await send<OffsetList>("POST", path`subscriptions/${id}/seek`, {
      ...readPosition(position, read),
      topic: read("topic") || undefined,
      partition: scalar(read("partition")) ?? undefined,
    });
    return `Moved ${id} in ${plural(offsets.length, "partition")}.`;
  };
  return (
    <Form submit={verb} action={action} confirm={id} isDangerous>
      <div class="fields">
        <Field
          name="topic"
          label="Topic"
          initial={only?.topic}
          options={[["", "All topics"], ...matched.map((name): [string, string] => [name, name])]}
        />
        <Field
          name="partition"
          label="Partition"
          initial={String(only?.partition ?? "")}
          placeholder="All partitions"
        />
        <Field
          name="position"
          label="Move to"
          initial={position}
          options={Object.entries(POSITIONS).map(([value, { label }]) => [value, label])}
          onChange={(value) => setPosition(value as Position)}
        />
        {position === "offset" && (
          <Field name="offset" label="Offset" hint="The next offset to deliver." isRequired />
        )}
        {position === "time" && (
          <Field
            name="time"
            label="Time"
            initial={dateTime(Date.now() - DEFAULT_AGE_MS).replace(" ", "T")}
            isTime
            isRequired
          />
        )}
      </div>
      <Notice tone="warn">
        <strong>{POSITIONS[position].warning}</strong> Kafka consumers must be stopped first. Other
        consumers continue from the new position, and cannot acknowledge the messages that they
        hold. The old position is not kept.
      </Notice>
    </Form>
  );
}

export function openSeek(props: Props): void {
  const { verb, subscription } = props;
  openDialog(`${verb} ${subscription.id}`, <SeekForm {...props} />);
}
