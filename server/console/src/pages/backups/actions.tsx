// The dialogs that start operations. The node answers at once, and works in the background.

import { type BackupAddress, backupUrl, type Operation } from "../../api/backups";
import { send } from "../../api/client";
import { openDialog } from "../../components/Dialog";
import { Field } from "../../components/Field";
import { Form, type Read } from "../../components/Form";
import { Notice } from "../../components/States";
import { givenLimit } from "../../lib/fields";
import { href, navigate, route, setParams } from "../../lib/route";
import { LocationField } from "./parts";

export function openBackUp(shownLocation: string): void {
  const action = async (read: Read) => {
    const location = read("location").trim();
    const { backup } = await send<Operation>("POST", "backups", {
      name: read("name").trim() || null,
      location: location || null,
      full: read("full") === "true",
    });
    // The list follows the backup to its location, unless the user has left the page.
    if (route.get().section === "backups" && !route.get().name) setParams({ location });
    return `Started backup ${backup}.`;
  };
  openDialog(
    "Back up the cluster",
    <Form submit="Start" action={action}>
      <p>The backup holds all that was acknowledged before it starts, and never changes.</p>
      <Field
        name="name"
        label="Name"
        placeholder="The date and time"
        hint="Lower-case letters, digits and dashes."
      />
      <LocationField initial={shownLocation} />
      <label class="check">
        <input type="checkbox" name="full" value="true" />
        Full: copy everything, and share no object with earlier backups
      </label>
    </Form>,
  );
}

export function openVerify(address: BackupAddress): void {
  const action = async () => {
    await send("POST", backupUrl(address, "verify"));
    return `Started to verify ${address.name}.`;
  };
  openDialog(
    `Verify ${address.name}`,
    <Form submit="Start" action={action}>
      <p>Reads and checks every object of the backup. No other operation can start meanwhile.</p>
    </Form>,
  );
}

export function openDelete(address: BackupAddress, isOwn: boolean): void {
  const { name, location } = address;
  const action = async () => {
    await send("DELETE", backupUrl(address));
    if (route.get().name === name) navigate(href("backups", "", { location }));
    return `Started to delete ${name}.`;
  };
  openDialog(
    `Delete ${name}`,
    <Form submit="Delete" action={action} confirm={name} isDangerous>
      <p>Deletes the backup, and the objects that no other one uses. This cannot be undone.</p>
      {!isOwn && <Notice tone="warn">This is a backup of another cluster.</Notice>}
    </Form>,
  );
}

export function openRestoreTopic(address: BackupAddress, topic: string): void {
  const action = async (read: Read) => {
    const target = read("as").trim();
    const body = { topics: [{ topic, as: target }], retention: givenLimit(read("retention")) };
    await send("POST", backupUrl(address, "restore"), body);
    return `Started to restore ${topic} as ${target}.`;
  };
  openDialog(
    `Restore ${topic}`,
    <Form submit="Restore" action={action} confirm={topic}>
      <p>Creates a topic with the messages in {address.name}. Nothing is overwritten.</p>
      <Field
        name="as"
        label="Restore as"
        initial={topic}
        hint="A name that no topic has. Subscriptions are restored only under the original name."
        isRequired
      />
      <RetentionField />
    </Form>,
  );
}

export function openRestoreCluster(address: BackupAddress): void {
  const action = async (read: Read) => {
    const body = { retention: givenLimit(read("retention")), access: read("access") === "true" };
    await send("POST", backupUrl(address, "restore"), body);
    return `Started to restore the cluster from ${address.name}.`;
  };
  openDialog(
    `Restore the cluster from ${address.name}`,
    <Form submit="Restore" action={action} confirm={address.name} isDangerous>
      <p>
        Restores everything in the backup into this cluster, which must be empty. Connectors and
        mirrors come back paused.
      </p>
      <RetentionField />
      <label class="check">
        <input type="checkbox" name="access" value="true" defaultChecked />
        Restore users, roles, API tokens, ACLs and quotas
      </label>
    </Form>,
  );
}

function RetentionField() {
  return (
    <Field
      name="retention"
      label="Retention"
      placeholder="As in the backup"
      unit="seconds"
      hint="For no limit, type forever. Retention counts from the restore."
    />
  );
}
