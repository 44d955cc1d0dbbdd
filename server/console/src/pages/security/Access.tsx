import { Page } from "../../components/Page";
import { Segments } from "../../components/Segments";
import { Notice } from "../../components/States";
import { route, setParams } from "../../lib/route";
import { identity } from "../../lib/session";
import { Acls } from "./Acls";
import { openRole, Roles } from "./Roles";
import { openCreateToken, Tokens } from "./Tokens";
import { openUser, Users } from "./Users";

const TABS = [
  { id: "tokens", label: "Tokens", noun: "token", create: openCreateToken, List: Tokens },
  { id: "users", label: "Users", noun: "user", create: () => openUser(), List: Users },
  { id: "roles", label: "Roles", noun: "role", create: () => openRole(), List: Roles },
  { id: "acls", label: "Kafka ACLs", noun: "ACL", create: undefined, List: Acls },
] as const;

export function Access() {
  const { tab } = route.use().params;
  const { id, noun, create, List } = TABS.find((one) => one.id === tab) ?? TABS[0];
  return (
    <Page
      title="Access"
      about="Tokens and users have roles. Whatever no role or ACL allows is denied."
      actions={
        create && (
          <button class="primary" onClick={create}>
            Create {noun}
          </button>
        )
      }
    >
      {!identity.use()?.authentication && (
        <Notice tone="warn">
          <strong>Authentication is off.</strong> Anyone who can reach this node can do everything.
          These settings apply once the node has <code>--admin-token</code>.
        </Notice>
      )}
      <div class="row">
        <Segments
          label="View"
          value={id}
          options={TABS.map((one) => [one.id, one.label])}
          onChange={(chosen) => setParams({ tab: chosen })}
        />
      </div>
      <List />
    </Page>
  );
}
