import type { AuditEvent } from "../../api/security";
import { Badge } from "../../components/Badge";
import { Card } from "../../components/Card";
import { Page } from "../../components/Page";
import { Segments } from "../../components/Segments";
import { ServerList } from "../../components/ServerList";
import { Empty } from "../../components/States";
import { dateTime } from "../../lib/format";
import { route, setParams } from "../../lib/route";
import { textColumn } from "./parts";

const TONES = { success: "good", failure: "warn", denied: "bad" } as const;

export function Audit() {
  const { outcome = "" } = route.use().params;
  return (
    <Page
      title="Audit log"
      about="Administrative actions, logins and denials of all nodes, newest first."
      actions={
        <Segments
          label="Outcome"
          value={outcome}
          options={[
            ["", "All"],
            ["success", "Success"],
            ["failure", "Failure"],
            ["denied", "Denied"],
          ]}
          onChange={(chosen) => setParams({ outcome: chosen, before: undefined })}
        />
      }
    >
      <Card>
        <ServerList<AuditEvent>
          url="audit"
          params={{ outcome }}
          field="events"
          cursor="before"
          label="events"
          id={({ offset }) => offset}
          empty={
            <Empty title="No events">
              Nodes record events if they have authentication, or <code>--audit true</code>.
            </Empty>
          }
          columns={[
            { title: "Time", cell: ({ time }) => dateTime(time) },
            textColumn("Principal", ({ principal }) => principal ?? ""),
            textColumn("Address", ({ address }) => address ?? ""),
            textColumn("Action", ({ action }) => action),
            textColumn("Resource", ({ resource }) => resource),
            {
              title: "Outcome",
              cell: (event) => <Badge tone={TONES[event.outcome]}>{event.outcome}</Badge>,
            },
            {
              title: "Detail",
              cell: ({ detail }) => (
                <code class="clip" title={detail ?? undefined}>
                  {detail}
                </code>
              ),
            },
          ]}
        />
      </Card>
    </Page>
  );
}
