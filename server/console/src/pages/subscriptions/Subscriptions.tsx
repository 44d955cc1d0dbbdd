import type { Subscription, SubscriptionList } from "../../api/broker";
import { Badge } from "../../components/Badge";
import { Card } from "../../components/Card";
import { Meter } from "../../components/Meter";
import { Page } from "../../components/Page";
import { Empty, Loaded, PartialNotice } from "../../components/States";
import { numberColumn, Table } from "../../components/Table";
import { useActions } from "../../lib/actions";
import { count, rate } from "../../lib/format";
import { unlistedRate, useRates } from "../../lib/metrics";
import { usePoll } from "../../lib/poll";
import { href } from "../../lib/route";
import { openCreateSubscription } from "./actions";

export function Subscriptions() {
  const may = useActions();
  const list = usePoll<SubscriptionList>("subscriptions", 5000);
  const metrics = useRates().data;
  const rates = new Map(metrics?.subscriptions.map((one) => [one.subscription, one]));
  const idle = unlistedRate(metrics, "subscriptions");
  const lagMax = list.data?.subscriptions.reduce(
    (max, { pending }) => Math.max(max, pending ?? 0),
    0,
  );
  return (
    <Page
      title="Subscriptions"
      about="Lag is the number of messages that a subscription has not acknowledged."
      actions={
        may.consume && (
          <button class="primary" onClick={openCreateSubscription}>
            Create subscription
          </button>
        )
      }
    >
      <PartialNotice of={metrics} />
      <Card>
        <Loaded from={list} what="subscriptions">
          {({ subscriptions }) => (
            <Table<Subscription>
              label="subscriptions"
              rows={subscriptions}
              id={({ id }) => id}
              sortBy="Lag"
              filter={({ id, topics }) => `${id} ${topics.join(" ")}`}
              empty={
                <Empty title="No subscriptions yet">
                  A subscription delivers the messages of its topics to consumers, and remembers
                  what they have acknowledged.
                </Empty>
              }
              columns={[
                {
                  title: "Subscription",
                  value: ({ id }) => id,
                  cell: ({ id, group }) => (
                    <>
                      <a href={href(group ? "consumer-groups" : "subscriptions", id)}>{id}</a>{" "}
                      {group && <Badge tone="info">Group</Badge>}
                    </>
                  ),
                },
                {
                  title: "Topics",
                  cell: ({ topics }) => <code class="clip">{topics.join(", ")}</code>,
                },
                {
                  ...numberColumn<Subscription>("Lag", (row) => row.pending),
                  cell: (row) => <Meter value={row.pending} max={lagMax} format={count} />,
                },
                numberColumn("In flight", (row) => row.in_flight),
                numberColumn("Delivered", ({ id }) => rates.get(id)?.delivery_rate ?? idle, rate),
                numberColumn("Acknowledged", ({ id }) => rates.get(id)?.ack_rate ?? idle, rate),
              ]}
            />
          )}
        </Loaded>
      </Card>
    </Page>
  );
}
