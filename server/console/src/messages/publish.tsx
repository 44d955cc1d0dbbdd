import { useRef, useState } from "preact/hooks";
import { path, send } from "../api/client";
import { openDialog } from "../components/Dialog";
import { Field } from "../components/Field";
import { Form, type Read } from "../components/Form";
import { scalar } from "../lib/fields";
import { reloadMessages } from "./changes";
import { SchemaFields } from "./SchemaFields";

type Header = [name: string, value: string];

function parseHeaders(text: string): Header[] {
  const lines = text.split("\n").filter((line) => line.trim() !== "");
  return lines.map((line) => {
    const colon = line.indexOf(":");
    if (colon < 1) throw new Error(`The header “${line}” must have the form name: value.`);
    return [line.slice(0, colon).trim(), line.slice(colon + 1).trim()];
  });
}

/** Returns the JSON of a message. An object would keep only one value of a repeated header. */
function withHeaders(message: object, headers: Header[]): string {
  const fields = headers.map((header) => header.map((text) => JSON.stringify(text)).join(":"));
  return `{"headers":{${fields.join()}},${JSON.stringify(message).slice(1)}`;
}

/** Returns the field of a message that holds its payload. */
async function payloadOf(read: Read): Promise<Record<string, string>> {
  const [encoding, payload, id] = [read("encoding"), read("payload"), read("schema_id")];
  if (encoding !== "schema") return { [encoding]: payload };
  if (!id) throw new Error("Choose a schema.");
  // The JSON goes as text, so that large numbers stay exact.
  return send("POST", path`registry/schemas/ids/${id}/encode`, { payload });
}

async function publish(topic: string, partition: string, message: object, headers: Header[]) {
  if (!partition) {
    const body = withHeaders({ topic, ...message }, headers);
    return send<{ partition: number; offset: number }>("POST", "publish", body);
  }
  if (!/^\d+$/.test(partition)) throw new Error("The partition must be a number.");
  const url = path`topics/${topic}/partitions/${partition}/append`;
  const body = `{"messages":[${withHeaders(message, headers)}]}`;
  const stored = await send<{ first_offset: number }>("POST", url, body);
  return { partition, offset: stored.first_offset };
}

function PublishForm({ initialTopic }: { initialTopic: string }) {
  const [topic, setTopic] = useState(initialTopic);
  const [partition, setPartition] = useState("");
  const [encoding, setEncoding] = useState("payload");
  // A repeated attempt with the same content has the same id, so it is stored at most once.
  const attempt = useRef({ content: "", id: "" });
  const action = async (read: Read) => {
    const message = {
      ...(await payloadOf(read)),
      key: read("key") || undefined,
      content_type: read("content_type").trim() || undefined,
      ttl: scalar(read("ttl")) ?? undefined,
      delay: scalar(read("delay")) ?? undefined,
      deliver_at: read("deliver_at") ? new Date(read("deliver_at")).toISOString() : undefined,
    };
    const headers = parseHeaders(read("headers"));
    const content = JSON.stringify([topic, partition, message, headers]);
    if (content !== attempt.current.content) {
      const id = `console-${crypto.getRandomValues(new BigUint64Array(1)).join()}`;
      attempt.current = { content, id };
    }
    const stored = await publish(topic, partition, { ...message, id: attempt.current.id }, headers);
    reloadMessages();
    return `Published to partition ${stored.partition} at offset ${stored.offset}.`;
  };
  return (
    <Form submit="Publish" action={action}>
      <div class="fields">
        <Field
          name="topic"
          label="Topic"
          initial={topic}
          onChange={(text) => setTopic(text.trim())}
          isRequired
        />
        <Field name="key" label="Key" placeholder="None" />
        <Field
          name="encoding"
          label="Encoding"
          initial={encoding}
          onChange={setEncoding}
          options={[
            ["payload", "Text"],
            ["payload_base64", "Base64"],
            ["schema", "JSON, encoded with a schema"],
          ]}
        />
        <Field
          name="partition"
          label="Partition"
          placeholder="Automatic"
          onChange={(text) => setPartition(text.trim())}
          hint={
            partition
              ? "Overrides the key's partition. Allows no delay or time to live."
              : undefined
          }
        />
      </div>
      {encoding === "schema" && <SchemaFields topic={topic} />}
      <Field name="payload" label="Payload" rows={5} />
      <div class="fields">
        <Field name="headers" label="Headers" rows={2} hint="One per line, as name: value." />
        <Field name="content_type" label="Content type" placeholder="None" />
        {!partition && (
          <>
            <Field
              name="ttl"
              label="Time to live"
              unit="seconds"
              placeholder="The topic's default"
            />
            <Field name="delay" label="Delay" unit="seconds" placeholder="None" />
            <Field name="deliver_at" label="Deliver at" isTime />
          </>
        )}
      </div>
    </Form>
  );
}

export function openPublish(topic: string): void {
  openDialog("Publish a message", <PublishForm initialTopic={topic} />);
}
