import { path } from "../../api/client";
import type { Mirror, MirroredTopic, PromotedPartition, Promotion } from "../../api/mirrors";
import { Card } from "../../components/Card";
import { Facts } from "../../components/Facts";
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
import { openDeleteMirror, openPromote } from "./actions";
import { lagColumns } from "./Mirrors";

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

/** A topic is copied only while its mirror works, so it shows the status of one that does not. */
function topicsOf({ status, mirrored }: Mirror): MirroredTopic[] {
  // If one topic has failed, the others go on.
  const isPartial = status === "failed" && mirrored.some((one) => one.status === "failed");
  if (status === "running" || isPartial) return mirrored;
  return mirrored.map((one) => (one.status === "mirroring" ? { ...one, status } : one));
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
          rows={topicsOf(mirror)}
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

function failuresOf({ status, error, mirrored }: Mirror): string[] {
  const ofTopics = mirrored.flatMap((one) => (one.error ? `${one.topic}: ${one.error}` : []));
  return ofTopics.length === 0 && status === "failed" && error ? [error] : ofTopics;
}

export function MirrorPage({ name }: { name: string }) {
  const polled = usePoll<Mirror>(path`mirrors/${name}`, 2000);
  const { data } = polled;
  const actions = data && hasAccess("admin") && (
    <>
      {data.status !== "promoted" && (
        <>
          <PauseButton section="mirrors" of={data} failures={failuresOf(data)} />
          <button class="danger" onClick={() => openPromote(name)}>
            Promote
          </button>
        </>
      )}
      <button class="danger" onClick={() => openDeleteMirror(data)}>
        Delete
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
