import type { Listener, NodeStatus } from "../../api/broker";
import { Card } from "../../components/Card";
import { Table } from "../../components/Table";
import { usePoll } from "../../lib/poll";

const LABELS: Record<string, string> = { http: "HTTP", kafka: "Kafka", mqtt: "MQTT", grpc: "gRPC" };

/** The ports for clients of the node that serves the page. */
export function Listeners() {
  const status = usePoll<NodeStatus>("status", 30_000).data;
  if (!status) return null;
  return (
    <Card title={`Listeners of ${status.node_id}`}>
      <Table<Listener>
        label="listeners"
        rows={status.listeners}
        id={({ address }) => address}
        empty={null}
        columns={[
          { title: "Protocol", cell: ({ protocol }) => LABELS[protocol] ?? protocol },
          { title: "Address", cell: ({ address }) => <code>{address}</code> },
          { title: "TLS", cell: ({ tls }) => (tls ? "On" : "Off") },
        ]}
      />
    </Card>
  );
}
