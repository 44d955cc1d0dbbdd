import { path, query, send } from "../../api/client";
import { describeConsequences } from "../../api/consequences";
import type { Group, Member } from "../../api/groups";
import { openDialog } from "../../components/Dialog";
import { Field } from "../../components/Field";
import { Form, type Read } from "../../components/Form";
import { edited, list, scalar } from "../../lib/fields";
import { duration } from "../../lib/format";
import { memberName } from "../../lib/offsets";
import { href, navigate } from "../../lib/route";
import {
  CreationFields,
  DeliveryFields,
  editedDelivery,
  readCreation,
} from "../subscriptions/settings";

function SessionTimeout({ initial }: { initial?: string }) {
  return (
    <Field
      name="session_timeout"
      label="Session timeout"
      initial={initial}
      placeholder="30s"
      unit="seconds"
      hint="A member that is idle for this long is removed, unless it sets its own timeout."
    />
  );
}

function parseMetadata(text: string): unknown {
  try {
    return JSON.parse(text.trim() || "{}");
  } catch {
    throw new Error('Metadata must be a JSON object, such as {"team": "billing"}.');
  }
}

const consequencesUrl = (id: string) => path`consumer-groups/${id}/consequences`;

export function openCreateGroup(): void {
  const action = async (read: Read) => {
    const { id } = await send<Group>("POST", "consumer-groups", {
      ...readCreation(read),
      session_timeout: scalar(read("session_timeout")),
    });
    navigate(href("consumer-groups", id));
    return `Created consumer group ${id}.`;
  };
  openDialog(
    "Create a consumer group",
    <Form submit="Create" action={action}>
      <CreationFields />
      <SessionTimeout />
    </Form>,
  );
}

export function openEditGroup(group: Group): void {
  const { id, metadata } = group;
  const initial = {
    topics: group.topics.join(", "),
    session_timeout: duration(group.session_timeout),
    metadata: Object.keys(metadata).length === 0 ? "" : JSON.stringify(metadata, null, 2),
  };
  const action = async (read: Read) => {
    const own = edited(initial, read);
    const changes = {
      ...editedDelivery(group, read),
      ...own,
      ...("topics" in own && { topics: list(read("topics")) }),
      ...("metadata" in own && { metadata: parseMetadata(read("metadata")) }),
    };
    await send("PUT", path`consumer-groups/${id}`, changes);
    return `Saved the settings of ${id}.`;
  };
  const losses = (read: Read) => {
    const topics = list(read("topics")).join();
    if (!("topics" in edited(initial, read)) || topics === "") return [];
    return describeConsequences(consequencesUrl(id) + query({ topics }));
  };
  openDialog(
    `Configure ${id}`,
    <Form submit="Save" action={action} review={{ name: id, losses }}>
      <Field
        name="topics"
        label="Topics"
        initial={initial.topics}
        hint="The group loses its offsets in a topic that you remove."
        isRequired={group.topics.length > 0}
      />
      <SessionTimeout initial={initial.session_timeout} />
      <div class="fields">
        <DeliveryFields settings={group} />
      </div>
      <Field
        name="metadata"
        label="Metadata"
        initial={initial.metadata}
        placeholder='{"team": "billing"}'
        hint="A JSON object whose values are strings."
        rows={4}
      />
    </Form>,
  );
}

export function openDeleteGroup({ id, protocol }: Group): void {
  const action = async () => {
    await send("DELETE", path`consumer-groups/${id}`);
    navigate(href("consumer-groups"));
    return `Deleted consumer group ${id}.`;
  };
  openDialog(
    `Delete ${id}`,
    <Form
      submit="Delete"
      action={action}
      confirm={id}
      consequences={consequencesUrl(id)}
      isDangerous
    >
      <p>
        {protocol === "kafka"
          ? "Deletes the group and its offsets. Stop its Kafka consumers first."
          : "Deletes the group and its offsets, and removes its members."}{" "}
        A consumer that joins again creates a new group.
      </p>
    </Form>,
  );
}

export function openRemoveMember({ member_id, instance_id }: Member): void {
  const name = instance_id ?? memberName(member_id);
  const action = async () => {
    await send("DELETE", path`subscriptions/${member_id}`);
    return `Removed member ${name}.`;
  };
  openDialog(
    `Remove member ${name}`,
    <Form submit="Remove" action={action} isDangerous>
      <p>
        Its partitions move to the other members, which receive its unacknowledged messages again.
        If the consumer is still running, it can join again.
      </p>
    </Form>,
  );
}
