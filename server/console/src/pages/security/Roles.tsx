import { useState } from "preact/hooks";
import { path, send } from "../../api/client";
import type { Grant, Role } from "../../api/security";
import { Badge } from "../../components/Badge";
import { openDialog } from "../../components/Dialog";
import { Field } from "../../components/Field";
import { Form, type Read } from "../../components/Form";
import { Grants } from "../../components/Grants";
import { differing, list } from "../../lib/fields";
import { RecordList, RowActions, textColumn } from "./parts";

const ACTIONS = ["publish", "consume", "manage", "admin"];
const NO_GRANT: Grant = { actions: [], topics: [], groups: [] };

function GrantFields({ grant, number }: { grant: Grant; number: number }) {
  return (
    <fieldset class="stack">
      <legend>Grant {number}</legend>
      <div class="row">
        {ACTIONS.map((action) => (
          <label key={action} class="check">
            <input
              type="checkbox"
              name={`${action}${number}`}
              defaultChecked={grant.actions.includes(action)}
            />
            {action}
          </label>
        ))}
      </div>
      <div class="fields">
        <Field
          name={`topics${number}`}
          label="Topics"
          initial={grant.topics.join(", ")}
          placeholder="orders.>"
        />
        <Field
          name={`groups${number}`}
          label="Groups and subscriptions"
          initial={grant.groups.join(", ")}
          placeholder="billing.*"
        />
      </div>
      <Field
        name={`mqtt${number}`}
        label="MQTT topics, one per line"
        initial={grant.mqtt_topics?.join("\n") ?? ""}
        placeholder="devices/{username}/#"
        rows={2}
      />
    </fieldset>
  );
}

function lines(text: string): string[] {
  return text
    .split("\n")
    .map((line) => line.trim())
    .filter(Boolean);
}

function readGrant(read: Read, number: number): Grant {
  const mqttTopics = lines(read(`mqtt${number}`));
  return {
    actions: ACTIONS.filter((action) => read(`${action}${number}`)),
    topics: list(read(`topics${number}`)),
    groups: list(read(`groups${number}`)),
    ...(mqttTopics.length > 0 && { mqtt_topics: mqttTopics }),
  };
}

function RoleForm({ role }: { role?: Role }) {
  const [grants, setGrants] = useState(role?.grants ?? [NO_GRANT]);
  const save = async (read: Read) => {
    const name = role?.name ?? read("name").trim();
    const body = {
      name,
      description: read("description"),
      cluster: read("cluster"),
      grants: grants
        .map((_, index) => readGrant(read, index + 1))
        .filter((grant) => Object.values(grant).flat().length > 0),
      members: lines(read("members")),
    };
    if (role) {
      // The node refuses the edit if the role has been changed or deleted since the form opened.
      const edit = { ...differing(body, role), version: role.version };
      await send("PUT", path`auth/roles/${name}`, edit);
    } else {
      await send("POST", "auth/roles", body);
    }
    return `Saved role ${name}.`;
  };
  return (
    <Form submit={role ? "Save" : "Create role"} action={save}>
      <div class="fields">
        {!role && <Field name="name" label="Name" isRequired />}
        <Field
          name="cluster"
          label="Cluster access"
          initial={role?.cluster ?? "none"}
          options={[
            ["none", "None: only the grants"],
            ["monitor", "Monitor: status and metrics"],
            ["admin", "Admin: everything"],
          ]}
        />
      </div>
      <Field name="description" label="Description" initial={role?.description ?? ""} />
      {grants.map((grant, index) => (
        <GrantFields key={index} grant={grant} number={index + 1} />
      ))}
      <div class="row">
        <button type="button" onClick={() => setGrants([...grants, NO_GRANT])}>
          Add a grant
        </button>
        <small class="muted">Clear a grant to remove it.</small>
      </div>
      <Field
        name="members"
        label="Members"
        rows={2}
        initial={role?.members.join("\n")}
        hint="One per line, such as cert:device-*, oidc-group:ops or ldap-group:admins"
      />
    </Form>
  );
}

/** Opens the form for a new role, or for an existing one. */
export function openRole(role?: Role): void {
  openDialog(role ? `Edit ${role.name}` : "Create role", <RoleForm role={role} />);
}

export function Roles() {
  return (
    <RecordList<Role>
      url="auth/roles"
      what="roles"
      id={({ name }) => name}
      filter={({ name, grants, members }) => `${name} ${JSON.stringify(grants)} ${members.join()}`}
      columns={[
        textColumn("Name", ({ name }) => name),
        textColumn("Cluster access", ({ cluster }) => cluster),
        { title: "Grants", cell: ({ grants }) => <Grants grants={grants} /> },
        textColumn("Members", ({ members }) => members.join(", ")),
        textColumn("Description", ({ description }) => description ?? ""),
        {
          title: "Actions",
          cell: (role) =>
            role.built_in ? (
              <Badge>Built in</Badge>
            ) : (
              <RowActions
                name={role.name}
                url={path`auth/roles/${role.name}`}
                onEdit={() => openRole(role)}
                hasReport
              >
                Users, tokens and members lose the role's permissions.
              </RowActions>
            ),
        },
      ]}
    />
  );
}
