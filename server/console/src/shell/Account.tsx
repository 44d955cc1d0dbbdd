import { path, send } from "../api/client";
import { setToken } from "../api/credential";
import type { Identity } from "../api/security";
import { closeDialog, openDialog } from "../components/Dialog";
import { Facts } from "../components/Facts";
import { Field } from "../components/Field";
import { Form } from "../components/Form";
import { Grants } from "../components/Grants";
import { dateTime } from "../lib/format";
import { signOut } from "../lib/session";

export function openAccount(who: Identity): void {
  openDialog(
    "Account",
    <div class="stack">
      <Facts
        items={[
          ["Principal", <code>{who.principal}</code>],
          ["Roles", who.roles.join(", ") || "None"],
          ["Groups", who.groups.join(", ") || null],
          ["Cluster access", who.cluster],
          ["Grants", who.grants.length > 0 ? <Grants grants={who.grants} /> : null],
          ["Expires", who.expires_at && dateTime(who.expires_at)],
        ]}
      />
      <div class="row end">
        {who.kind === "user" && (
          <button onClick={() => openChangePassword(who.principal.slice("user:".length))}>
            Change password
          </button>
        )}
        <button onClick={closeDialog}>Close</button>
        <button class="primary" onClick={() => void signOut()}>
          Sign out
        </button>
      </div>
    </div>,
  );
}

function openChangePassword(name: string): void {
  openDialog(
    "Change password",
    <Form
      submit="Change password"
      action={async (read) => {
        const body = { current_password: read("current"), password: read("password") };
        await send("PATCH", path`auth/users/${name}`, body);
        setToken("");
        return "The password was changed.";
      }}
    >
      <p>This ends all your sessions, including this one.</p>
      <Field name="current" label="Current password" secret="current-password" isRequired />
      <Field name="password" label="New password" secret="new-password" isRequired />
    </Form>,
  );
}
