import { send } from "../../api/client";
import type { ModelStatus } from "../../api/insight";
import { Badge } from "../../components/Badge";
import { Card } from "../../components/Card";
import { openDialog } from "../../components/Dialog";
import { Form } from "../../components/Form";
import { Empty, Loaded } from "../../components/States";
import { numberColumn, Table } from "../../components/Table";
import { count, duration, plural, resourceName, share, words } from "../../lib/format";
import { usePoll } from "../../lib/poll";
import { hasAccess } from "../../lib/session";

const MEMBERS_SHOWN_MAX = 3;

function openRetrain(): void {
  const action = async () => {
    const { series, samples } = await send<{ series: number; samples: number }>("POST", "ai/train");
    return `Refitted ${count(series)} series from ${plural(samples, "sample")}.`;
  };
  openDialog(
    "Retrain the models",
    <Form submit="Retrain" action={action}>
      <p>
        Refits all models from the stored history. They also learn continuously, so this is rarely
        needed.
      </p>
    </Form>,
  );
}

export function Models() {
  return (
    <Card
      title="Models"
      actions={
        hasAccess("admin") && (
          <button class="small" onClick={openRetrain}>
            Retrain
          </button>
        )
      }
    >
      <Loaded from={usePoll<ModelStatus>("ai/status", 10_000)} what="the models">
        {({ models }) => (
          <Table<ModelStatus["models"][number]>
            label="models"
            rows={models}
            id={(row) => `${row.resource}/${row.step_seconds}`}
            empty={<Empty title="No models yet" />}
            columns={[
              { title: "Resource", cell: (row) => resourceName(row.resource) },
              {
                title: "Status",
                cell: ({ status }) => (
                  <Badge tone={status === "ready" ? "good" : "info"}>{words(status)}</Badge>
                ),
              },
              numberColumn("Step", (row) => row.step_seconds, duration),
              numberColumn("Samples", (row) => row.samples),
              numberColumn(
                "Period",
                (row) => row.period_seconds && Math.round(row.period_seconds),
                duration,
              ),
              numberColumn("Interval coverage", (row) => row.coverage, share),
              {
                title: "Largest weights",
                cell: ({ members }) =>
                  members
                    .toSorted((a, b) => b.weight - a.weight)
                    .slice(0, MEMBERS_SHOWN_MAX)
                    .map(({ name, weight }) => `${name} ${share(weight)}`)
                    .join(", "),
              },
            ]}
          />
        )}
      </Loaded>
    </Card>
  );
}
