import type { Anomalies as AnomalyList, Anomaly } from "../../api/insight";
import { Badge } from "../../components/Badge";
import { Card } from "../../components/Card";
import { Page } from "../../components/Page";
import { Empty, Loaded, PartialNotice } from "../../components/States";
import { Table } from "../../components/Table";
import { dateTime, resourceName, words } from "../../lib/format";
import { usePoll } from "../../lib/poll";
import { href } from "../../lib/route";

function Subject({ anomaly: { node, topic } }: { anomaly: Anomaly }) {
  if (topic) return <a href={href("topics", topic, { tab: "traffic" })}>{topic}</a>;
  return node ? <a href={href("topology", node)}>{node}</a> : <>Cluster</>;
}

export function Anomalies() {
  const polled = usePoll<AnomalyList>("ai/anomalies", 5000);
  return (
    <Page
      title="Anomalies"
      about="Traffic and resource use that departed from their usual pattern, newest first."
    >
      <PartialNotice of={polled.data} />
      <Card>
        <Loaded from={polled} what="anomalies">
          {({ anomalies }) => (
            <Table<Anomaly>
              label="anomalies"
              rows={anomalies}
              id={({ id }) => id}
              filter={(row) =>
                [words(row.kind), words(row.resource), row.node, row.topic, row.explanation].join(
                  " ",
                )
              }
              empty={
                <Empty title="No anomalies">
                  Spikes, drops and level shifts appear here once the detectors have learned what is
                  usual.
                </Empty>
              }
              columns={[
                { title: "Time", value: ({ time }) => time, cell: ({ time }) => dateTime(time) },
                {
                  title: "Kind",
                  value: ({ kind }) => kind,
                  cell: ({ kind }) => <Badge tone="warn">{words(kind)}</Badge>,
                },
                {
                  title: "Resource",
                  value: ({ resource }) => resource,
                  cell: ({ resource }) => resourceName(resource),
                },
                { title: "Where", cell: (anomaly) => <Subject anomaly={anomaly} /> },
                {
                  title: "Explanation",
                  cell: ({ explanation }) => <p class="wrap">{explanation}</p>,
                },
              ]}
            />
          )}
        </Loaded>
      </Card>
    </Page>
  );
}
