import { path, query } from "../../api/client";
import type { MqttSession, MqttSessions, RetainedMessage, RetainedMessages } from "../../api/mqtt";
import { Badge } from "../../components/Badge";
import { Card } from "../../components/Card";
import { Page } from "../../components/Page";
import { Segments } from "../../components/Segments";
import { Empty, Loaded } from "../../components/States";
import { type Column, numberColumn, Table } from "../../components/Table";
import { bytes, dateTime, duration, UNKNOWN } from "../../lib/format";
import { usePoll } from "../../lib/poll";
import { href, route, setParams } from "../../lib/route";
import { hasAccess } from "../../lib/session";
import { RowActions, textColumn } from "../security/parts";
import { showRetained } from "./Retained";
import { sessionState } from "./Session";

/** The rows that one request loads. */
const ROWS_MAX = 500;

/** The buttons that load another part of a long list. */
function Parts({ next }: { next: string | null }) {
  const { after } = route.use().params;
  return (
    <>
      {after && (
        <button onClick={() => setParams({ after: undefined })}>Load the first part</button>
      )}
      {next !== null && (
        <button onClick={() => setParams({ after: next })}>Load the next part</button>
      )}
    </>
  );
}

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

function Sessions({ search }: { search: string }) {
  return (
    <Loaded from={usePoll<MqttSessions>(`mqtt/sessions${search}`, 5000)} what="the sessions">
      {({ sessions, next }) => (
        <Table<MqttSession>
          label="sessions"
          rows={sessions}
          id={({ client_id }) => client_id}
          filter={({ client_id, node }) => `${client_id} ${node ?? ""}`}
          tools={<Parts next={next} />}
          columns={permitted(SESSION_COLUMNS)}
          empty={
            <Empty title="No MQTT sessions">
              Clients can connect to a node that has <code>--mqtt-port</code>.
            </Empty>
          }
        />
      )}
    </Loaded>
  );
}

function Retained({ search }: { search: string }) {
  const polled = usePoll<RetainedMessages>(`mqtt/retained${search}`, 5000);
  return (
    <Loaded from={polled} what="the retained messages">
      {({ messages, next }) => (
        <Table<RetainedMessage>
          label="retained messages"
          rows={messages}
          id={({ name, topic }) => `${topic} ${name}`}
          filter={({ name, topic }) => `${name} ${topic}`}
          tools={<Parts next={next} />}
          columns={permitted(RETAINED_COLUMNS)}
          empty={<Empty title="No retained messages" />}
        />
      )}
    </Loaded>
  );
}

export function Mqtt() {
  const { tab, after } = route.use().params;
  const isRetained = tab === "retained";
  const search = query({ limit: ROWS_MAX, after });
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
          onChange={(chosen) => setParams({ tab: chosen, after: undefined })}
        />
      </div>
      <Card>{isRetained ? <Retained search={search} /> : <Sessions search={search} />}</Card>
    </Page>
  );
}
