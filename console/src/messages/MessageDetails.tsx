import { useMemo, useState } from "preact/hooks";
import type { Message } from "../api/broker";
import { Facts } from "../components/Facts";
import { Segments } from "../components/Segments";
import { bytes as size, dateTime } from "../lib/format";
import { href } from "../lib/route";
import { bytesOf, download, HEX_BYTES_MAX, hexDump, indentJson, SHOWN_CHARS_MAX } from "./payload";

export function MessageDetails({ topic, message }: { topic: string; message: Message }) {
  const { partition, offset, payload, headers } = message;
  const { bytes, views } = useMemo(() => {
    const bytes = bytesOf(message);
    const all = {
      JSON: indentJson(payload ?? ""),
      Text: payload?.slice(0, SHOWN_CHARS_MAX),
      Hex: hexDump(bytes),
    };
    return { bytes, views: Object.entries(all).filter(([, text]) => text != null) };
  }, [message]);
  const [view, setView] = useState(views[0]?.[0] ?? "Hex");
  const isCut =
    view === "Hex" ? bytes.length > HEX_BYTES_MAX : (payload?.length ?? 0) > SHOWN_CHARS_MAX;
  return (
    <div class="details">
      <div class="stack">
        <div class="row">
          <Segments
            label="Payload view"
            value={view}
            options={views.map(([name]) => [name, name])}
            onChange={setView}
          />
          <button onClick={() => download(`${topic}-${partition}-${offset}.bin`, bytes)}>
            Download
          </button>
          <a href={href("messages", topic, { partition, from: "offset", offset })}>
            Link to this message
          </a>
        </div>
        <pre tabIndex={0} role="group" aria-label="Payload">
          {views.find(([name]) => name === view)?.[1]}
        </pre>
        {isCut && (
          <small class="muted">
            Only the beginning is shown. Download the payload to see all of it.
          </small>
        )}
      </div>
      <div>
        <Facts
          items={[
            ["Id", message.id && <code>{message.id}</code>],
            ["Key", message.key],
            ["Key in base64", message.key_base64],
            ["Size", size(bytes.length)],
            ["Content type", message.content_type],
            ["Priority", message.priority],
            ["Producer", message.producer],
            ["Sequence", message.sequence],
            ["Delivery from", message.deliver_at && dateTime(message.deliver_at)],
            ["Expires", message.expires_at && dateTime(message.expires_at)],
          ]}
        />
        {Object.keys(headers).length > 0 && (
          <>
            <strong class="subhead">Headers</strong>
            <Facts items={Object.entries(headers)} />
          </>
        )}
      </div>
    </div>
  );
}
