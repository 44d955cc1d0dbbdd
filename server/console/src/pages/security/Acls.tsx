import type { Acl } from "../../api/security";
import { Badge } from "../../components/Badge";
import { Card } from "../../components/Card";
import { Empty, Loaded } from "../../components/States";
import { type Column, Table } from "../../components/Table";
import { usePoll } from "../../lib/poll";
import { textColumn } from "./parts";

const COLUMNS: Column<Acl>[] = [
  textColumn("Principal", (acl) => acl.principal),
  {
    title: "Permission",
    value: (acl) => acl.permission,
    cell: ({ permission }) => (
      <Badge tone={permission === "Deny" ? "bad" : "good"}>{permission}</Badge>
    ),
  },
  textColumn("Operation", (acl) => acl.operation),
  textColumn("Resource", (acl) => acl.resource_type),
  textColumn("Pattern", (acl) => acl.pattern_type),
  textColumn("Name", (acl) => acl.name),
  textColumn("Host", (acl) => acl.host),
];

export function Acls() {
  return (
    <Card>
      <Loaded from={usePoll<{ acls: Acl[] }>("auth/acls", 5000)} what="ACLs">
        {({ acls }) => (
          <Table<Acl>
            label="ACLs"
            rows={acls}
            columns={COLUMNS}
            id={(acl) => JSON.stringify(acl)}
            filter={(acl) => Object.values(acl).join(" ")}
            sortBy="Principal"
            empty={<Empty title="No ACLs yet">Kafka's admin tools create and delete them.</Empty>}
          />
        )}
      </Loaded>
    </Card>
  );
}
