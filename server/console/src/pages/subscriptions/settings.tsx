// The settings that subscriptions and consumer groups have in common.

import type { SubscriptionSettings } from "../../api/broker";
import type { Fact } from "../../components/Facts";
import { Field } from "../../components/Field";
import type { Read } from "../../components/Form";
import { Links } from "../../components/Links";
import { edited, list, scalar } from "../../lib/fields";
import { duration } from "../../lib/format";

const TOPICS_LISTED_MAX = 50;

export function settingFacts(settings: SubscriptionSettings): Fact[] {
  const { topics, matched, filter, backoff, expires } = settings;
  return [
    ["Topics and patterns", topics.length === 0 ? "None" : <code>{topics.join(", ")}</code>],
    ["Matching topics", <Links section="topics" names={matched} max={TOPICS_LISTED_MAX} />],
    ["Filter", filter ? <code>{JSON.stringify(filter)}</code> : "None"],
    ["Started from", settings.from],
    ["Acknowledgement deadline", duration(settings.ack_wait)],
    ["Maximum deliveries", settings.max_deliver],
    ["Redelivery delays", backoff.map(duration).join(", ") || "None"],
    ["Expires when idle for", expires === null ? "Never" : duration(expires)],
  ];
}

/** The fields that create a subscription or group. `readCreation` reads them. */
export function CreationFields() {
  return (
    <>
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
    </>
  );
}

export function readCreation(read: Read) {
  return { id: read("id").trim(), topics: list(read("topics")), from: read("from") };
}

function deliveryTexts({ ack_wait, max_deliver, backoff, expires }: SubscriptionSettings) {
  return {
    ack_wait: duration(ack_wait),
    max_deliver: String(max_deliver),
    backoff: backoff.map(duration).join(", "),
    expires: expires === null ? "" : duration(expires),
  };
}

/** The fields of the delivery settings. `editedDelivery` reads them. */
export function DeliveryFields({ settings }: { settings: SubscriptionSettings }) {
  const initial = deliveryTexts(settings);
  return (
    <>
      <Field
        name="ack_wait"
        label="Acknowledgement deadline"
        initial={initial.ack_wait}
        unit="seconds"
      />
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
        unit="seconds"
      />
    </>
  );
}

export function editedDelivery(settings: SubscriptionSettings, read: Read): object {
  const changes = edited(deliveryTexts(settings), read, ["expires"]);
  return {
    ...changes,
    ...("backoff" in changes && { backoff: list(read("backoff")).map(scalar) }),
  };
}
