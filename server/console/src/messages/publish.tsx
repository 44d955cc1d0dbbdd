import { send } from "../api/client";
import { openDialog } from "../components/Dialog";
import { Field } from "../components/Field";
import { Form, type Read } from "../components/Form";
import { scalar } from "../lib/fields";
import { reloadMessages } from "./changes";

function parseHeaders(text: string): Record<string, string> {
  const lines = text.split("\n").filter((line) => line.trim() !== "");
  return Object.fromEntries(
    lines.map((line) => {
      const colon = line.indexOf(":");
      if (colon < 1) throw new Error(`The header “${line}” must have the form name: value.`);
      return [line.slice(0, colon).trim(), line.slice(colon + 1).trim()];
    }),
  );
}

export function openPublish(topic: string): void {
  // A repeated attempt with the same content has the same id, so it is stored at most once.
  let attempt = { content: "", id: "" };
  const action = async (read: Read) => {
    const message = {
      topic: read("topic").trim(),
      [read("encoding")]: read("payload"),
      key: read("key") || undefined,
      content_type: read("content_type").trim() || undefined,
      headers: parseHeaders(read("headers")),
      ttl: scalar(read("ttl")) ?? undefined,
      delay: scalar(read("delay")) ?? undefined,
    };
    const content = JSON.stringify(message);
    if (content !== attempt.content) {
      attempt = { content, id: `console-${crypto.getRandomValues(new BigUint64Array(1)).join()}` };
    }
    const { partition, offset } = await send<{ partition: number; offset: number }>(
      "POST",
      "publish",
      { ...message, id: attempt.id },
    );
    reloadMessages();
    return `Published to partition ${partition} at offset ${offset}.`;
  };
  openDialog(
    "Publish a message",
    <Form submit="Publish" action={action}>
      <div class="fields">
        <Field name="topic" label="Topic" initial={topic} isRequired />
        <Field name="key" label="Key" placeholder="None" />
      </div>
      <Field name="payload" label="Payload" rows={6} />
      <div class="fields">
        <Field
          name="encoding"
          label="Encoding"
          initial="payload"
          options={[
            ["payload", "Text"],
            ["payload_base64", "Base64"],
          ]}
        />
        <Field name="content_type" label="Content type" placeholder="None" />
        <Field name="ttl" label="Time to live" placeholder="The topic's default" />
        <Field name="delay" label="Delay" placeholder="None" />
      </div>
      <Field name="headers" label="Headers" rows={2} hint="One per line, as name: value." />
    </Form>,
  );
}
