import type { Topic, TopicList, TopicSummary } from "../api/broker";
import { path } from "../api/client";
import { Card } from "../components/Card";
import { Page } from "../components/Page";
import { Empty, Loaded } from "../components/States";
import { numberColumn, Table } from "../components/Table";
import { TopicPicker } from "../components/TopicPicker";
import { count, plural } from "../lib/format";
import { usePoll } from "../lib/poll";
import { href, navigate } from "../lib/route";
import { Browser } from "../messages/Browser";
import { openRedrive, openRedriveChosen } from "../messages/redrive";
import { useSelection } from "../messages/useSelection";
import { openPurge } from "./topics/actions";

const PREFIX = "_dead.";

export function DeadLetterTopic({ name }: { name: string }) {
  const polled = usePoll<Topic>(path`topics/${name}`, 3000);
  const selection = useSelection(name);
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
        polled.data && (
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

export function DeadLetters() {
  const list = usePoll<TopicList>("topics", 10_000);
  const origin = ({ name }: TopicSummary) => name.slice(PREFIX.length);
  return (
    <Page
      title="Dead letters"
      about="Messages that consumers rejected, or did not acknowledge after the last delivery."
    >
      <Card>
        <Loaded from={list} what="dead letters">
          {({ topics }) => (
            <Table<TopicSummary>
              label="dead-letter topics"
              rows={topics.filter(({ name }) => name.startsWith(PREFIX))}
              id={({ name }) => name}
              filter={({ name }) => name}
              sortBy="Messages"
              empty={
                <Empty title="No dead letters">
                  A topic gets a dead-letter topic when its first message fails.
                </Empty>
              }
              columns={[
                {
                  title: "Dead-letter topic",
                  value: ({ name }) => name,
                  cell: ({ name }) => <a href={href("dead-letters", name)}>{name}</a>,
                },
                {
                  title: "Original topic",
                  cell: (topic) => <a href={href("topics", origin(topic))}>{origin(topic)}</a>,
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
              ]}
            />
          )}
        </Loaded>
      </Card>
      <Card title="Custom dead-letter topics">
        <div class="toolbar">
          <span class="muted grow">
            If a topic's settings name another dead-letter topic, open it here.
          </span>
          <TopicPicker submit="Open" onPick={(topic) => navigate(href("dead-letters", topic))} />
        </div>
      </Card>
    </Page>
  );
}
