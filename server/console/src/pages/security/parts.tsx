// What the lists of tokens, users, roles and quotas share.

import type { ComponentChildren } from "preact";
import { send } from "../../api/client";
import type { Role } from "../../api/security";
import { Card } from "../../components/Card";
import { openDialog } from "../../components/Dialog";
import { Field } from "../../components/Field";
import { Form, type Read } from "../../components/Form";
import { Empty, Loaded } from "../../components/States";
import { type Column, Table } from "../../components/Table";
import { list } from "../../lib/fields";
import { usePoll } from "../../lib/poll";

interface ListProps<T> {
  url: string;
  /** The plural noun, which is also the field of the response that holds the rows. */
  what: string;
  columns: Column<T>[];
  id: (row: T) => string;
  filter: (row: T) => string;
}

export function RecordList<T>({ url, what, ...table }: ListProps<T>) {
  return (
    <Card>
      <Loaded from={usePoll<Record<string, T[]>>(url, 5000)} what={what}>
        {(response) => (
          <Table<T>
            {...table}
            label={what}
            rows={response[what] ?? []}
            sortBy="Name"
            empty={<Empty title={`No ${what} yet`} />}
          />
        )}
      </Loaded>
    </Card>
  );
}

export function textColumn<T>(title: string, value: (row: T) => string): Column<T> {
  return { title, value, cell: (row) => <span class="clip">{value(row)}</span> };
}

interface ActionProps {
  name: string;
  url: string;
  onEdit?: () => void;
  /** The label of the button that deletes the record. */
  verb?: "Delete" | "Revoke";
  /** Whether the node reports what else the deletion stops. */
  hasReport?: boolean;
  /** The consequence of the deletion. */
  children: ComponentChildren;
}

export function RowActions({
  name,
  url,
  onEdit,
  verb = "Delete",
  hasReport,
  children,
}: ActionProps) {
  const remove = async () => {
    await send("DELETE", url);
    return `${verb}d ${name}.`;
  };
  const confirm = () =>
    openDialog(
      `${verb} ${name}`,
      <Form
        submit={verb}
        action={remove}
        confirm={name}
        consequences={hasReport ? `${url}/consequences` : undefined}
        isDangerous
      >
        <p>{children}</p>
      </Form>,
    );
  return (
    <div class="row">
      {onEdit && (
        <button aria-label={`Edit ${name}`} onClick={onEdit}>
          Edit
        </button>
      )}
      <button class="danger" aria-label={`${verb} ${name}`} onClick={confirm}>
        {verb}
      </button>
    </div>
  );
}

/** The field `roles`, with the existing roles as its hint. */
export function RolesField({ initial = [] }: { initial?: string[] }) {
  const known = usePoll<{ roles: Role[] }>("auth/roles", 60_000).data?.roles ?? [];
  const names = known.slice(0, 20).map(({ name }) => name);
  const hint = `Separated by commas. For example: ${names.join(", ")}`;
  return <Field name="roles" label="Roles" initial={initial.join(", ")} hint={hint} />;
}

/**
 * Returns the roles of a `RolesField` if the user edited them. The version makes the node refuse a
 * list that would undo another edit.
 */
export function editedRoles({ roles, version }: { roles: string[]; version: string }, read: Read) {
  const given = list(read("roles"));
  return given.join() === roles.join() ? {} : { roles: given, version };
}
