import type { FailureRisk, Health } from "../../api/broker";
import { Card } from "../../components/Card";
import { numberColumn, Table } from "../../components/Table";
import { chance, compact, plural, words } from "../../lib/format";

const FAILURES: Record<string, string> = { zone: "Any one zone", third: "A random third" };

function lossSize(risk: FailureRisk): string {
  if (risk.any_partition_lost === 0) return "None";
  const worst = `${compact(risk.worst_lost_partitions)}${risk.sampled ? " or more" : ""}`;
  return `${compact(risk.mean_lost_partitions)} on average, ${worst} at worst`;
}

/** The chances that a failure of several nodes loses data or stops the cluster. */
export function Risks({ health }: { health: Health | undefined }) {
  if (!health?.risks?.length) return null;
  const outside = health.partitions_outside_copysets ?? 0;
  return (
    <Card title="Risk if nodes lose their disks">
      <Table<FailureRisk>
        label="risks"
        rows={health.risks}
        id={(risk) => risk.failure}
        empty={null}
        columns={[
          { title: "Failure", cell: (risk) => FAILURES[risk.failure] ?? words(risk.failure) },
          numberColumn("Failed nodes", (risk) => risk.failed_nodes),
          numberColumn("A partition is lost", (risk) => risk.any_partition_lost, chance),
          numberColumn("A coordinator is lost", (risk) => risk.any_coordinator_lost, chance),
          numberColumn("The quorum is lost", (risk) => risk.quorum_lost, chance),
          numberColumn("Too few nodes remain", (risk) => risk.too_few_nodes, chance),
          { title: "Partitions in a loss", cell: lossSize },
        ]}
      />
      {outside > 0 && (
        <div class="card-foot">
          <span class="muted">Yet to move into copysets: {plural(outside, "partition")}.</span>
        </div>
      )}
    </Card>
  );
}
