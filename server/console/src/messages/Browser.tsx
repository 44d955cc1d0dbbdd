import type { ComponentChildren } from "preact";
import { useEffect, useState } from "preact/hooks";
import type { Message, Topic } from "../api/broker";
import { Card } from "../components/Card";
import { Empty, Loading, Notice } from "../components/States";
import { plural } from "../lib/format";
import { route, setParams } from "../lib/route";
import { MessageTable, ReadErrors, type Selection } from "./MessageTable";
import { changes } from "./changes";
import { PartitionPicker, Position, startOf } from "./Position";
import { PARTITIONS_MAX } from "./reader";
import { SearchResults } from "./SearchResults";
import { useMessages } from "./useMessages";

interface Props {
  topic: Topic;
  selection?: Selection;
}

interface ListProps extends Props {
  partition: number | undefined;
  filter: string;
  /** The controls that the list shares with a search. */
  tools: ComponentChildren;
}

function contains(message: Message, needle: string): boolean {
  const { id, key, key_base64, payload, decoded, headers } = message;
  return [id, key, key_base64, payload, decoded, ...Object.entries(headers).flat()].some((text) =>
    text?.toLowerCase().includes(needle),
  );
}

function List({ topic, selection, partition, filter, tools }: ListProps) {
  const { params } = route.use();
  const [reloads, setReloads] = useState(0);
  const [wantsLive, setLive] = useState(false);
  const start = startOf(params);
  const isLive = wantsLive && start.from === "newest";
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
        {tools}
        <span class="grow" />
        <Position />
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
      <ReadErrors errors={list.errors} />
      {shown.length > 0 ? (
        <MessageTable topic={topic.name} messages={shown} selection={selection} />
      ) : list.isLoading ? (
        <Loading />
      ) : list.messages.length > 0 ? (
        <Empty title="No matches among the loaded messages">
          Press Enter to search all messages.
        </Empty>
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

/** The messages of a topic: a list from a position, or the results of a search. */
export function Browser({ topic, selection }: Props) {
  const { params } = route.use();
  const text = params.search ?? "";
  const [filter, setFilter] = useState(text);
  const [searches, setSearches] = useState(0);
  useEffect(() => setFilter(text), [text]);
  const partition = /^\d+$/.test(params.partition ?? "") ? Number(params.partition) : undefined;
  const key = [topic.name, partition, searches, changes.use(), text].join("/");
  const search = (event: Event) => {
    event.preventDefault();
    setSearches(searches + 1);
    setParams({ search: filter.trim() });
  };
  const tools = (
    <form class="row" onSubmit={search}>
      <PartitionPicker partitions={topic.partitions.length} />
      <input
        type="search"
        data-filter
        aria-label="Filter or search messages"
        placeholder="Filter or search"
        value={filter}
        onInput={(event) => setFilter(event.currentTarget.value)}
      />
      <button type="submit" disabled={!filter.trim()}>
        Search all
      </button>
    </form>
  );
  if (!text) return <List {...{ topic, selection, partition, filter, tools }} />;
  return (
    <Card>
      <div class="toolbar">
        {tools}
        <span class="grow" />
        <button onClick={() => setParams({ search: undefined })}>Close search</button>
      </div>
      <SearchResults key={key} topic={topic.name} {...{ partition, text, selection }} />
    </Card>
  );
}
