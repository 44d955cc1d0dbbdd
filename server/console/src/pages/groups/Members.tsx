import type { Group, Member } from "../../api/groups";
import { Badge } from "../../components/Badge";
import { Card } from "../../components/Card";
import { Empty } from "../../components/States";
import { numberColumn, Table, withActionsIf } from "../../components/Table";
import { useActions } from "../../lib/actions";
import { age, count, UNKNOWN } from "../../lib/format";
import { memberName } from "../../lib/offsets";
import { openRemoveMember } from "./actions";

const PARTITIONS_LISTED_MAX = 8;

function Assignment({ member: { partitions } }: { member: Member }) {
  const hidden = partitions.length - PARTITIONS_LISTED_MAX;
  return (
    <div class="badges">
      {partitions.slice(0, PARTITIONS_LISTED_MAX).map(({ topic, partition }) => (
        <Badge key={`${topic}/${partition}`}>
          {topic}/{partition}
        </Badge>
      ))}
      {hidden > 0 && <span class="muted">and {count(hidden)} more</span>}
      {partitions.length === 0 && <span class="muted">None</span>}
    </div>
  );
}

export function Members({ group }: { group: Group }) {
  const may = useActions({ group: group.id });
  return (
    <Card title="Members">
      <Table<Member>
        label="members"
        rows={group.assignments}
        id={(member) => member.member_id}
        empty={
          group.state === "unavailable" ? (
            <Empty title="The members are unknown">The coordinator did not respond.</Empty>
          ) : (
            <Empty title="No members">The group keeps its offsets until a consumer joins.</Empty>
          )
        }
        columns={withActionsIf(may.consume || may.manage, [
          {
            title: "Member",
            value: (member) => member.member_id,
            cell: ({ member_id }) => <code title={member_id}>{memberName(member_id)}</code>,
          },
          {
            title: "Instance id",
            value: (member) => member.instance_id ?? "",
            cell: ({ instance_id }) =>
              instance_id === null ? (
                <span class="muted">None</span>
              ) : (
                <code class="clip">{instance_id}</code>
              ),
          },
          { title: "Host", value: ({ host }) => host, cell: ({ host }) => host ?? UNKNOWN },
          { title: "Partitions", cell: (member) => <Assignment member={member} /> },
          numberColumn("Idle for", (member) => member.idle, age),
          {
            title: "Actions",
            isNumeric: true,
            cell: (member) => (
              <button
                class="small danger"
                aria-label={`Remove member ${member.instance_id ?? memberName(member.member_id)}`}
                onClick={() => openRemoveMember(member)}
              >
                Remove
              </button>
            ),
          },
        ])}
      />
    </Card>
  );
}
