import { useState } from "preact/hooks";
import type { Message, Topic } from "../api/broker";
import { Card } from "../components/Card";
import { Empty, Loading, Notice } from "../components/States";
import { plural } from "../lib/format";
import { route, setParams } from "../lib/route";
import { MessageTable } from "./MessageTable";
import { changes } from "./changes";
import { Position, startOf } from "./Position";
import { PARTITIONS_MAX } from "./reader";
import { useMessages } from "./useMessages";

const ERRORS_SHOWN_MAX = 3;

function contains(message: Message, needle: string): boolean {
  const { id, key, key_base64, payload, decoded, headers } = message;
  return [id, key, key_base64, payload, decoded, ...Object.values(headers)].some((text) =>
    text?.toLowerCase().includes(needle),
  );
}

export function Browser({ topic }: { topic: Topic }) {
  const { params } = route.use();
  const [reloads, setReloads] = useState(0);
  const [filter, setFilter] = useState("");
  const [wantsLive, setLive] = useState(false);
  const start = startOf(params);
  const isLive = wantsLive && start.from === "newest";
  const partition = /^\d+$/.test(params.partition ?? "") ? Number(params.partition) : undefined;
  const list = useMessages(topic.name, partition, start, isLive, `${reloads}/${changes.use()}`);
  const needle = filter.trim().toLowerCase();
  const shown = needle
    ? list.messages.filter((message) => contains(message, needle))
    : list.messages;
  const toggleLive = () => {
    if (!isLive) setParams({ from: undefined });
    setLive(!isLive);
  };
  return (
    <Card>
      <div class="toolbar">
        <Position partitions={topic.partitions.length} />
        <input
          type="search"
          data-filter
          aria-label="Filter loaded messages"
          placeholder="Filter loaded messages"
          value={filter}
          onInput={(event) => setFilter(event.currentTarget.value)}
        />
        <span class="grow" />
        <button onClick={() => setReloads(reloads + 1)}>Reload</button>
        <button class="live" aria-pressed={isLive} onClick={toggleLive}>
          Live tail
        </button>
      </div>
      {partition === undefined && topic.partitions.length > PARTITIONS_MAX && (
        <Notice tone="info">
          Showing the first {PARTITIONS_MAX} partitions. Select a partition to read any other.
        </Notice>
      )}
      {list.errors.length > 0 && (
        <Notice tone="warn">
          <strong>Some messages could not be read.</strong>{" "}
          {list.errors.slice(0, ERRORS_SHOWN_MAX).join("; ")}
        </Notice>
      )}
      {shown.length > 0 ? (
        <MessageTable topic={topic.name} messages={shown} />
      ) : list.isLoading ? (
        <Loading />
      ) : list.messages.length > 0 ? (
        <Empty title="No matches">The filter searches only the messages that are loaded.</Empty>
      ) : isLive ? (
        <Empty title="Waiting for messages">New messages appear here as they are published.</Empty>
      ) : (
        list.errors.length === 0 && (
          <Empty title="No messages">
            Nothing is stored at this position. Start the live tail to wait for new messages.
          </Empty>
        )
      )}
      <div class="card-foot">
        <span class="muted">
          {needle && `${shown.length} of `}
          {plural(list.messages.length, "message")} loaded.
          {list.skipped > 0 && ` The tail skipped ${plural(list.skipped, "message")} to keep up.`}
          {list.isFull &&
            !isLive &&
            " The list is full; start from an offset or a time to see others."}
        </span>
        {list.hasMore && !list.isFull && (
          <button disabled={list.isLoading} onClick={list.loadMore}>
            Load more
          </button>
        )}
      </div>
    </Card>
  );
}
