import type { PartitionOffset } from "../../api/groups";
import { Card } from "../../components/Card";
import { Empty, Loaded } from "../../components/States";
import { numberColumn, Table } from "../../components/Table";
import { age } from "../../lib/format";
import { totals, useOffsets } from "../../lib/offsets";
import { href } from "../../lib/route";
import { TruncatedNotice } from "../subscriptions/Offsets";

type Row = ReturnType<typeof totals> & { id: string };

function byGroup(offsets: PartitionOffset[]): Row[] {
  const groups = new Map<string, PartitionOffset[]>();
  for (const offset of offsets) {
    const own = groups.get(offset.group_id) ?? [];
    own.push(offset);
    groups.set(offset.group_id, own);
  }
  return [...groups].map(([id, own]) => ({ id, ...totals(own) }));
}

/** The consumer groups of a topic, with their lag in it. */
export function TopicGroups({ topic }: { topic: string }) {
  const polled = useOffsets({ topic });
  return (
    <Card>
      <Loaded from={polled} what="consumer groups">
        {(loaded) => (
          <>
            <TruncatedNotice of={loaded} />
            <Table<Row>
              label="groups"
              rows={byGroup(loaded.offsets)}
              id={({ id }) => id}
              sortBy="Group"
              empty={<Empty title="No consumer group reads this topic" />}
              columns={[
                {
                  title: "Group",
                  value: ({ id }) => id,
                  cell: ({ id }) => <a href={href("consumer-groups", id)}>{id}</a>,
                },
                numberColumn("Lag in this topic", (row) => row.lag),
                numberColumn("Lag time", (row) => row.lagSeconds, age),
                numberColumn("In flight", (row) => row.inFlight),
              ]}
            />
          </>
        )}
      </Loaded>
    </Card>
  );
}
