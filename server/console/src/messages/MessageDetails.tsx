import { useMemo, useState } from "preact/hooks";
import type { Header, Message } from "../api/broker";
import { Badge } from "../components/Badge";
import { type Fact, Facts } from "../components/Facts";
import { Segments } from "../components/Segments";
import { bytes as size, dateTime } from "../lib/format";
import { href } from "../lib/route";
import { bytesOf, download, HEX_BYTES_MAX, hexDump, indentJson, SHOWN_CHARS_MAX } from "./payload";

function Base64({ text }: { text: string }) {
  return (
    <>
      <Badge>Base64</Badge> <code>{text}</code>
    </>
  );
}

function headerFact({ name, value, value_base64 }: Header): Fact {
  if (value_base64 !== undefined) return [name, <Base64 text={value_base64} />];
  return [name, value ?? <Badge>Null</Badge>];
}

export function MessageDetails({ topic, message }: { topic: string; message: Message }) {
  const { id, partition, offset, key_base64, payload, decoded } = message;
  const headers = message.header_list?.map(headerFact) ?? Object.entries(message.headers);
  const { bytes, views } = useMemo(() => {
    const bytes = bytesOf(message);
    const all = {
      Decoded: decoded && (indentJson(decoded) ?? decoded.slice(0, SHOWN_CHARS_MAX)),
      JSON: indentJson(payload ?? ""),
      Text: payload?.slice(0, SHOWN_CHARS_MAX),
      Hex: hexDump(bytes),
    };
    return { bytes, views: Object.entries(all).filter(([, text]) => text != null) };
  }, [message]);
  const [view, setView] = useState(views[0]?.[0] ?? "Hex");
  const chars = (view === "Decoded" ? decoded : payload)?.length ?? 0;
  const isCut = view === "Hex" ? bytes.length > HEX_BYTES_MAX : chars > SHOWN_CHARS_MAX;
  return (
    <div class="details">
      <div class="stack">
        <div class="row">
          {payload !== null && (
            <>
              <Segments
                label="Payload view"
                value={view}
                options={views.map(([name]) => [name, name])}
                onChange={setView}
              />
              <button onClick={() => download(`${topic}-${partition}-${offset}.bin`, bytes)}>
                Download
              </button>
            </>
          )}
          <a href={href("messages", topic, { partition, from: "offset", offset })}>
            Link to this message
          </a>
        </div>
        {payload === null ? (
          <p class="muted">
            The payload is null. On a compacted topic, this is a tombstone, which deletes its key.
          </p>
        ) : (
          <pre tabIndex={0} role="group" aria-label="Payload">
            {views.find(([name]) => name === view)?.[1]}
          </pre>
        )}
        {isCut && (
          <small class="muted">
            Only the beginning is shown. Download the payload to see all of it.
          </small>
        )}
      </div>
      <div>
        <Facts
          items={[
            ["Id", id && <code>{id}</code>],
            ["Key", key_base64 === undefined ? message.key : <Base64 text={key_base64} />],
            ["Size", payload === null ? null : size(bytes.length)],
            ["Content type", message.content_type],
            ["Schema id", message.schema_id],
            ["Cannot decode", message.decode_error],
            ["Priority", message.priority],
            ["Producer", message.producer],
            ["Sequence", message.sequence],
            ["Created", message.create_time && dateTime(message.create_time)],
            ["Created (ms since 1970)", message.create_time_ms?.toString()],
            ["Delivery from", message.deliver_at && dateTime(message.deliver_at)],
            ["Expires", message.expires_at && dateTime(message.expires_at)],
          ]}
        />
        {headers.length > 0 && (
          <>
            <strong class="subhead">Headers</strong>
            <Facts items={headers} />
          </>
        )}
      </div>
    </div>
  );
}
