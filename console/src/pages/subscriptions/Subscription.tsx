import type { Subscription as SubscriptionDetails } from "../../api/broker";
import { path } from "../../api/client";
import { Card } from "../../components/Card";
import { Facts } from "../../components/Facts";
import { HistoryCharts } from "../../components/HistoryCharts";
import { Links } from "../../components/Links";
import { Page } from "../../components/Page";
import { RangePicker } from "../../components/RangePicker";
import { Loaded, PartialNotice } from "../../components/States";
import { Stats } from "../../components/Stats";
import { count, duration, rate } from "../../lib/format";
import { RATES_MAX, unlistedRate, useHistory } from "../../lib/metrics";
import { usePoll } from "../../lib/poll";
import { href } from "../../lib/route";
import { openDeleteSubscription, openEditSubscription } from "./actions";

const TOPICS_LISTED_MAX = 50;

function Details({ subscription }: { subscription: SubscriptionDetails }) {
  const { id, pending, backoff, expires, filter } = subscription;
  const metrics = useHistory({ subscription: id, limit: RATES_MAX });
  const idle = unlistedRate(metrics.data, "subscriptions");
  const now = metrics.data?.subscriptions.find((one) => one.subscription === id);
  return (
    <>
      <PartialNotice of={metrics.data} />
      <Stats
        items={[
          [
            "Lag",
            count(pending),
            pending === null ? "A partition's leader is unavailable" : "Unacknowledged messages",
          ],
          ["In flight", count(subscription.in_flight), "Leased to consumers"],
          ["Delivered", rate(now?.delivery_rate ?? idle)],
          ["Acknowledged", rate(now?.ack_rate ?? idle)],
        ]}
      />
      <HistoryCharts
        from={metrics}
        charts={{ Lag: ["backlog"], Deliveries: ["delivery_rate", "ack_rate"] }}
      />
      <Card title="Settings">
        <Facts
          items={[
            ["Topics and patterns", <code>{subscription.topics.join(", ")}</code>],
            [
              "Matching topics",
              <Links section="topics" names={subscription.matched} max={TOPICS_LISTED_MAX} />,
            ],
            ["Filter", filter ? <code>{JSON.stringify(filter)}</code> : "None"],
            ["Started from", subscription.from],
            ["Acknowledgement deadline", duration(subscription.ack_wait)],
            ["Maximum deliveries", subscription.max_deliver],
            ["Redelivery delays", backoff.map(duration).join(", ") || "None"],
            ["Expires when idle for", expires === null ? "Never" : duration(expires)],
          ]}
        />
      </Card>
    </>
  );
}

export function Subscription({ id }: { id: string }) {
  const polled = usePoll<SubscriptionDetails>(path`subscriptions/${id}`, 2000);
  const subscription = polled.data;
  return (
    <Page
      title={id}
      parent={{ label: "Subscriptions", href: href("subscriptions") }}
      actions={
        subscription && (
          <>
            <RangePicker />
            <button onClick={() => openEditSubscription(subscription)}>Configure</button>
            <button class="danger" onClick={() => openDeleteSubscription(id)}>
              Delete
            </button>
          </>
        )
      }
    >
      <Loaded from={polled} what="the subscription">
        {(loaded) => <Details subscription={loaded} />}
      </Loaded>
    </Page>
  );
}
