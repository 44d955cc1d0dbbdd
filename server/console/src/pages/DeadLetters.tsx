import type { Topic, TopicList, TopicSummary } from "../api/broker";
import { path, send } from "../api/client";
import { Card } from "../components/Card";
import { openDialog } from "../components/Dialog";
import { Field } from "../components/Field";
import { Form, type Read } from "../components/Form";
import { Page } from "../components/Page";
import { Empty, Loaded } from "../components/States";
import { numberColumn, Table } from "../components/Table";
import { TopicPicker } from "../components/TopicPicker";
import { scalar } from "../lib/fields";
import { count, plural } from "../lib/format";
import { usePoll } from "../lib/poll";
import { href, navigate } from "../lib/route";
import { Browser } from "../messages/Browser";
import { reloadMessages } from "../messages/changes";
import { openPurge } from "./topics/actions";

const PREFIX = "_dead.";

interface Redriven {
  redriven: number;
  left: number;
  missing_topics?: string[];
}

function openRedrive(name: string): void {
  const action = async (read: Read) => {
    const { redriven, left, missing_topics } = await send<Redriven>(
      "POST",
      path`topics/${name}/redrive`,
      { max: scalar(read("max")) },
    );
    reloadMessages();
    const summary = `Redrove ${plural(redriven, "message")}; ${count(left)} left.`;
    if (!missing_topics) return summary;
    return `${summary} Skipped those of missing topics: ${missing_topics.join(", ")}.`;
  };
  openDialog(
    `Redrive ${name}`,
    <Form submit="Redrive" action={action}>
      <p>
        Publishes the oldest dead letters to their original topic again, and removes them here.
        Every subscription of that topic receives them, including those that already processed them.
      </p>
      <Field
        name="max"
        label="Maximum number of messages"
        initial="100"
        hint="From 1 to 1000."
        isRequired
      />
    </Form>,
  );
}

export function DeadLetterTopic({ name }: { name: string }) {
  const polled = usePoll<Topic>(path`topics/${name}`, 3000);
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
            <button class="primary" disabled={total === 0} onClick={() => openRedrive(name)}>
              Redrive
            </button>
          </>
        )
      }
    >
      <Loaded from={polled} what="dead letters">
        {(topic) => <Browser topic={topic} />}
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
