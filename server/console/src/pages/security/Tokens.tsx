import { path, send } from "../../api/client";
import type { Token } from "../../api/security";
import { Badge } from "../../components/Badge";
import { closeDialog, openDialog } from "../../components/Dialog";
import { Field } from "../../components/Field";
import { Form, type Read } from "../../components/Form";
import { givenLimit, limitOrNone, list, scalar } from "../../lib/fields";
import { dateTime } from "../../lib/format";
import { editedRoles, RecordList, RolesField, RowActions, textColumn } from "./parts";

export function openCreateToken(): void {
  const create = async (read: Read) => {
    const { name, token } = await send<Token & { token: string }>("POST", "auth/tokens", {
      name: read("name").trim(),
      roles: list(read("roles")),
      description: read("description"),
      expires_in: limitOrNone(read("expires_in")) ?? undefined,
    });
    return { report: `Created token ${name}.`, next: () => showSecret(name, token) };
  };
  openDialog(
    "Create token",
    <Form submit="Create token" action={create}>
      <Field name="name" label="Name" isRequired />
      <RolesField />
      <Field name="expires_in" label="Expires in" initial="90d" unit="seconds" hint="Or never." />
      <Field name="description" label="Description" />
    </Form>,
  );
}

function showSecret(name: string, token: string): void {
  openDialog(
    `Token ${name}`,
    <div class="stack">
      <p>Copy the token now. The cluster stores only its hash, and cannot show it again.</p>
      <input
        aria-label="The new token"
        readOnly
        value={token}
        onFocus={(event) => event.currentTarget.select()}
      />
      <div class="row end">
        <button onClick={closeDialog}>Done</button>
      </div>
    </div>,
  );
}

function openEditToken({ id, name, roles, version }: Token): void {
  const save = async (read: Read) => {
    await send("PATCH", path`auth/tokens/${id}`, {
      ...editedRoles({ roles, version }, read),
      version,
      expires_in: givenLimit(read("expires_in")),
    });
    return `Saved token ${name}.`;
  };
  openDialog(
    `Edit ${name}`,
    <Form submit="Save" action={save}>
      <RolesField initial={roles} />
      <Field name="expires_in" label="Expires in" unit="seconds" hint="Or never. Empty keeps it." />
    </Form>,
  );
}

function openRotateToken({ id, name, rotations }: Token): void {
  const rotate = async (read: Read) => {
    const { token } = await send<{ token: string }>("POST", path`auth/tokens/${id}/rotate`, {
      overlap: scalar(read("overlap")),
      expires_in: givenLimit(read("expires_in")),
      if_rotations: rotations,
    });
    return { report: `Rotated token ${name}.`, next: () => showSecret(name, token) };
  };
  const hint = "The old secret works for this long. 0 revokes all old secrets now";
  openDialog(
    `Rotate ${name}`,
    <Form submit="Rotate" action={rotate}>
      <Field name="overlap" label="Overlap" initial="24h" unit="seconds" hint={hint} isRequired />
      <Field name="expires_in" label="Expires in" unit="seconds" hint="Or never. Empty keeps it." />
    </Form>,
  );
}

function openEndOverlap({ id, name }: Token): void {
  const end = async () => {
    await send("DELETE", path`auth/tokens/${id}/previous-secrets`);
    return `Revoked the previous secrets of ${name}.`;
  };
  openDialog(
    `End overlap of ${name}`,
    <Form submit="End overlap" action={end} confirm={name} isDangerous>
      <p>Clients without the newest secret lose access, and their open streams end.</p>
    </Form>,
  );
}

function Rotation({ token }: { token: Token }) {
  const ends = token.previous_secrets.map(({ expires_at }) => dateTime(expires_at));
  return (
    <div class="row">
      <button aria-label={`Rotate ${token.name}`} onClick={() => openRotateToken(token)}>
        Rotate
      </button>
      {ends.length > 0 && (
        <>
          <button aria-label={`End overlap of ${token.name}`} onClick={() => openEndOverlap(token)}>
            End overlap
          </button>
          <span>Overlap until {ends.join("; ")}</span>
        </>
      )}
    </div>
  );
}

export function Tokens() {
  return (
    <RecordList<Token>
      url="auth/tokens"
      what="tokens"
      id={({ id }) => id}
      filter={({ principal, roles, description }) => `${principal} ${roles.join()} ${description}`}
      columns={[
        textColumn("Name", ({ name }) => name),
        textColumn("Kind", ({ kind }) => (kind === "api" ? "API token" : "Session")),
        textColumn("Roles", ({ roles }) => roles.join(", ")),
        textColumn("Description", ({ description }) => description),
        {
          title: "Expires",
          value: ({ expires_at }) => expires_at ?? "never",
          cell: ({ expired, expires_at }) => {
            if (expired) return <Badge tone="bad">Expired</Badge>;
            return expires_at ? dateTime(expires_at) : "Never";
          },
        },
        { title: "Secret", cell: (token) => token.kind === "api" && <Rotation token={token} /> },
        {
          title: "Actions",
          cell: (token) => (
            <RowActions
              name={token.name}
              url={path`auth/tokens/${token.id}`}
              verb="Revoke"
              hasReport
              onEdit={token.kind === "api" ? () => openEditToken(token) : undefined}
            >
              Clients with this token lose access, and their open streams end.
            </RowActions>
          ),
        },
      ]}
    />
  );
}
