import { path, send } from "../../api/client";
import type { User } from "../../api/security";
import { openDialog } from "../../components/Dialog";
import { Field } from "../../components/Field";
import { Form, type Read } from "../../components/Form";
import { list } from "../../lib/fields";
import { dateTime } from "../../lib/format";
import { editedRoles, RecordList, RolesField, RowActions, textColumn } from "./parts";

/** Opens the form for a new user, or for an existing one. */
export function openUser(user?: User): void {
  const save = async (read: Read) => {
    const name = user?.name ?? read("name").trim();
    const password = read("password") || undefined;
    if (user)
      await send("PATCH", path`auth/users/${name}`, { password, ...editedRoles(user, read) });
    else await send("POST", "auth/users", { name, password, roles: list(read("roles")) });
    return `Saved user ${name}.`;
  };
  openDialog(
    user ? `Edit ${user.name}` : "Create user",
    <Form submit={user ? "Save" : "Create user"} action={save}>
      {!user && <Field name="name" label="Name" isRequired />}
      <Field
        name="password"
        label="Password"
        secret="new-password"
        isRequired={!user}
        hint={user && "Empty keeps the password. A new one ends the user's sessions"}
      />
      <RolesField initial={user?.roles} />
    </Form>,
  );
}

export function Users() {
  return (
    <RecordList<User>
      url="auth/users"
      what="users"
      id={({ name }) => name}
      filter={({ name, roles }) => `${name} ${roles.join()}`}
      columns={[
        textColumn("Name", ({ name }) => name),
        textColumn("Roles", ({ roles }) => roles.join(", ")),
        { title: "Created", cell: ({ created_at }) => dateTime(created_at) },
        {
          title: "Actions",
          cell: (user) => (
            <RowActions
              name={user.name}
              url={path`auth/users/${user.name}`}
              onEdit={() => openUser(user)}
              hasReport
            >
              The user's sessions and open streams end.
            </RowActions>
          ),
        },
      ]}
    />
  );
}
