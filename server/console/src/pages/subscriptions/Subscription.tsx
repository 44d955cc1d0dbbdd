import { useEffect } from "preact/hooks";
import type { Subscription as SubscriptionDetails } from "../../api/broker";
import { path } from "../../api/client";
import { Card } from "../../components/Card";
import { Facts } from "../../components/Facts";
import { HistoryCharts } from "../../components/HistoryCharts";
import { Page } from "../../components/Page";
import { RangePicker } from "../../components/RangePicker";
import { Loaded, PartialNotice } from "../../components/States";
import { Stats } from "../../components/Stats";
import { SubscriptionWarnings } from "../../components/Warning";
import { useActions } from "../../lib/actions";
import { count, rate } from "../../lib/format";
import { RATES_MAX, unlistedRate, useHistory } from "../../lib/metrics";
import { useOffsets } from "../../lib/offsets";
import { usePoll } from "../../lib/poll";
import { href } from "../../lib/route";
import { openDeleteSubscription, openEditSubscription } from "./actions";
import { Offsets } from "./Offsets";
import { openSeek } from "./seek";
import { settingFacts } from "./settings";

function Details({ subscription }: { subscription: SubscriptionDetails }) {
  const { id, pending } = subscription;
  const offsets = useOffsets({ group_id: id });
  const metrics = useHistory({ subscription: id, limit: RATES_MAX });
  const idle = unlistedRate(metrics.data, "subscriptions");
  const now = metrics.data?.subscriptions.find((one) => one.subscription === id);
  return (
    <>
      <SubscriptionWarnings id={id} />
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
      <Offsets subscription={subscription} from={offsets} />
      <Card title="Settings">
        <Facts items={settingFacts(subscription)} />
      </Card>
    </>
  );
}

export function Subscription({ id }: { id: string }) {
  const polled = usePoll<SubscriptionDetails>(path`subscriptions/${id}`, 2000);
  const subscription = polled.data;
  const may = useActions({ group: id });
  // A topic lists groups among its subscriptions. They and their members have the group's page.
  const group = subscription?.group === true ? id : subscription?.group;
  useEffect(() => {
    if (group) location.replace(href("consumer-groups", group));
  }, [group]);
  if (group) return null;
  return (
    <Page
      title={id}
      parent={{ label: "Subscriptions", href: href("subscriptions") }}
      actions={
        subscription && (
          <>
            <RangePicker />
            {may.manage && (
              <>
                <button onClick={() => openSeek({ subscription, verb: "Seek" })}>Seek</button>
                <button onClick={() => openEditSubscription(subscription)}>Configure</button>
                <button class="danger" onClick={() => openDeleteSubscription(id)}>
                  Delete
                </button>
              </>
            )}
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
