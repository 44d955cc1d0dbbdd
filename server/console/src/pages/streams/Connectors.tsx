import { useState } from "preact/hooks";
import { send } from "../../api/client";
import type { Connector } from "../../api/streams";
import { openDialog } from "../../components/Dialog";
import { Field } from "../../components/Field";
import { Form, type Read } from "../../components/Form";
import { Links } from "../../components/Links";
import { Page } from "../../components/Page";
import { type Column, numberColumn } from "../../components/Table";
import { bytes, count } from "../../lib/format";
import { href, navigate } from "../../lib/route";
import { hasAccess } from "../../lib/session";
import { RecordList, textColumn } from "../security/parts";
import { statusColumns } from "./status";

const POSTGRES = { url: "postgres://user@host:5432/database", password_secret: "" };

/** Each type's label, and the settings that its form starts with. */
const TYPES: Record<string, { label: string; config: object }> = {
  webhook_sink: { label: "Webhook sink", config: { url: "", signing_secret: "" } },
  postgres_sink: {
    label: "PostgreSQL sink",
    config: { ...POSTGRES, table: "", mode: "upsert", key_columns: ["id"] },
  },
  postgres_source: { label: "PostgreSQL source", config: { ...POSTGRES, tables: [""] } },
  s3_sink: {
    label: "S3 sink",
    config: {
      endpoint: "",
      bucket: "",
      access_key_secret: "",
      secret_key_secret: "",
      format: "ndjson",
    },
  },
};

export function typeName({ type }: Connector): string {
  return TYPES[type]?.label ?? type;
}

export function isSource({ type }: Pick<Connector, "type">): boolean {
  return type.endsWith("_source");
}

/** Formats the lag, which counts messages for a sink and bytes of WAL for a source. */
export function lagOf(connector: Connector): string {
  return (isSource(connector) ? bytes : count)(connector.lag);
}

const COLUMNS: Column<Connector>[] = [
  ...statusColumns<Connector>("connectors"),
  textColumn("Type", typeName),
  { title: "Topics", cell: ({ topics }) => <Links section="topics" names={topics} /> },
  { title: "Lag", value: ({ lag }) => lag, cell: lagOf, isNumeric: true },
  numberColumn("Messages", ({ messages }) => messages),
  numberColumn("Dead letters", ({ dead_letters }) => dead_letters),
];

export const SETTINGS_HINT =
  "A field that ends in _secret names a file in the nodes' --connector-secrets-dir. The destination must be in --connector-allow.";

export function parseSettings(text: string): Connector["config"] {
  if (!text.trimStart().startsWith("{")) throw new Error("The settings must be a JSON object.");
  try {
    return JSON.parse(text) as Connector["config"];
  } catch (thrown) {
    throw new Error(`The settings are not valid JSON. ${String(thrown)}`, { cause: thrown });
  }
}

async function create(read: Read): Promise<string> {
  const [name, config] = [read("name").trim(), parseSettings(read("config"))];
  const [type, topic, start] = [read("type"), read("topic").trim(), read("start") || undefined];
  await send("POST", "connectors", { name, type, topic, start, config });
  navigate(href("connectors", name));
  return `Created connector ${name}.`;
}

function CreateForm() {
  const [type, setType] = useState("webhook_sink");
  return (
    <Form submit="Create" action={create}>
      <div class="fields">
        <Field name="name" label="Name" isRequired />
        <Field
          name="type"
          label="Type"
          initial={type}
          options={Object.entries(TYPES).map(([id, { label }]) => [id, label])}
          onChange={setType}
        />
        <Field
          name="topic"
          label="Topic"
          hint={isSource({ type }) ? "Each of the tables goes to TOPIC.TABLE." : undefined}
          isRequired
        />
        {!isSource({ type }) && (
          <Field
            name="start"
            label="Start at"
            options={[
              ["", "The oldest message"],
              ["latest", "New messages"],
            ]}
          />
        )}
      </div>
      <Field
        key={type}
        name="config"
        label="Settings"
        rows={9}
        initial={JSON.stringify(TYPES[type]?.config, null, 2)}
        hint={SETTINGS_HINT}
        isRequired
      />
    </Form>
  );
}

export function Connectors() {
  return (
    <Page
      title="Connectors"
      about="Sinks and sources that move messages between topics and other systems."
      actions={
        hasAccess("admin") && (
          <button class="primary" onClick={() => openDialog("Create a connector", <CreateForm />)}>
            Create connector
          </button>
        )
      }
    >
      <RecordList<Connector>
        url="connectors"
        what="connectors"
        id={({ name }) => name}
        filter={({ name, type, topics, status }) => [name, type, status, ...topics].join(" ")}
        columns={COLUMNS}
      />
    </Page>
  );
}
