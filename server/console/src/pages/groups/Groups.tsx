import type { Group, GroupList } from "../../api/groups";
import { Card } from "../../components/Card";
import { Meter } from "../../components/Meter";
import { Page } from "../../components/Page";
import { Empty, Loaded } from "../../components/States";
import { numberColumn, Table } from "../../components/Table";
import { useActions } from "../../lib/actions";
import { count } from "../../lib/format";
import { usePoll } from "../../lib/poll";
import { href } from "../../lib/route";
import { openCreateGroup } from "./actions";
import { GroupState, memberCount, protocolName } from "./GroupState";

export function Groups() {
  const may = useActions();
  const list = usePoll<GroupList>("consumer-groups", 5000);
  const lagMax = list.data?.groups.reduce((max, { lag }) => Math.max(max, lag ?? 0), 0);
  return (
    <Page
      title="Consumer groups"
      about="A group assigns each partition to one member, so the messages of a key stay in order."
      actions={
        may.consume && (
          <button class="primary" onClick={openCreateGroup}>
            Create group
          </button>
        )
      }
    >
      <Card>
        <Loaded from={list} what="consumer groups">
          {({ groups }) => (
            <Table<Group>
              label="groups"
              rows={groups}
              id={({ id }) => id}
              sortBy="Lag"
              filter={({ id, state, protocol, topics }) =>
                `${id} ${state} ${protocol} ${topics.join(" ")}`
              }
              empty={
                <Empty title="No consumer groups yet">
                  Create one here, or join a new name:
                  <pre>{`curl ${new URL("subscribe", location.href).href} -d '{"group":"billing","topics":["orders"]}'`}</pre>
                </Empty>
              }
              columns={[
                {
                  title: "Group",
                  value: ({ id }) => id,
                  cell: ({ id }) => <a href={href("consumer-groups", id)}>{id}</a>,
                },
                {
                  title: "State",
                  value: ({ state }) => state,
                  cell: (group) => <GroupState group={group} />,
                },
                {
                  title: "Topics",
                  cell: ({ topics }) =>
                    topics.length === 0 ? (
                      <span class="muted">None</span>
                    ) : (
                      <code class="clip">{topics.join(", ")}</code>
                    ),
                },
                numberColumn("Members", memberCount),
                numberColumn("Generation", (group) => group.generation),
                {
                  ...numberColumn<Group>("Lag", (group) => group.lag),
                  cell: ({ lag }) => <Meter value={lag} max={lagMax} format={count} />,
                },
                { title: "Protocol", value: protocolName, cell: protocolName },
              ]}
            />
          )}
        </Loaded>
      </Card>
    </Page>
  );
}
