import { send } from "../../api/client";
import type { Loss } from "../../api/repair";
import { openDialog } from "../../components/Dialog";
import { Facts } from "../../components/Facts";
import { Form } from "../../components/Form";
import { count } from "../../lib/format";

export interface NamedLoss {
  topic: string;
  partition: number;
  entries: string;
}

export function partitionName({ topic, partition }: { topic: string; partition: number }): string {
  return `${topic}/${partition}`;
}

export function openScrub(): void {
  const action = async () => {
    const { node_id } = await send<{ node_id: string }>("POST", "store/scrub");
    return `${node_id} is verifying its entries.`;
  };
  openDialog(
    "Scrub this node",
    <Form submit="Start" action={action}>
      <p>
        Verifies all entries on this node, from the first one, and repairs damaged ones from other
        replicas. Topics stay available, but the pass uses disk bandwidth.
      </p>
    </Form>,
  );
}

/** Starts with a dry run, because a copy may have turned up since the page listed the loss. */
export function openSalvage({ topic, partition, entries }: NamedLoss): void {
  const named = { topic, partition, entries };
  const action = async () => {
    const loss = await send<Loss>("POST", "store/salvage", { ...named, dry_run: true });
    return { report: "The dry run changed nothing.", next: () => openAcceptLoss(named, loss) };
  };
  openDialog(
    `Salvage ${partitionName(named)}`,
    <Form submit="Dry run" action={action}>
      <p>
        No replica can read entries {entries}. A salvage gives them up, so that readers can
        continue. The dry run shows what they held, and changes nothing.
      </p>
    </Form>,
  );
}

function openAcceptLoss(named: NamedLoss, loss: Loss): void {
  const name = partitionName(named);
  const action = async () => {
    const { description } = await send<Loss>("POST", "store/salvage", named);
    return `Gave up ${description} of ${name}.`;
  };
  openDialog(
    `Accept the loss in ${name}`,
    <Form submit="Accept the loss" action={action} confirm={name} isDangerous>
      <p>All replicas give up these entries, and readers skip them. This cannot be undone.</p>
      <Facts
        items={[
          ["Entry numbers", loss.entries],
          ["Content", loss.description],
          ["Messages lost", count(loss.messages + loss.compacted_messages)],
        ]}
      />
    </Form>,
  );
}
