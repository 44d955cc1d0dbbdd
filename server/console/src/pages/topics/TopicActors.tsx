import { query } from "../../api/client";
import type { Actor } from "../../api/owners";
import { Card } from "../../components/Card";
import { Empty, Loaded } from "../../components/States";
import { type Column, Table } from "../../components/Table";
import { words } from "../../lib/format";
import { usePoll } from "../../lib/poll";
import { textColumn } from "../security/parts";

/** The jobs, connectors and mirrors that read or write a topic, whoever owns them. */
export function TopicActors({ topic }: { topic: string }) {
  const polled = usePoll<{ actors: Actor[] }>("owners" + query({ topic }), 2000);
  const columns: Column<Actor>[] = [
    textColumn("Name", ({ name }) => name),
    textColumn("Kind", ({ kind }) => words(kind)),
    textColumn("Access", ({ reads }) => (reads.includes(topic) ? "Reads" : "Writes")),
    textColumn("Owner", ({ owner }) => owner ?? "None"),
    textColumn("Stopped", (one) => (one.paused ? "Paused" : (one.suspension?.detail ?? ""))),
  ];
  return (
    <Card>
      <Loaded from={polled} what="jobs and connectors">
        {({ actors }) => (
          <Table<Actor>
            label="jobs and connectors"
            rows={actors}
            // Hidden actors all have the same name.
            id={(actor) => String(actors.indexOf(actor))}
            columns={columns}
            empty={<Empty title="No job, connector or mirror uses this topic" />}
          />
        )}
      </Loaded>
    </Card>
  );
}
