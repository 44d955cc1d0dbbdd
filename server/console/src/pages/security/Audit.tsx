import { query } from "../../api/client";
import type { AuditEvent, AuditPage } from "../../api/security";
import { Badge } from "../../components/Badge";
import { Card } from "../../components/Card";
import { Page } from "../../components/Page";
import { Segments } from "../../components/Segments";
import { Empty, Loaded } from "../../components/States";
import { Table } from "../../components/Table";
import { dateTime } from "../../lib/format";
import { usePoll } from "../../lib/poll";
import { route, setParams } from "../../lib/route";
import { textColumn } from "./parts";

const EVENTS_MAX = 500;
const TONES = { success: "good", failure: "warn", denied: "bad" } as const;

export function Audit() {
  const { outcome = "", before } = route.use().params;
  const polled = usePoll<AuditPage>(`audit${query({ limit: EVENTS_MAX, outcome, before })}`, 5000);
  const next = polled.data?.next;
  return (
    <Page
      title="Audit log"
      about="Administrative actions, logins and denials of all nodes, newest first."
      actions={
        <>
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
          {before && <button onClick={() => setParams({ before: undefined })}>Newest</button>}
          {next != null && <button onClick={() => setParams({ before: next })}>Older</button>}
        </>
      }
    >
      <Card>
        <Loaded from={polled} what="the audit log">
          {({ events }) => (
            <Table<AuditEvent>
              label="events"
              rows={events}
              id={({ offset }) => offset}
              filter={(event) => Object.values(event).join(" ")}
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
          )}
        </Loaded>
      </Card>
    </Page>
  );
}
