import { path } from "../../api/client";
import type { RetainedMessage, RetainedPayload } from "../../api/mqtt";
import { closeDialog, openDialog } from "../../components/Dialog";
import { Facts } from "../../components/Facts";
import { Loaded } from "../../components/States";
import { dateTime } from "../../lib/format";
import { usePoll } from "../../lib/poll";

/** A browser takes long to lay out a larger text. */
const SHOWN_CHARS_MAX = 65_536;

export function showRetained({ name, topic }: RetainedMessage): void {
  openDialog("Retained message", <Retained name={name} topic={topic} />);
}

function Retained({ name, topic }: { name: string; topic: string }) {
  const url = path`mqtt/retained/message?name=${name}&topic=${topic}`;
  return (
    <div class="stack">
      <Loaded from={usePoll<RetainedPayload>(url, 5000)} what="the retained message">
        {(message) => <Content name={name} message={message} />}
      </Loaded>
      <div class="row end">
        <button onClick={closeDialog}>Close</button>
      </div>
    </div>
  );
}

function Content({ name, message }: { name: string; message: RetainedPayload }) {
  const text = message.payload ?? message.payload_base64 ?? "";
  return (
    <>
      <Facts
        items={[
          ["Name", name],
          ["Stored", dateTime(message.stored_at)],
          ["Content type", message.content_type],
          ["Shown as", message.payload_base64 && "Base64"],
          ...message.user_properties,
        ]}
      />
      <pre tabIndex={0} role="group" aria-label="Payload">
        {text.slice(0, SHOWN_CHARS_MAX)}
      </pre>
      {text.length > SHOWN_CHARS_MAX && (
        <small class="muted">
          Only the beginning is shown. <code>sprawlctl mqtt get-retained</code> prints all of it.
        </small>
      )}
    </>
  );
}
