import type { ClusterNode } from "../../api/broker";
import { path, send } from "../../api/client";
import { openDialog } from "../../components/Dialog";
import { Field } from "../../components/Field";
import { Form, type Read } from "../../components/Form";
import { plural } from "../../lib/format";

export function openRebalance(): void {
  const action = async () => {
    const { status } = await send<{ status: string }>("POST", "cluster/rebalance");
    return status === "balanced" ? "The cluster is already balanced." : "Rebalancing has started.";
  };
  openDialog(
    "Rebalance the cluster",
    <Form submit="Rebalance" action={action}>
      <p>
        Moves replicas, and then leadership, to nodes that have less than their share. Topics stay
        available, but copying uses disk and network bandwidth.
      </p>
    </Form>,
  );
}

export function openDecommission(node: ClusterNode): void {
  const action = async (read: Read) => {
    await send("POST", path`cluster/nodes/${node.disk_id}/decommission?at_once=${read("at_once")}`);
    return `${node.node_id} is leaving the cluster.`;
  };
  openDialog(
    `Decommission ${node.node_id}`,
    <Form submit="Decommission" action={action} confirm={node.node_id} isDangerous>
      <p>
        The node holds {plural(node.partitions, "replica")}. It leaves the cluster permanently, and
        cannot rejoin with its data directory.
      </p>
      <Field
        name="at_once"
        label="Leave"
        initial="false"
        options={[
          ["false", "After all its replicas have moved"],
          ["true", "As soon as each partition has another replica"],
        ]}
        hint="With the second choice, a node that is down is removed immediately, and data that only it holds is lost."
      />
    </Form>,
  );
}
