import { Badge } from "../../components/Badge";
import { Card } from "../../components/Card";
import { Page } from "../../components/Page";
import { Empty, Loaded, PartialNotice } from "../../components/States";
import { Table } from "../../components/Table";
import { dateTime, words } from "../../lib/format";
import { usePoll } from "../../lib/poll";
import { href } from "../../lib/route";

interface Warning {
  kind: string;
  topic: string | null;
  subscription: string | null;
  reader: string | null;
  node: string | null;
  since: string;
  seconds_left: number | null;
  summary: string;
  cause: string;
  remedy: string;
}

function Subject({ warning: { topic, subscription, node } }: { warning: Warning }) {
  return (
    <span class="links">
      {subscription && <a href={href("subscriptions", subscription)}>{subscription}</a>}
      {topic && <a href={href("topics", topic)}>{topic}</a>}
      {node && <a href={href("topology", node)}>{node}</a>}
    </span>
  );
}

function Explanation({ warning: { summary, cause, remedy } }: { warning: Warning }) {
  return (
    <>
      <p class="wrap">
        <strong>{summary.charAt(0).toUpperCase() + summary.slice(1)}</strong>
      </p>
      <p class="wrap">Cause: {cause}.</p>
      <p class="wrap">Remedy: {remedy}.</p>
    </>
  );
}

export function Warnings() {
  const polled = usePoll<{ warnings: Warning[]; partial: boolean }>("warnings", 5000);
  return (
    <Page title="Warnings" about="What will cause harm unless you act, the most urgent first.">
      <PartialNotice of={polled.data} />
      <Card>
        <Loaded from={polled} what="warnings">
          {({ warnings }) => (
            <Table<Warning>
              label="warnings"
              rows={warnings}
              id={(row) => [row.kind, row.topic, row.subscription, row.reader, row.node].join(" ")}
              filter={({ kind, summary }) => `${words(kind)} ${summary}`}
              empty={
                <Empty title="No warnings">
                  Silent topics, stalled consumers, filling disks and similar problems appear here.
                </Empty>
              }
              columns={[
                {
                  title: "Kind",
                  value: ({ kind }) => kind,
                  cell: ({ kind, seconds_left }) => (
                    <Badge tone={seconds_left === null ? "warn" : "bad"}>{words(kind)}</Badge>
                  ),
                },
                { title: "Problem", cell: (warning) => <Explanation warning={warning} /> },
                { title: "Where", cell: (warning) => <Subject warning={warning} /> },
                {
                  title: "Since",
                  value: ({ since }) => since,
                  cell: ({ since }) => dateTime(since),
                },
              ]}
            />
          )}
        </Loaded>
      </Card>
    </Page>
  );
}
