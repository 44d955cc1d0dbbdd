import { useState } from "preact/hooks";
import { path } from "../../api/client";
import type { Group as GroupDetails } from "../../api/groups";
import { Card } from "../../components/Card";
import { Facts } from "../../components/Facts";
import { Field } from "../../components/Field";
import { HistoryCharts } from "../../components/HistoryCharts";
import { Page } from "../../components/Page";
import { RangePicker } from "../../components/RangePicker";
import { Empty, Loaded, PartialNotice } from "../../components/States";
import { Stats } from "../../components/Stats";
import { SubscriptionWarnings } from "../../components/Warning";
import { useActions } from "../../lib/actions";
import { age, count, duration, UNKNOWN } from "../../lib/format";
import { useHistory } from "../../lib/metrics";
import { totals, useOffsets } from "../../lib/offsets";
import { usePoll } from "../../lib/poll";
import { href } from "../../lib/route";
import { Offsets } from "../subscriptions/Offsets";
import { openSeek } from "../subscriptions/seek";
import { settingFacts } from "../subscriptions/settings";
import { openDeleteGroup, openEditGroup } from "./actions";
import { GroupState, memberCount, protocolName } from "./GroupState";
import { Members } from "./Members";

function Details({ group }: { group: GroupDetails }) {
  const { lag, coordinator } = group;
  // A share group keeps its positions and rates in one subscription for each topic.
  const shares = Object.entries(group.share_subscriptions ?? {}).map(([topic, id]) => ({
    topic,
    id,
  }));
  const [chosen, setChosen] = useState("");
  const share = shares.find(({ topic }) => topic === chosen) ?? shares.at(0);
  const subscription = share ? { ...group, id: share.id, matched: [share.topic] } : group;
  const scope = share ? ` in ${share.topic}` : "";
  const metrics = useHistory({ subscription: subscription.id, limit: 1 });
  const offsets = useOffsets({ group_id: subscription.id });
  const total = offsets.data && !offsets.data.truncated ? totals(offsets.data.offsets) : undefined;
  const metadata = Object.entries(group.metadata);
  return (
    <>
      <SubscriptionWarnings id={subscription.id} />
      <PartialNotice of={metrics.data} />
      <Stats
        items={[
          ["Members", count(memberCount(group)), `Generation ${count(group.generation)}`],
          [
            "Lag",
            count(lag),
            lag === null ? "A partition's leader is unavailable" : "Messages ready for the group",
          ],
          ["Lag time", age(total?.lagSeconds), `Longest wait of a ready message${scope}`],
          ["In flight", count(total?.inFlight), `Leased to members${scope}`],
        ]}
      />
      <Members group={group} />
      {shares.length > 1 && (
        <Field
          name="topic"
          label="Partitions and rates of topic"
          initial={share?.topic}
          options={shares.map(({ topic }) => [topic, topic])}
          onChange={setChosen}
        />
      )}
      <Offsets
        subscription={subscription}
        from={offsets}
        members={share ? undefined : group.assignments}
      />
      <HistoryCharts
        from={metrics}
        charts={{ Backlog: ["backlog"], Deliveries: ["delivery_rate", "ack_rate"] }}
      />
      <div class="grid">
        <Card title="Settings">
          <Facts
            items={[
              ["Protocol", protocolName(group)],
              ...settingFacts(group),
              ["Session timeout", duration(group.session_timeout)],
              [
                "Coordinator",
                coordinator ? <a href={href("topology", coordinator)}>{coordinator}</a> : UNKNOWN,
              ],
            ]}
          />
        </Card>
        <Card title="Metadata">
          {metadata.length > 0 ? (
            <Facts items={metadata} />
          ) : (
            <Empty title="No metadata">Configure the group to add labels, such as its owner.</Empty>
          )}
        </Card>
      </div>
    </>
  );
}

export function Group({ id }: { id: string }) {
  const polled = usePoll<GroupDetails>(path`consumer-groups/${id}`, 2000);
  const group = polled.data;
  const may = useActions({ group: id });
  return (
    <Page
      title={id}
      parent={{ label: "Consumer groups", href: href("consumer-groups") }}
      about={group && <GroupState group={group} />}
      actions={
        group && (
          <>
            <RangePicker />
            {may.manage && (
              <>
                {!group.share_subscriptions && (
                  <button onClick={() => openSeek({ subscription: group, verb: "Reset" })}>
                    Reset offsets
                  </button>
                )}
                <button onClick={() => openEditGroup(group)}>Configure</button>
                <button class="danger" onClick={() => openDeleteGroup(group)}>
                  Delete
                </button>
              </>
            )}
          </>
        )
      }
    >
      <Loaded from={polled} what="the consumer group">
        {(loaded) => <Details group={loaded} />}
      </Loaded>
    </Page>
  );
}
