import type { Damage, DamagedReplica, Loss, Scrubber } from "../../api/repair";
import { Badge } from "../../components/Badge";
import { Card } from "../../components/Card";
import { Empty } from "../../components/States";
import { Stats } from "../../components/Stats";
import { type Column, numberColumn, Table } from "../../components/Table";
import { byteRate, bytes, count } from "../../lib/format";
import { hasAccess } from "../../lib/session";
import { type NamedLoss, openSalvage, partitionName } from "./actions";

type LossRow = Loss & NamedLoss;

function RepairState({ of }: { of: DamagedReplica }) {
  if (of.lost.length > 0) return <Badge tone="bad">No copy left</Badge>;
  if (of.entries === 0) return <Badge tone="warn">Needs a snapshot</Badge>;
  return <Badge tone="warn">{of.unavailable > 0 ? "Waiting for a copy" : "Repairing"}</Badge>;
}

const PARTITION = { title: "Partition", value: partitionName, cell: partitionName };

const REPLICA_COLUMNS: Column<DamagedReplica>[] = [
  PARTITION,
  {
    title: "State",
    cell: (replica) => (
      <>
        <RepairState of={replica} /> {replica.offline && <Badge tone="bad">Offline</Badge>}
      </>
    ),
  },
  numberColumn("Damaged entries", ({ entries }) => entries),
  numberColumn("Unavailable", ({ unavailable }) => unavailable),
  { title: "Reason", cell: ({ reason }) => <div class="wrap">{reason}</div> },
];

const LOSS_COLUMNS: Column<LossRow>[] = [
  PARTITION,
  { title: "Entry numbers", cell: ({ entries }) => entries },
  { title: "Content", cell: ({ description }) => description },
];

const LOSS_ACTIONS: Column<LossRow> = {
  title: "Actions",
  isNumeric: true,
  cell: (loss) => (
    <button
      class="small danger"
      aria-label={`Salvage entries ${loss.entries} of ${partitionName(loss)}`}
      onClick={() => openSalvage(loss)}
    >
      Salvage
    </button>
  ),
};

function scrubberState({ rate, requested, completed }: Scrubber): string {
  if (requested > completed) return "Scrubbing";
  return rate > 0 ? "Continuous" : "On request";
}

/** The scrubber's progress, and the damage that the node knows of. */
export function Integrity({ damage }: { damage: Damage }) {
  const { replicas, scrubber } = damage;
  const losses = replicas.flatMap(({ topic, partition, lost }) =>
    lost.map((loss) => ({ ...loss, topic, partition })),
  );
  return (
    <>
      <Stats
        items={[
          ["Scrubber", scrubberState(scrubber), scrubber.rate > 0 && byteRate(scrubber.rate)],
          ["Passes", count(scrubber.passes), "Since the node started"],
          ["Verified", bytes(scrubber.bytes), "Since the node started"],
          ["Damaged entries", count(replicas.reduce((sum, { entries }) => sum + entries, 0))],
          ["Repaired entries", count(damage.repaired_entries), "Since the node started"],
        ]}
      />
      <Card title={`Damaged replicas of ${damage.node_id}`}>
        <Table
          label="damaged replicas"
          rows={replicas}
          id={partitionName}
          empty={<Empty title="No known damage">Each node lists only its own replicas.</Empty>}
          columns={REPLICA_COLUMNS}
        />
      </Card>
      {losses.length > 0 && (
        <Card title="Lost entries">
          <Table
            label="lost entries"
            rows={losses}
            id={(loss) => `${partitionName(loss)}/${loss.entries}`}
            empty={null}
            columns={hasAccess("admin") ? [...LOSS_COLUMNS, LOSS_ACTIONS] : LOSS_COLUMNS}
          />
        </Card>
      )}
    </>
  );
}
