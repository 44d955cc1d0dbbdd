import type { Topic, TopicList, TopicSummary } from "../api/broker";
import { path } from "../api/client";
import type { Connector } from "../api/streams";
import { Card } from "../components/Card";
import { Links } from "../components/Links";
import { Page } from "../components/Page";
import { Empty, Loaded } from "../components/States";
import { numberColumn, Table, withActionsIf } from "../components/Table";
import { useActions } from "../lib/actions";
import { count, plural, UNKNOWN } from "../lib/format";
import { usePoll } from "../lib/poll";
import { href } from "../lib/route";
import { Browser } from "../messages/Browser";
import { openRedrive, openRedriveChosen } from "../messages/redrive";
import { useSelection } from "../messages/useSelection";
import { openPurge } from "./topics/actions";

const PREFIX = "_dead.";

interface Senders {
  topics: string[];
  connectors: string[];
}

export function DeadLetterTopic({ name }: { name: string }) {
  const polled = usePoll<Topic>(path`topics/${name}`, 3000);
  const selection = useSelection(name);
  const may = useActions({ topic: name });
  const { chosen } = selection;
  const total = polled.data?.message_count;
  return (
    <Page
      title={name}
      parent={{ label: "Dead letters", href: href("dead-letters") }}
      about={
        total != null &&
        `${plural(total, "dead letter")}. The headers of each one give its origin and the reason.`
      }
      actions={
        polled.data &&
        may.manage && (
          <>
            <button class="danger" disabled={total === 0} onClick={() => openPurge(name)}>
              Purge
            </button>
            <button
              class="primary"
              disabled={total === 0}
              onClick={() =>
                chosen.length > 0 ? openRedriveChosen(name, chosen) : openRedrive(name)
              }
            >
              {chosen.length > 0 ? `Redrive ${count(chosen.length)} selected` : "Redrive"}
            </button>
          </>
        )
      }
    >
      <Loaded from={polled} what="dead letters">
        {(topic) => <Browser topic={topic} selection={selection} />}
      </Loaded>
    </Page>
  );
}

/** Returns the topics and connectors that send dead letters, by the topic that receives them. */
function sendersOf(topics: TopicSummary[], connectors: Connector[]): Map<string, Senders> {
  const senders = new Map<string, Senders>();
  const of = (target: string) => {
    const known = senders.get(target) ?? { topics: [], connectors: [] };
    senders.set(target, known);
    return known;
  };
  for (const { name, dead_letter_topic: target } of topics)
    of(target ?? PREFIX + name).topics.push(name);
  for (const { name, topics: own, dead_letter_topic: target } of connectors) {
    if (!target) continue;
    const known = of(target);
    known.connectors.push(name);
    known.topics = [...new Set([...known.topics, ...own])];
  }
  return senders;
}

export function DeadLetters() {
  const may = useActions();
  const list = usePoll<TopicList>("topics", 10_000);
  const connectors = usePoll<{ connectors: Connector[] }>("connectors", 10_000).data?.connectors;
  const senders = sendersOf(list.data?.topics ?? [], connectors ?? []);
  return (
    <Page
      title="Dead letters"
      about="Messages that consumers or connectors rejected, or that were not acknowledged after the last delivery."
    >
      <Card>
        <Loaded from={list} what="dead letters">
          {({ topics }) => (
            <Table<TopicSummary>
              label="dead-letter topics"
              rows={topics.filter(({ name }) => name.startsWith(PREFIX) || senders.has(name))}
              id={({ name }) => name}
              filter={({ name }) => name}
              sortBy="Messages"
              empty={
                <Empty title="No dead letters">
                  A topic gets a dead-letter topic when its first message fails.
                </Empty>
              }
              columns={withActionsIf(may.manage, [
                {
                  title: "Dead-letter topic",
                  value: ({ name }) => name,
                  cell: ({ name }) => <a href={href("dead-letters", name)}>{name}</a>,
                },
                {
                  title: "Original topics",
                  cell: ({ name }) => (
                    <Links section="topics" names={senders.get(name)?.topics ?? []} />
                  ),
                },
                {
                  title: "Connectors",
                  cell: ({ name }) =>
                    connectors ? (
                      <Links section="connectors" names={senders.get(name)?.connectors ?? []} />
                    ) : (
                      UNKNOWN
                    ),
                },
                numberColumn("Messages", (topic) => topic.message_count),
                {
                  title: "Actions",
                  isNumeric: true,
                  cell: ({ name, message_count }) => (
                    <button
                      class="small"
                      aria-label={`Redrive ${name}`}
                      disabled={message_count === 0}
                      onClick={() => openRedrive(name)}
                    >
                      Redrive
                    </button>
                  ),
                },
              ])}
            />
          )}
        </Loaded>
      </Card>
    </Page>
  );
}
