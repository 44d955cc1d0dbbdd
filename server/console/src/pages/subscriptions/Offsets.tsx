import type { SubscriptionSettings } from "../../api/broker";
import type { Member, OffsetList, PartitionOffset } from "../../api/groups";
import { Badge } from "../../components/Badge";
import { Card } from "../../components/Card";
import { Meter } from "../../components/Meter";
import { Empty, Loaded, Notice } from "../../components/States";
import { type Column, numberColumn, Table, withActionsIf } from "../../components/Table";
import { useActions } from "../../lib/actions";
import { age, count, UNKNOWN } from "../../lib/format";
import { memberName } from "../../lib/offsets";
import type { Polled } from "../../lib/poll";
import { href } from "../../lib/route";
import { openSeek } from "./seek";

const PARTITIONS_NAMED_MAX = 8;

const name = ({ topic, partition }: PartitionOffset) => `${topic}/${partition}`;

interface Props {
  subscription: SubscriptionSettings;
  from: Polled<OffsetList>;
  /** The members of a consumer group. A plain subscription has none, and no owner column. */
  members?: Member[];
}

export function TruncatedNotice({ of }: { of: OffsetList }) {
  if (!of.truncated) return null;
  return <Notice tone="info">Only the first {count(of.offsets.length)} offsets are read.</Notice>;
}

/** Names the partitions whose offsets are unknown, with one line for each reason. */
function UnreadNotice({ offsets }: { offsets: PartitionOffset[] }) {
  const reasons = [...new Set(offsets.flatMap(({ error }) => error ?? []))];
  if (reasons.length === 0) return null;
  const partitions = (reason: string) => {
    const names = offsets.filter(({ error }) => error === reason).map(name);
    const named = names.slice(0, PARTITIONS_NAMED_MAX).join(", ");
    const others = names.length - PARTITIONS_NAMED_MAX;
    return others > 0 ? `${named} and ${count(others)} more` : named;
  };
  return (
    <Notice tone="warn">
      <strong>Some offsets could not be read.</strong>
      {reasons.map((reason) => (
        <div key={reason}>
          {partitions(reason)}: {reason}
        </div>
      ))}
    </Notice>
  );
}

function PartitionLink({ row: { topic, partition, offset, error } }: { row: PartitionOffset }) {
  const position = offset === null ? {} : { from: "offset", offset };
  return (
    <>
      <a href={href("topics", topic, { partition, ...position })}>
        {topic}/{partition}
      </a>{" "}
      {error !== undefined && <Badge tone="bad">Unavailable</Badge>}
    </>
  );
}

/** The committed offset and the lag of a subscription or group in each partition. */
export function Offsets({ subscription, from, members }: Props) {
  const may = useActions({ group: subscription.id });
  const verb = members ? "Reset" : "Seek";
  const instances = new Map(members?.map((one) => [one.member_id, one.instance_id]));
  const owner = ({ member_id }: PartitionOffset) =>
    member_id === null ? "" : (instances.get(member_id) ?? memberName(member_id));
  const ownerColumn: Column<PartitionOffset> = {
    title: "Owner",
    value: owner,
    cell: (row) =>
      row.member_id === null ? (
        <span class="muted">{row.error === undefined ? "None" : UNKNOWN}</span>
      ) : (
        <code class="clip">{owner(row)}</code>
      ),
  };
  const offsets = from.data?.offsets ?? [];
  const lagMax = offsets.reduce((max, { lag }) => Math.max(max, lag ?? 0), 0);
  return (
    <Card title="Lag by partition">
      <UnreadNotice offsets={offsets} />
      <Loaded from={from} what="offsets">
        {(loaded) => (
          <>
            <TruncatedNotice of={loaded} />
            <Table<PartitionOffset>
              label="partitions"
              rows={offsets}
              id={name}
              sortBy="Partition"
              filter={(row) => `${name(row)} ${owner(row)}`}
              empty={<Empty title="No partitions">No existing topic matches.</Empty>}
              columns={withActionsIf(may.manage, [
                { title: "Partition", value: name, cell: (row) => <PartitionLink row={row} /> },
                ...(members ? [ownerColumn] : []),
                numberColumn("Committed", (row) => row.offset),
                numberColumn("End offset", (row) => row.end_offset),
                {
                  ...numberColumn<PartitionOffset>("Lag", (row) => row.lag),
                  cell: (row) => <Meter value={row.lag} max={lagMax} format={count} />,
                },
                numberColumn("Lag time", (row) => row.lag_seconds, age),
                numberColumn("In flight", (row) => row.in_flight),
                {
                  title: "Actions",
                  isNumeric: true,
                  cell: (only) => (
                    <button
                      class="small"
                      aria-label={`${verb} ${name(only)}`}
                      onClick={() => openSeek({ subscription, verb, only })}
                    >
                      {verb}
                    </button>
                  ),
                },
              ])}
            />
          </>
        )}
      </Loaded>
    </Card>
  );
}
