import { path, query, send } from "../api/client";
import { Card } from "../components/Card";
import { openDialog } from "../components/Dialog";
import { Form } from "../components/Form";
import { Page } from "../components/Page";
import { Segments } from "../components/Segments";
import { Empty, Loaded, PartialNotice } from "../components/States";
import { type Column, numberColumn, Table } from "../components/Table";
import { age, byteRate, count, UNKNOWN } from "../lib/format";
import { usePoll } from "../lib/poll";
import { route, setParams } from "../lib/route";
import { hasAccess } from "../lib/session";
import { textColumn } from "./security/parts";

const ROWS_MAX = 500;
const PROTOCOLS = {
  http: "HTTP",
  sse: "SSE",
  websocket: "WebSocket",
  grpc: "gRPC",
  kafka: "Kafka",
  mqtt: "MQTT",
};
/** The filters that the nodes apply, so that they also find connections beyond `ROWS_MAX`. */
const FILTERS = { name: "Name contains", address: "Address or network", principal: "Principal" };

interface Client {
  id: string;
  node: string;
  protocol: keyof typeof PROTOCOLS;
  address: string;
  proxy: string | null;
  principal: string | null;
  name: string | null;
  age: number;
  received_bytes_per_second: number;
  sent_bytes_per_second: number;
}

interface ClientList {
  total: number;
  clients: Client[];
  missing_nodes: string[];
}

function openClose({ id, address, protocol, node }: Client): void {
  const action = async () => {
    await send("DELETE", path`clients/${id}`);
    return `Closed the connection of ${address}.`;
  };
  openDialog(
    `Disconnect ${address}`,
    <Form submit="Disconnect" action={action} isDangerous>
      <p>
        Its {PROTOCOLS[protocol]} connection to {node} closes at once. The client may connect again;
        to keep it out, revoke its credential.
      </p>
    </Form>,
  );
}

const COLUMNS: Column<Client>[] = [
  {
    title: "Client",
    value: ({ address }) => address,
    cell: ({ address, proxy, name }) => (
      <>
        <div>
          {address} {proxy && <span class="muted">via {proxy}</span>}
        </div>
        {name && (
          <span class="clip muted" title={name}>
            {name}
          </span>
        )}
      </>
    ),
  },
  textColumn("Principal", ({ principal }) => principal ?? UNKNOWN),
  textColumn("Protocol", ({ protocol }) => PROTOCOLS[protocol]),
  textColumn("Node", ({ node }) => node),
  numberColumn("In", (client) => client.received_bytes_per_second, byteRate),
  numberColumn("Out", (client) => client.sent_bytes_per_second, byteRate),
  numberColumn("Age", (client) => client.age, age),
];

const ACTIONS: Column<Client> = {
  title: "Actions",
  isNumeric: true,
  cell: (client) => (
    <button
      class="small danger"
      aria-label={`Disconnect ${client.name ?? client.address}`}
      onClick={() => openClose(client)}
    >
      Disconnect
    </button>
  ),
};

function Connections({ search }: { search: string }) {
  return (
    <Loaded from={usePoll<ClientList>(`clients${search}`, 5000)} what="the clients">
      {({ total, clients, missing_nodes }) => (
        <>
          <PartialNotice of={{ partial: missing_nodes.length > 0, missing_nodes }} />
          {total > clients.length && (
            <p class="toolbar muted">
              The {count(clients.length)} busiest of {count(total)} connections.
            </p>
          )}
          <Table<Client>
            label="connections"
            rows={clients}
            id={({ id }) => id}
            columns={hasAccess("admin") ? [...COLUMNS, ACTIONS] : COLUMNS}
            empty={<Empty title="No matching connections" />}
          />
        </>
      )}
    </Loaded>
  );
}

export function Clients() {
  const { params } = route.use();
  const { protocol = "", name, address, principal } = params;
  return (
    <Page title="Clients" about="The open connections of all nodes, the busiest first.">
      <div class="row">
        <Segments
          label="Protocol"
          value={protocol}
          options={[["", "All"], ...Object.entries(PROTOCOLS)]}
          onChange={(chosen) => setParams({ protocol: chosen })}
        />
      </div>
      <Card>
        <div class="toolbar">
          {Object.entries(FILTERS).map(([key, label]) => (
            <input
              key={key}
              type="search"
              aria-label={label}
              placeholder={label}
              defaultValue={params[key]}
              onChange={(event) => setParams({ [key]: event.currentTarget.value.trim() })}
            />
          ))}
        </div>
        <Connections search={query({ limit: ROWS_MAX, protocol, name, address, principal })} />
      </Card>
    </Page>
  );
}
