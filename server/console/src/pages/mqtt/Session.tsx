import { path } from "../../api/client";
import type { MqttSession, MqttSubscription } from "../../api/mqtt";
import { Card } from "../../components/Card";
import { Page } from "../../components/Page";
import { Empty, Loaded } from "../../components/States";
import { Stats } from "../../components/Stats";
import { numberColumn, Table } from "../../components/Table";
import { count, duration } from "../../lib/format";
import { usePoll } from "../../lib/poll";
import { href } from "../../lib/route";

export function sessionState({ connected }: MqttSession): string {
  return connected ? "Connected" : "Offline";
}

export function SessionPage({ id }: { id: string }) {
  const polled = usePoll<MqttSession>(path`mqtt/sessions/${id}`, 5000);
  return (
    <Page title={id} parent={{ label: "MQTT", href: href("mqtt") }}>
      <Loaded from={polled} what="the session">
        {(session) => (
          <>
            <Stats
              items={[
                ["State", sessionState(session), session.node && `On ${session.node}`],
                ["Queued", count(session.queued), "not acknowledged yet"],
                ["Expiry", duration(session.expiry), "after the connection ends"],
                ["Will", describeWill(session)],
              ]}
            />
            <Card title="Subscriptions">
              <Table<MqttSubscription>
                label="subscriptions"
                rows={session.subscriptions}
                id={({ filter }) => filter}
                empty={<Empty title="No stored subscriptions" />}
                columns={[
                  { title: "Filter", cell: ({ filter }) => <code>{filter}</code> },
                  numberColumn("QoS", ({ qos }) => qos),
                ]}
              />
            </Card>
          </>
        )}
      </Loaded>
    </Page>
  );
}

function describeWill(session: { has_will: boolean; will_paused?: string }): string {
  if (session.will_paused) return `Paused: ${session.will_paused}`;
  return session.has_will ? "Set" : "None";
}
