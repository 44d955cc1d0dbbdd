import { useState } from "preact/hooks";
import type { Message } from "../api/broker";
import { Badge } from "../components/Badge";
import { Notice } from "../components/States";
import { dateTime, UNKNOWN, words } from "../lib/format";
import { MessageDetails } from "./MessageDetails";

const PREVIEW_CHARS_MAX = 200;
const ERRORS_SHOWN_MAX = 3;

/** The messages that the user has chosen for an action. */
export interface Selection {
  has: (message: Message) => boolean;
  set: (messages: Message[], isChosen: boolean) => void;
}

interface Props {
  topic: string;
  selection?: Selection;
}

export function ReadErrors({ errors }: { errors: string[] }) {
  if (errors.length === 0) return null;
  return (
    <Notice tone="warn">
      <strong>Some messages could not be read.</strong>{" "}
      {errors.slice(0, ERRORS_SHOWN_MAX).join("; ")}
    </Notice>
  );
}

function Choice({ label, of, selection }: { label: string; of: Message[]; selection: Selection }) {
  const isChosen = of.every(selection.has);
  return (
    <input
      type="checkbox"
      aria-label={label}
      checked={isChosen}
      onChange={() => selection.set(of, !isChosen)}
    />
  );
}

function Row({ topic, message, selection }: Props & { message: Message }) {
  const [isOpen, setOpen] = useState(false);
  const { partition, offset, payload, decoded, headers } = message;
  const reason = headers["Sprawl-Dead-Reason"];
  const error = headers["Sprawl-Dead-Error"];
  const onClick = ({ target }: MouseEvent) => {
    // Selecting text, such as a key to copy, also ends with a click.
    if (getSelection()?.isCollapsed === false) return;
    if (!(target as Element).closest("button, .choice")) setOpen(!isOpen);
  };
  return (
    <>
      <tr class="message" onClick={onClick}>
        {selection && (
          <td class="choice">
            <Choice
              label={`Select message ${partition}/${offset}`}
              of={[message]}
              selection={selection}
            />
          </td>
        )}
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
        <td class="preview">
          {reason && <Badge tone="bad">{words(reason)}</Badge>}
          {decoded && <Badge tone="info">Schema {message.schema_id}</Badge>}
          {!decoded && payload === undefined && <Badge>Binary</Badge>}
          {payload === null && <Badge>Null</Badge>}
          {payload === "" && <Badge>Empty</Badge>}
          <code>{(decoded ?? payload ?? message.payload_base64)?.slice(0, PREVIEW_CHARS_MAX)}</code>
          {error && (
            <div class="muted clip" title={error}>
              {error}
            </div>
          )}
        </td>
      </tr>
      {isOpen && (
        <tr class="opened">
          <td colSpan={selection ? 6 : 5}>
            <MessageDetails topic={topic} message={message} />
          </td>
        </tr>
      )}
    </>
  );
}

export function MessageTable({ topic, messages, selection }: Props & { messages: Message[] }) {
  return (
    <div class="scroll">
      <table aria-label="Messages" class="messages">
        <thead>
          <tr>
            {selection && (
              <th scope="col" class="choice">
                <Choice label="Select all listed messages" of={messages} selection={selection} />
              </th>
            )}
            {["Offset", "Partition", "Time", "Key", "Payload"].map((title) => (
              <th key={title} scope="col">
                {title}
              </th>
            ))}
          </tr>
        </thead>
        <tbody>
          {messages.map((message) => (
            <Row
              key={`${message.partition}/${message.offset}`}
              topic={topic}
              message={message}
              selection={selection}
            />
          ))}
        </tbody>
      </table>
    </div>
  );
}
