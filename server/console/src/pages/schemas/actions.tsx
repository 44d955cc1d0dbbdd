import { path, send } from "../../api/client";
import type { RegistryConfig, SchemaVersion } from "../../api/registry";
import { openDialog } from "../../components/Dialog";
import { Field } from "../../components/Field";
import { Form, type Read } from "../../components/Form";
import { useActions } from "../../lib/actions";
import { words } from "../../lib/format";
import { usePoll } from "../../lib/poll";
import { href, navigate } from "../../lib/route";
import { hasAccess } from "../../lib/session";
import { indentJson } from "../../messages/payload";

export const FORMATS: Record<string, string> = {
  AVRO: "Avro",
  JSON: "JSON Schema",
  PROTOBUF: "Protobuf",
};

const LEVELS = [
  ...["BACKWARD", "FORWARD", "FULL"].flatMap((level) => [level, `${level}_TRANSITIVE`]),
  "NONE",
];

function levelName(level: string): string {
  return words(level.toLowerCase());
}

/** Registers a first schema, or the successor of `base`, whose references it keeps. */
export function openRegister(subject = "", base?: SchemaVersion): void {
  const action = async (read: Read) => {
    const name = subject || read("subject").trim();
    const { id } = await send<{ id: number }>("POST", path`registry/subjects/${name}/versions`, {
      schemaType: read("format"),
      schema: read("schema"),
      references: base?.references,
    });
    navigate(href("schemas", name));
    return `Registered schema ${id} under ${name}.`;
  };
  openDialog(
    subject ? `Add a version to ${subject}` : "Register a schema",
    <Form submit="Register" action={action}>
      <div class="fields">
        {!subject && <Field name="subject" label="Subject" placeholder="orders-value" isRequired />}
        <Field
          name="format"
          label="Format"
          initial={base?.schemaType ?? "AVRO"}
          options={Object.entries(FORMATS)}
        />
      </div>
      <Field
        name="schema"
        label="Schema"
        rows={14}
        initial={base && (indentJson(base.schema) ?? base.schema)}
        isRequired
      />
    </Form>,
  );
}

export function openDeleteSubject(subject: string): void {
  const action = async () => {
    await send("DELETE", path`registry/subjects/${subject}`);
    navigate(href("schemas"));
    return `Deleted subject ${subject}.`;
  };
  openDialog(
    `Delete ${subject}`,
    <Form
      submit="Delete"
      action={action}
      confirm={subject}
      consequences={path`registry/subjects/${subject}/consequences`}
      isDangerous
    >
      <p>Marks all its versions as deleted. Stored messages can still be decoded.</p>
    </Form>,
  );
}

/** Shows and changes the compatibility level of a subject, or the default level. */
export function CompatibilityButton({ subject }: { subject?: string }) {
  const may = useActions();
  const url = subject ? path`registry/config/${subject}` : "registry/config";
  const { data } = usePoll<RegistryConfig>(subject ? `${url}?defaultToGlobal=true` : url, 10_000);
  if (!data) return null;
  const title = subject ? "Compatibility" : "Default compatibility";
  const action = async (read: Read) => {
    await send("PUT", url, { compatibility: read("level") });
    return `Saved the ${title.toLowerCase()}.`;
  };
  const form = (
    <Form submit="Save" action={action}>
      <Field
        name="level"
        label="Level"
        initial={data.compatibilityLevel}
        options={LEVELS.map((level) => [level, levelName(level)])}
        hint="Backward: a new schema reads data of the last version. Forward: the reverse. Full: both. Transitive: of all versions."
      />
    </Form>
  );
  const label = `${title}: ${levelName(data.compatibilityLevel)}`;
  if (!(subject ? may.manage : hasAccess("admin"))) return <span class="muted">{label}</span>;
  return <button onClick={() => openDialog(title, form)}>{label}</button>;
}
