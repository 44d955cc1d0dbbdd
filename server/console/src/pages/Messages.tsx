import type { Topic } from "../api/broker";
import { path } from "../api/client";
import { Card } from "../components/Card";
import { Page } from "../components/Page";
import { Empty, Loaded } from "../components/States";
import { TopicPicker } from "../components/TopicPicker";
import { useActions } from "../lib/actions";
import { usePoll } from "../lib/poll";
import { href, navigate } from "../lib/route";
import { Browser } from "../messages/Browser";
import { openPublish } from "../messages/publish";

function TopicMessages({ name }: { name: string }) {
  return (
    <Loaded from={usePoll<Topic>(path`topics/${name}`, 10_000)} what="the topic">
      {(topic) => <Browser topic={topic} />}
    </Loaded>
  );
}

export function Messages({ name }: { name: string }) {
  const may = useActions({ topic: name });
  return (
    <Page
      title="Messages"
      about="Reading here does not affect any subscription."
      actions={
        <>
          <TopicPicker
            initial={name}
            submit="Browse"
            onPick={(topic) => navigate(href("messages", topic))}
          />
          {may.publish && (
            <button class="primary" onClick={() => openPublish(name)}>
              Publish
            </button>
          )}
        </>
      }
    >
      {name ? (
        <TopicMessages name={name} />
      ) : (
        <Card>
          <Empty title="Choose a topic">
            Enter its name above, or pick one from the <a href={href("topics")}>list of topics</a>.
          </Empty>
        </Card>
      )}
    </Page>
  );
}
