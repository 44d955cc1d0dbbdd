import { path, query, send } from "../../api/client";
import type { Connector } from "../../api/streams";
import { Card } from "../../components/Card";
import { openDialog } from "../../components/Dialog";
import { Facts } from "../../components/Facts";
import { Field } from "../../components/Field";
import { Form, type Read } from "../../components/Form";
import { Links } from "../../components/Links";
import { Page } from "../../components/Page";
import { Loaded, Notice } from "../../components/States";
import { Stats } from "../../components/Stats";
import { count, dateTime, plural } from "../../lib/format";
import { usePoll } from "../../lib/poll";
import { href, navigate } from "../../lib/route";
import { hasAccess } from "../../lib/session";
import { isSource, lagOf, parseSettings, SETTINGS_HINT, typeName } from "./Connectors";
import { LastError, ownerFacts, PauseButton, Status } from "./status";

function openEdit({ name, config: old, dead_letter_topic: oldTopic }: Connector): void {
  const action = async (read: Read) => {
    const [edited, topic] = [parseSettings(read("config")), read("dead_letters").trim()];
    // Sending only the changes keeps what others have edited meanwhile. Null restores a default.
    const changed = Object.keys({ ...old, ...edited }).filter(
      (key) => JSON.stringify(old[key]) !== JSON.stringify(edited[key]),
    );
    await send("PATCH", path`connectors/${name}`, {
      config: Object.fromEntries(changed.map((key) => [key, edited[key] ?? null])),
      dead_letter_topic: topic === oldTopic ? undefined : topic,
    });
    return `Saved connector ${name}.`;
  };
  openDialog(
    `Edit ${name}`,
    <Form submit="Save" action={action}>
      <p>The connector keeps its position. A setting that you remove returns to its default.</p>
      <Field
        name="config"
        label="Settings"
        rows={12}
        initial={JSON.stringify(old, null, 2)}
        hint={SETTINGS_HINT}
        isRequired
      />
      <Field name="dead_letters" label="Dead-letter topic" initial={oldTopic ?? ""} isRequired />
    </Form>,
  );
}

function openDelete(connector: Connector): void {
  const { name } = connector;
  const action = async (read: Read) => {
    await send("DELETE", path`connectors/${name}` + query({ force: read("force") }));
    navigate(href("connectors"));
    return `Deleted connector ${name}.`;
  };
  openDialog(
    `Delete ${name}`,
    <Form submit="Delete" action={action} confirm={name} isDangerous>
      <p>Permanently deletes the connector and its position. Its topic stays.</p>
      {isSource(connector) && (
        <label class="check">
          <input type="checkbox" name="force" value="true" />
          Even if its replication slot cannot be dropped, and goes on retaining WAL
        </label>
      )}
    </Form>,
  );
}

function Condition({ connector }: { connector: Connector }) {
  const { status, error, config, dead_letter_topic: deadLetters } = connector;
  if (status === "degraded" && deadLetters) {
    return (
      <Notice tone="warn">
        The connector runs, but {error}.{" "}
        <a href={href("dead-letters", deadLetters)}>Show the dead letters</a>
      </Notice>
    );
  }
  if (status !== "retrying" || !error) return <LastError of={connector} />;
  return (
    <Notice tone="warn">
      The connector tries again: {error}.{" "}
      {typeof config.max_attempts === "number"
        ? `A message that keeps failing may become a dead letter after ${plural(config.max_attempts, "attempt")}.`
        : "It keeps its position."}
    </Notice>
  );
}

function Details({ connector }: { connector: Connector }) {
  const { topics, dead_letter_topic: deadLetters } = connector;
  return (
    <>
      <Condition connector={connector} />
      <Stats
        items={[
          ["Status", <Status of={connector} />],
          ["Lag", lagOf(connector), isSource(connector) ? "of WAL" : "messages not written yet"],
          ["Messages", count(connector.messages)],
          ["Dead letters", count(connector.dead_letters)],
        ]}
      />
      <div class="grid">
        <Card title="Definition">
          <Facts
            items={[
              ["Type", typeName(connector)],
              [
                isSource(connector) ? "Topics of its tables" : "Topic",
                <Links section="topics" names={topics} max={topics.length} />,
              ],
              [
                "Dead-letter topic",
                deadLetters && <Links section="dead-letters" names={[deadLetters]} />,
              ],
              ...ownerFacts("connectors", connector),
              ["Created", dateTime(connector.created_at)],
            ]}
          />
        </Card>
        <Card title="Settings">
          <pre tabIndex={0} role="group" aria-label="Settings">
            {JSON.stringify(connector.config, null, 2)}
          </pre>
        </Card>
      </div>
    </>
  );
}

export function ConnectorPage({ name }: { name: string }) {
  const polled = usePoll<Connector>(path`connectors/${name}`, 2000);
  const { data } = polled;
  const actions = data && hasAccess("admin") && (
    <>
      <button onClick={() => openEdit(data)}>Edit</button>
      <PauseButton section="connectors" of={data} />
      <button class="danger" onClick={() => openDelete(data)}>
        Delete
      </button>
    </>
  );
  return (
    <Page title={name} parent={{ label: "Connectors", href: href("connectors") }} actions={actions}>
      <Loaded from={polled} what="the connector">
        {(connector) => <Details connector={connector} />}
      </Loaded>
    </Page>
  );
}
