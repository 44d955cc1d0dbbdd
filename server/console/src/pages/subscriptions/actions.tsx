import type { Subscription } from "../../api/broker";
import { create, path, send } from "../../api/client";
import { openDialog } from "../../components/Dialog";
import { Form, type Read } from "../../components/Form";
import { href, navigate } from "../../lib/route";
import { CreationFields, DeliveryFields, editedDelivery, readCreation } from "./settings";

export function openCreateSubscription(): void {
  const action = async (read: Read) => {
    const { id } = await create<{ id: string }>("POST", "subscribe", readCreation(read));
    navigate(href("subscriptions", id));
    return `Created subscription ${id}.`;
  };
  openDialog(
    "Create a subscription",
    <Form submit="Create" action={action}>
      <CreationFields />
    </Form>,
  );
}

export function openEditSubscription(subscription: Subscription): void {
  const { id } = subscription;
  const action = async (read: Read) => {
    await send("PATCH", path`subscriptions/${id}`, editedDelivery(subscription, read));
    return `Saved the settings of ${id}.`;
  };
  openDialog(
    `Configure ${id}`,
    <Form submit="Save" action={action}>
      <div class="fields">
        <DeliveryFields settings={subscription} />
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
    <Form
      submit="Delete"
      action={action}
      confirm={id}
      consequences={path`subscriptions/${id}/consequences`}
      isDangerous
    >
      <p>Deletes the subscription and its position. Its consumers stop receiving messages.</p>
    </Form>,
  );
}
