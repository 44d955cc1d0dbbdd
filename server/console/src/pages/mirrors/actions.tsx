import { open, path, query, send } from "../../api/client";
import type { Mirror } from "../../api/mirrors";
import { openDialog } from "../../components/Dialog";
import { Field } from "../../components/Field";
import { Form, type Read } from "../../components/Form";
import { list, scalar } from "../../lib/fields";
import { plural } from "../../lib/format";
import { href, navigate } from "../../lib/route";

/** Longer than the 60 s that the node gives a switchover, and the time to undo it. */
const PROMOTION_TIMEOUT_MS = 300_000;

export function openPromote(name: string): void {
  const action = async (read: Read) => {
    const [url, force] = [path`mirrors/${name}/promote`, read("force") === "true"];
    const dry_run = read("dry_run") === "true";
    await open("POST", url, { force, dry_run }, AbortSignal.timeout(PROMOTION_TIMEOUT_MS));
    return dry_run ? `${name} can switch over.` : `Promoted ${name}.`;
  };
  openDialog(
    `Promote ${name}`,
    <Form submit="Promote" action={action} confirm={name} isDangerous>
      <p>
        Makes the source's topics read-only, copies the rest, and makes the topics here writable.
        Publishers must then move to this cluster.
      </p>
      <label class="check">
        <input type="checkbox" name="force" value="true" />
        Force: leave the source as it is, and go without the messages not copied yet
      </label>
      <label class="check">
        <input type="checkbox" name="dry_run" value="true" />
        Dry run: only compare both clusters
      </label>
    </Form>,
  );
}

export function openCreateMirror(): void {
  const action = async (read: Read) => {
    const name = read("name").trim();
    await send("POST", "mirrors", {
      name,
      source: list(read("source")),
      topics: list(read("topics")),
      token_secret: read("token_secret").trim() || undefined,
      ca_pem: read("ca_pem").trim() || undefined,
      rate_limit: scalar(read("rate_limit")) ?? undefined,
    });
    navigate(href("mirrors", name));
    return `Created mirror ${name}.`;
  };
  openDialog(
    "Create a mirror",
    <Form submit="Create" action={action}>
      <p>
        Copies topics from another cluster. They are read-only here until you promote the mirror.
      </p>
      <div class="fields">
        <Field name="name" label="Name" isRequired />
        <Field name="topics" label="Topics" placeholder="orders.>, invoices" isRequired />
      </div>
      <Field
        name="source"
        label="Source"
        placeholder="https://east.example.org:9070"
        hint="The URLs of some of its nodes, separated by commas."
        isRequired
      />
      <div class="fields">
        <Field
          name="token_secret"
          label="Token secret"
          placeholder="None"
          hint="A file in the nodes' --connector-secrets-dir, whose name starts with mirror-."
        />
        <Field
          name="rate_limit"
          label="Bytes per second of each node"
          placeholder="No limit"
          unit="bytes"
        />
      </div>
      <Field
        name="ca_pem"
        label="Trusted CAs"
        rows={2}
        hint="Certificates in PEM. Empty trusts the system's."
      />
    </Form>,
  );
}

export function openDeleteMirror({ name, status, lag_messages }: Mirror): void {
  const action = async (read: Read) => {
    await send("DELETE", path`mirrors/${name}` + query({ force: read("force") }));
    navigate(href("mirrors"));
    return `Deleted mirror ${name}.`;
  };
  openDialog(
    `Delete ${name}`,
    <Form submit="Delete" action={action} confirm={name} isDangerous>
      <p>Permanently deletes the mirror. Its topics stay, with the messages that they have.</p>
      {status !== "promoted" && (
        <label class="check">
          <input type="checkbox" name="force" value="true" />
          Make its topics writable without a switchover. They never get the source's later messages
          {lag_messages > 0 && `, nor the ${plural(lag_messages, "message")} not copied yet`}
        </label>
      )}
    </Form>,
  );
}
