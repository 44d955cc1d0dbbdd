import { useState } from "preact/hooks";
import type { SubscriptionList, TopicList } from "../api/broker";
import { closeDialog, openDialog } from "../components/Dialog";
import { cluster } from "../lib/cluster";
import { usePoll } from "../lib/poll";
import { href, navigate } from "../lib/route";
import { listedSections } from "./sections";

const RESULTS_MAX = 10;

export function openSearch(): void {
  openDialog("Search", <Search />);
}

function Search() {
  const [text, setText] = useState("");
  const [wanted, setWanted] = useState(0);
  const topics = usePoll<TopicList>("topics", 60_000);
  const subscriptions = usePoll<SubscriptionList>("subscriptions", 60_000);
  const needle = text.trim().toLowerCase();
  const entry = (kind: string, section: string, name: string) => ({
    kind,
    name,
    target: href(section, name),
  });
  const matches = [
    ...listedSections().map(({ id, label }) => ({ kind: "Page", name: label, target: href(id) })),
    ...(cluster.use().data?.nodes ?? []).map((node) => entry("Node", "topology", node.node_id)),
    ...(topics.data?.topics ?? []).map(({ name }) => entry("Topic", "topics", name)),
    ...(subscriptions.data?.subscriptions ?? []).map(({ id, group }) =>
      group
        ? entry("Consumer group", "consumer-groups", id)
        : entry("Subscription", "subscriptions", id),
    ),
  ].filter(({ name }) => name.toLowerCase().includes(needle));
  // The shorter a matching name is, the closer the match.
  if (needle) matches.sort((a, b) => a.name.length - b.name.length);
  const results = matches.slice(0, RESULTS_MAX);
  const active = Math.min(wanted, results.length - 1);

  const open = (target: string) => {
    closeDialog();
    navigate(target);
  };
  const onKeyDown = (event: KeyboardEvent) => {
    const result = results[active];
    if (!result) return;
    if (event.key === "Enter") open(result.target);
    else if (event.key === "ArrowDown") setWanted((active + 1) % results.length);
    else if (event.key === "ArrowUp") setWanted((active + results.length - 1) % results.length);
    else return;
    event.preventDefault();
  };

  return (
    <div class="stack">
      <input
        role="combobox"
        aria-label="Search"
        aria-expanded
        aria-controls="results"
        aria-activedescendant={active < 0 ? undefined : `result-${active}`}
        placeholder="Pages, nodes, topics, subscriptions and groups"
        value={text}
        onKeyDown={onKeyDown}
        onInput={(event) => {
          setText(event.currentTarget.value);
          setWanted(0);
        }}
      />
      <ul id="results" class="results" role="listbox" aria-label="Results">
        {results.map(({ kind, name, target }, index) => (
          <li
            key={target}
            id={`result-${index}`}
            role="option"
            aria-selected={index === active}
            onClick={() => open(target)}
          >
            {name} <span class="muted">{kind}</span>
          </li>
        ))}
      </ul>
      {results.length === 0 && (
        <p class="muted">
          {(topics.error ?? subscriptions.error)?.message ??
            (topics.data && subscriptions.data ? "No matches." : "Loading…")}
        </p>
      )}
    </div>
  );
}
