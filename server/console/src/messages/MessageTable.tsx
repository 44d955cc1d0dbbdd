import { useState } from "preact/hooks";
import type { Message } from "../api/broker";
import { Badge } from "../components/Badge";
import { dateTime, UNKNOWN, words } from "../lib/format";
import { MessageDetails } from "./MessageDetails";

const PREVIEW_CHARS_MAX = 200;

function Row({ topic, message }: { topic: string; message: Message }) {
  const [isOpen, setOpen] = useState(false);
  const { partition, offset, payload, decoded, headers } = message;
  const reason = headers["Sprawl-Dead-Reason"];
  return (
    <>
      <tr>
        <td>
          <button
            class="expand"
            aria-expanded={isOpen}
            aria-label={`Offset ${offset} of partition ${partition}`}
            onClick={() => setOpen(!isOpen)}
          >
            {offset}
          </button>
        </td>
        <td>{partition}</td>
        <td>
          <time dateTime={message.timestamp} title={message.timestamp}>
            {dateTime(message.timestamp)}
          </time>
        </td>
        <td>
          {message.key_base64 === undefined ? (
            <code class="clip">{message.key ?? UNKNOWN}</code>
          ) : (
            <span class="links">
              <Badge>Binary</Badge>
              <code class="clip">{message.key_base64}</code>
            </span>
          )}
        </td>
        <td class="preview" onClick={() => setOpen(!isOpen)}>
          {reason && <Badge tone="bad">{words(reason)}</Badge>}
          {decoded && <Badge tone="info">Schema {message.schema_id}</Badge>}
          {!decoded && payload === undefined && <Badge>Binary</Badge>}
          {payload === null && <Badge>Null</Badge>}
          {payload === "" && <Badge>Empty</Badge>}
          <code>{(decoded ?? payload ?? message.payload_base64)?.slice(0, PREVIEW_CHARS_MAX)}</code>
        </td>
      </tr>
      {isOpen && (
        <tr class="opened">
          <td colSpan={5}>
            <MessageDetails topic={topic} message={message} />
          </td>
        </tr>
      )}
    </>
  );
}

export function MessageTable({ topic, messages }: { topic: string; messages: Message[] }) {
  return (
    <div class="scroll">
      <table aria-label="Messages" class="messages">
        <thead>
          <tr>
            {["Offset", "Partition", "Time", "Key", "Payload"].map((title) => (
              <th key={title} scope="col">
                {title}
              </th>
            ))}
          </tr>
        </thead>
        <tbody>
          {messages.map((message) => (
            <Row key={`${message.partition}/${message.offset}`} topic={topic} message={message} />
          ))}
        </tbody>
      </table>
    </div>
  );
}
