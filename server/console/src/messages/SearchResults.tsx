import { useEffect, useState } from "preact/hooks";
import { Empty, Notice } from "../components/States";
import { count, plural } from "../lib/format";
import { MessageTable, ReadErrors, type Selection } from "./MessageTable";
import { Search } from "./search";

interface Props {
  topic: string;
  partition: number | undefined;
  text: string;
  selection?: Selection;
}

/** Runs one search while it is shown. Another search needs another `key`. */
export function SearchResults({ topic, partition, text, selection }: Props) {
  const [search] = useState(() => new Search(topic, partition, text));
  const [isRunning, setRunning] = useState(true);
  const [, setSteps] = useState(0);
  useEffect(() => {
    if (!isRunning) return;
    const controller = new AbortController();
    void search
      .run(controller.signal, () => setSteps((steps) => steps + 1))
      .then(() => {
        if (!controller.signal.aborted) setRunning(false);
      });
    return () => controller.abort();
  }, [search, isRunning]);
  const { matches, found, scanned, undecoded, isComplete } = search;
  const running = search.isThrottled ? "Waiting for the consume quota" : "Searching";
  const stopped = search.isFull ? "The list is full" : "Stopped";
  return (
    <>
      <div class="toolbar">
        <progress aria-label="Search progress" value={search.progress} />
        <span class="grow" role="status">
          {isComplete ? "Search complete" : isRunning ? running : stopped}: {count(found)} found in{" "}
          {plural(scanned, "message")}.
          {found > matches.length && ` Showing the last ${count(matches.length)}.`}
        </span>
        {!isComplete && (
          <button onClick={() => setRunning(!isRunning)}>
            {isRunning ? "Stop" : search.isFull ? "Next matches" : "Continue"}
          </button>
        )}
      </div>
      <ReadErrors errors={search.errors} />
      {undecoded > 0 && (
        <Notice tone="warn">
          {plural(undecoded, "payload")} could not be decoded, so only the stored bytes were
          searched.
        </Notice>
      )}
      {matches.length > 0 && (
        <MessageTable topic={topic} messages={matches} selection={selection} />
      )}
      {isComplete && found === 0 && (
        <Empty title="No matches">No id, key, header or payload contains “{text}”.</Empty>
      )}
    </>
  );
}
