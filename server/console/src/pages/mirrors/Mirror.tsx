import { open, path } from "../../api/client";
import type { Mirror, MirroredTopic, PromotedPartition, Promotion } from "../../api/mirrors";
import { Card } from "../../components/Card";
import { openDialog } from "../../components/Dialog";
import { Facts } from "../../components/Facts";
import { Form, type Read } from "../../components/Form";
import { Links } from "../../components/Links";
import { Page } from "../../components/Page";
import { Empty, Loaded, Notice } from "../../components/States";
import { Stats } from "../../components/Stats";
import { type Column, numberColumn, Table } from "../../components/Table";
import { age, byteRate, count, dateTime, words } from "../../lib/format";
import { usePoll } from "../../lib/poll";
import { href } from "../../lib/route";
import { hasAccess } from "../../lib/session";
import { textColumn } from "../security/parts";
import { LastError, ownerFacts, PauseButton, Status } from "../streams/status";
import { lagColumns } from "./Mirrors";

/** Longer than the 60 s that the node gives a switchover, and the time to undo it. */
const PROMOTION_TIMEOUT_MS = 300_000;

function openPromote(name: string): void {
  const action = async (read: Read) => {
    const [url, force] = [path`mirrors/${name}/promote`, read("force") === "true"];
    const dry_run = read("dry_run") === "true";
    await open("POST", url, { force, dry_run }, AbortSignal.timeout(PROMOTION_TIMEOUT_MS));
    return dry_run ? `${name} can switch over.` : `Promoted ${name}.`;
  };
  openDialog(
    `Promote ${name}`,
    <Form submit="Promote" action={action} confirm={name} isDangerous>
      <p>
        Makes the source's topics read-only, copies the rest, and makes the topics here writable.
        Publishers must then move to this cluster.
      </p>
      <label class="check">
        <input type="checkbox" name="force" value="true" />
        Force: leave the source as it is, and go without the messages not copied yet
      </label>
      <label class="check">
        <input type="checkbox" name="dry_run" value="true" />
        Dry run: only compare both clusters
      </label>
    </Form>,
  );
}

function topicColumn<T extends { topic: string }>(): Column<T> {
  return {
    title: "Topic",
    value: ({ topic }) => topic,
    cell: ({ topic }) => <Links section="topics" names={[topic]} />,
  };
}

const TOPIC_COLUMNS: Column<MirroredTopic>[] = [
  topicColumn(),
  { title: "Status", value: ({ status }) => status, cell: (topic) => <Status of={topic} /> },
  numberColumn("Partitions", ({ partitions }) => partitions.length || null),
  ...lagColumns<MirroredTopic>(),
  textColumn("Error", ({ error }) => error ?? ""),
];

const PROMOTION_COLUMNS: Column<PromotedPartition & { topic: string }>[] = [
  topicColumn(),
  numberColumn("Partition", ({ partition }) => partition),
  numberColumn("End offset", ({ end_offset }) => end_offset),
  numberColumn("May be missing from", ({ missing_from }) => missing_from),
  numberColumn("Known missing", ({ end_offset, missing_until: until }) =>
    until === null ? null : until - end_offset,
  ),
];

function Report({ forced, promoted_at, topics }: Promotion) {
  return (
    <Card title={`Promoted ${forced ? "by force" : "as planned"} at ${dateTime(promoted_at)}`}>
      <Table
        label="promoted partitions"
        rows={topics.flatMap(({ topic, partitions }) =>
          partitions.map((one) => ({ topic, ...one })),
        )}
        columns={PROMOTION_COLUMNS}
        id={({ topic, partition }) => `${topic}/${partition}`}
        empty={<Empty title="No topics">The mirror had not copied any topic.</Empty>}
      />
    </Card>
  );
}

function Details({ mirror }: { mirror: Mirror }) {
  const { last_contact: contact, rate_limit: limit, promotion } = mirror;
  return (
    <>
      <LastError of={mirror} />
      {mirror.stage && <Notice tone="warn">{words(mirror.stage)}</Notice>}
      {mirror.switchover_error && (
        <Notice tone="warn">The latest attempt stopped: {mirror.switchover_error}</Notice>
      )}
      <Stats
        items={[
          ["Status", <Status of={mirror} />],
          ["Lag", count(mirror.lag_messages), "messages not copied yet"],
          ["Lag time", age(mirror.lag_seconds), "age of the oldest one"],
        ]}
      />
      {promotion && <Report {...promotion} />}
      <Card title="Topics">
        <Table
          label="topics"
          rows={mirror.mirrored}
          columns={TOPIC_COLUMNS}
          id={({ topic }) => topic}
          empty={<Empty title="No topics yet">The source has not listed a matching topic.</Empty>}
        />
      </Card>
      <Card title="Definition">
        <Facts
          items={[
            ["Source", mirror.source.join(", ")],
            ["Source cluster", mirror.source_cluster],
            ["Last contact", contact && dateTime(contact)],
            ["Patterns", mirror.topics.join(", ")],
            ["Token secret", mirror.token_secret],
            ["Rate limit of a node", limit === null ? "None" : byteRate(limit)],
            ["Compression", mirror.compression],
            ...ownerFacts("mirrors", mirror),
            ["Created", dateTime(mirror.created_at)],
          ]}
        />
      </Card>
    </>
  );
}

export function MirrorPage({ name }: { name: string }) {
  const polled = usePoll<Mirror>(path`mirrors/${name}`, 2000);
  const { data } = polled;
  const actions = data && data.status !== "promoted" && hasAccess("admin") && (
    <>
      <PauseButton section="mirrors" of={data} />
      <button class="danger" onClick={() => openPromote(name)}>
        Promote
      </button>
    </>
  );
  return (
    <Page title={name} parent={{ label: "Mirrors", href: href("mirrors") }} actions={actions}>
      <Loaded from={polled} what="the mirror">
        {(mirror) => <Details mirror={mirror} />}
      </Loaded>
    </Page>
  );
}
