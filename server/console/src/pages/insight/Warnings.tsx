import type { Warning, WarningList } from "../../api/warnings";
import { Badge } from "../../components/Badge";
import { Card } from "../../components/Card";
import { Page } from "../../components/Page";
import { Empty, Loaded, PartialNotice } from "../../components/States";
import { Table } from "../../components/Table";
import { WarningText } from "../../components/Warning";
import { dateTime, words } from "../../lib/format";
import { usePoll } from "../../lib/poll";
import { href } from "../../lib/route";

function Subject({ warning: { topic, subscription, node } }: { warning: Warning }) {
  return (
    <span class="links">
      {subscription && <a href={href("subscriptions", subscription)}>{subscription}</a>}
      {topic && <a href={href("topics", topic)}>{topic}</a>}
      {node && <a href={href("topology", node)}>{node}</a>}
    </span>
  );
}

export function Warnings() {
  const polled = usePoll<WarningList>("warnings", 5000);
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
                { title: "Problem", cell: (warning) => <WarningText of={warning} /> },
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
