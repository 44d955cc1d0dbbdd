import { send } from "../../api/client";
import type { Thresholds as ThresholdValues } from "../../api/insight";
import { Badge } from "../../components/Badge";
import { Card } from "../../components/Card";
import { openDialog } from "../../components/Dialog";
import { Field } from "../../components/Field";
import { Form, type Read } from "../../components/Form";
import { Page } from "../../components/Page";
import { Loaded } from "../../components/States";
import { Table, withActionsIf } from "../../components/Table";
import { scalar } from "../../lib/fields";
import { UNKNOWN, words } from "../../lib/format";
import { usePoll } from "../../lib/poll";
import { hasAccess } from "../../lib/session";

const LABELS: Record<string, string> = {
  cpu_scale_up_threshold: "Scale up above this CPU use (%)",
  cpu_scale_down_threshold: "Scale down below this CPU use (%)",
  mem_scale_up_threshold: "Scale up above this memory use (%)",
  mem_scale_down_threshold: "Scale down below this memory use (%)",
  msg_rate_scale_up_threshold: "Scale up above this message rate per node",
  msg_rate_scale_down_threshold: "Scale down below this message rate per node",
  min_confidence_threshold: "Minimum confidence for advice",
  hysteresis_percent: "Hysteresis (%)",
  enable_dynamic_adjustment: "Adapt thresholds to the load",
  adjustment_factor: "Adjustment factor",
  learning_rate: "Learning rate",
  bad_threshold_detection: "Detect unsuitable thresholds",
  bad_threshold_adjustment_factor: "Correction of unsuitable thresholds",
};

function show(value: unknown): string {
  if (typeof value === "boolean") return value ? "On" : "Off";
  return typeof value === "number" ? String(Number(value.toFixed(3))) : UNKNOWN;
}

function openEdit(name: string, value: unknown): void {
  const action = async (read: Read) => {
    const isPercentage = LABELS[name]?.endsWith("(%)");
    const text = isPercentage ? read("value").replace(/(\d) *% *$/, "$1") : read("value");
    await send("PUT", "ai/thresholds", { [name]: scalar(text) });
    return `Saved ${name}.`;
  };
  const options: [string, string][] = [
    ["true", "On"],
    ["false", "Off"],
    ["", "Reset"],
  ];
  openDialog(
    "Change a threshold",
    <Form submit="Save" action={action}>
      <Field
        name="value"
        label={LABELS[name] ?? words(name)}
        initial={String(value)}
        options={typeof value === "boolean" ? options : undefined}
        hint={`${typeof value === "boolean" ? "Reset" : "An empty field"} restores the node's configured value.`}
      />
    </Form>,
  );
}

function openReload(): void {
  const action = async () => {
    const { not_reloaded: failed = [] } = await send<ThresholdValues>(
      "POST",
      "ai/thresholds/reload",
    );
    if (failed.length > 0)
      throw new Error(`These nodes kept their old values: ${failed.join(", ")}.`);
    return "Reloaded the thresholds.";
  };
  openDialog(
    "Reload the thresholds",
    <Form submit="Reload" action={action}>
      <p>Every node reads the thresholds from its configuration file again.</p>
    </Form>,
  );
}

export function Thresholds() {
  return (
    <Page
      title="Thresholds"
      about="The limits behind advice. The effective value includes automatic adaptation."
      actions={hasAccess("admin") && <button onClick={openReload}>Reload from file</button>}
    >
      <Card>
        <Loaded from={usePoll<ThresholdValues>("ai/thresholds", 10_000)} what="thresholds">
          {(values) => (
            <Table<string>
              label="thresholds"
              id={(name) => name}
              empty={null}
              rows={[...new Set([...Object.keys(LABELS), ...Object.keys(values.sources)])].filter(
                (name) => name in values,
              )}
              columns={withActionsIf(hasAccess("admin"), [
                {
                  title: "Threshold",
                  cell: (name) => (
                    <>
                      {LABELS[name] ?? words(name)}
                      <code class="below muted">{name}</code>
                    </>
                  ),
                },
                { title: "Configured", isNumeric: true, cell: (name) => show(values[name]) },
                {
                  title: "Effective",
                  isNumeric: true,
                  cell: (name) => show(values.effective?.[name]),
                },
                {
                  title: "Source",
                  cell: (name) => (
                    <Badge tone={values.sources[name] === "default" ? "plain" : "info"}>
                      {values.sources[name]}
                    </Badge>
                  ),
                },
                {
                  title: "Actions",
                  isNumeric: true,
                  cell: (name) => (
                    <button
                      class="small"
                      aria-label={`Edit ${name}`}
                      onClick={() => openEdit(name, values[name])}
                    >
                      Edit
                    </button>
                  ),
                },
              ])}
            />
          )}
        </Loaded>
      </Card>
    </Page>
  );
}
