import { path } from "../../api/client";
import type { MqttSession, RetainedMessage } from "../../api/mqtt";
import { Badge } from "../../components/Badge";
import { Card } from "../../components/Card";
import { Page } from "../../components/Page";
import { Segments } from "../../components/Segments";
import { ServerList } from "../../components/ServerList";
import { Empty } from "../../components/States";
import { type Column, numberColumn } from "../../components/Table";
import { bytes, dateTime, duration, UNKNOWN } from "../../lib/format";
import { href, route, setParams } from "../../lib/route";
import { hasAccess } from "../../lib/session";
import { RowActions, textColumn } from "../security/parts";
import { showRetained } from "./Retained";
import { sessionState } from "./Session";

const SESSION_COLUMNS: Column<MqttSession>[] = [
  {
    title: "Client id",
    value: ({ client_id }) => client_id,
    cell: ({ client_id }) => (
      <a class="clip" href={href("mqtt", client_id)}>
        {client_id}
      </a>
    ),
  },
  {
    title: "State",
    value: sessionState,
    cell: (one) => <Badge tone={one.connected ? "good" : "plain"}>{sessionState(one)}</Badge>,
  },
  textColumn("Node", ({ node }) => node ?? UNKNOWN),
  numberColumn("Subscriptions", ({ subscriptions }) => subscriptions.length),
  numberColumn("Queued", ({ queued }) => queued),
  numberColumn("Expiry", ({ expiry }) => expiry, duration),
  {
    title: "Actions",
    cell: ({ client_id }) => (
      <RowActions name={client_id} url={path`mqtt/sessions/${client_id}`}>
        Its subscriptions and queued messages are lost, and its connection is closed.
      </RowActions>
    ),
  },
];

const RETAINED_COLUMNS: Column<RetainedMessage>[] = [
  textColumn("Name", ({ name }) => name),
  {
    title: "Stored in",
    value: ({ topic }) => topic,
    cell: ({ topic, maps_to }) => (
      <>
        <a href={href("topics", topic)}>{topic}</a>{" "}
        {maps_to && <Badge tone="bad">Not sent: maps to {maps_to}</Badge>}
      </>
    ),
  },
  numberColumn("QoS", ({ qos }) => qos),
  numberColumn("Size", (message) => message.bytes, bytes),
  textColumn("Expires", ({ expires_at }) => (expires_at ? dateTime(expires_at) : "Never")),
  {
    title: "Payload",
    cell: (message) => (
      <button aria-label={`Show ${message.name}`} onClick={() => showRetained(message)}>
        Show
      </button>
    ),
  },
  {
    title: "Actions",
    cell: ({ name }) => (
      <RowActions name={name} url={path`mqtt/retained?name=${name}`}>
        New subscribers no longer receive it.
      </RowActions>
    ),
  },
];

function permitted<T>(columns: Column<T>[]): Column<T>[] {
  return columns.filter(({ title }) => title !== "Actions" || hasAccess("admin"));
}

function Sessions() {
  return (
    <ServerList<MqttSession>
      url="mqtt/sessions"
      field="sessions"
      cursor="after"
      label="sessions"
      id={({ client_id }) => client_id}
      columns={permitted(SESSION_COLUMNS)}
      empty={
        <Empty title="No MQTT sessions">
          Clients can connect to a node that has <code>--mqtt-port</code>.
        </Empty>
      }
    />
  );
}

function Retained() {
  return (
    <ServerList<RetainedMessage>
      url="mqtt/retained"
      field="messages"
      cursor="after"
      label="retained messages"
      id={({ name, topic }) => `${topic} ${name}`}
      columns={permitted(RETAINED_COLUMNS)}
      empty={<Empty title="No retained messages" />}
    />
  );
}

export function Mqtt() {
  const { tab } = route.use().params;
  const isRetained = tab === "retained";
  return (
    <Page title="MQTT" about="The sessions and retained messages of the whole cluster.">
      <div class="row">
        <Segments
          label="View"
          value={isRetained ? "retained" : "sessions"}
          options={[
            ["sessions", "Sessions"],
            ["retained", "Retained messages"],
          ]}
          onChange={(chosen) => setParams({ tab: chosen, after: undefined, text: undefined })}
        />
      </div>
      <Card>{isRetained ? <Retained /> : <Sessions />}</Card>
    </Page>
  );
}
