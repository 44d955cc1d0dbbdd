import type { Subscription } from "../../api/broker";
import { path, send } from "../../api/client";
import { openDialog } from "../../components/Dialog";
import { Field } from "../../components/Field";
import { Form, type Read } from "../../components/Form";
import { edited, list, scalar } from "../../lib/fields";
import { duration } from "../../lib/format";
import { href, navigate } from "../../lib/route";

export function openCreateSubscription(): void {
  const action = async (read: Read) => {
    const { id } = await send<{ id: string }>("POST", "subscribe", {
      id: read("id").trim(),
      topics: list(read("topics")),
      from: read("from"),
    });
    navigate(href("subscriptions", id));
    return `Subscription ${id} is ready.`;
  };
  openDialog(
    "Create a subscription",
    <Form submit="Create" action={action}>
      <Field name="id" label="Name" placeholder="billing" isRequired />
      <Field
        name="topics"
        label="Topics"
        placeholder="orders.paid, sensor.*"
        hint="* matches one level of a name, and a final > matches the rest."
        isRequired
      />
      <Field
        name="from"
        label="Start from"
        initial="latest"
        options={[
          ["latest", "New messages"],
          ["earliest", "The oldest message"],
        ]}
      />
    </Form>,
  );
}

export function openEditSubscription({
  id,
  ack_wait,
  max_deliver,
  backoff,
  expires,
}: Subscription): void {
  const initial = {
    ack_wait: duration(ack_wait),
    max_deliver: String(max_deliver),
    backoff: backoff.map(duration).join(", "),
    expires: expires === null ? "" : duration(expires),
  };
  const action = async (read: Read) => {
    const changes = edited(initial, read);
    const delays = "backoff" in changes && { backoff: list(read("backoff")).map(scalar) };
    await send("PATCH", path`subscriptions/${id}`, { ...changes, ...delays });
    return `Saved the settings of ${id}.`;
  };
  openDialog(
    `Configure ${id}`,
    <Form submit="Save" action={action}>
      <div class="fields">
        <Field name="ack_wait" label="Acknowledgement deadline" initial={initial.ack_wait} />
        <Field name="max_deliver" label="Maximum deliveries" initial={initial.max_deliver} />
        <Field
          name="backoff"
          label="Redelivery delays"
          initial={initial.backoff}
          placeholder="None"
          hint="Such as 1s, 10s, 1m."
        />
        <Field
          name="expires"
          label="Expires when idle for"
          initial={initial.expires}
          placeholder="Never"
        />
      </div>
    </Form>,
  );
}

export function openDeleteSubscription(id: string): void {
  const action = async () => {
    await send("DELETE", path`subscriptions/${id}`);
    navigate(href("subscriptions"));
    return `Deleted subscription ${id}.`;
  };
  openDialog(
    `Delete ${id}`,
    <Form submit="Delete" action={action} confirm={id} isDangerous>
      <p>Deletes the subscription and its position. Its consumers stop receiving messages.</p>
    </Form>,
  );
}
