import { type BackedUpTopic, type Backup, type BackupAddress, backupUrl } from "../../api/backups";
import { Card } from "../../components/Card";
import { Facts } from "../../components/Facts";
import { Page } from "../../components/Page";
import { Empty, Loaded } from "../../components/States";
import { Stats } from "../../components/Stats";
import { type Column, numberColumn, Table } from "../../components/Table";
import { cluster } from "../../lib/cluster";
import { bytes, count, dateTime } from "../../lib/format";
import { usePoll } from "../../lib/poll";
import { href, route } from "../../lib/route";
import { hasAccess } from "../../lib/session";
import { textColumn } from "../security/parts";
import { openDelete, openRestoreCluster, openRestoreTopic, openVerify } from "./actions";
import { CurrentOperation, RecentOperations, useOperations } from "./Operations";
import { ageOf, locationName, timeColumn } from "./parts";

const TOPIC_COLUMNS: Column<BackedUpTopic>[] = [
  textColumn("Topic", ({ topic }) => topic),
  numberColumn("Partitions", ({ end_offsets }) => end_offsets.length),
  numberColumn("Messages", ({ messages }) => messages),
  numberColumn("Size", (topic) => topic.bytes, bytes),
  timeColumn("Newest message", ({ newest_message }) => newest_message),
  textColumn("Subscriptions", ({ subscriptions }) => subscriptions.join(", ")),
];

function restoreColumn(address: BackupAddress): Column<BackedUpTopic> {
  return {
    title: "Actions",
    cell: ({ topic }) => (
      <button aria-label={`Restore ${topic}`} onClick={() => openRestoreTopic(address, topic)}>
        Restore
      </button>
    ),
  };
}

interface Props {
  backup: Backup;
  address: BackupAddress;
  isOwn: boolean;
  mayRestore: boolean;
}

function Contents({ backup, address, isOwn, mayRestore }: Props) {
  return (
    <>
      <Stats
        items={[
          ["Age", ageOf(backup.time), dateTime(backup.time)],
          ["Messages", count(backup.messages)],
          ["Size", bytes(backup.bytes)],
          ["Uploaded", bytes(backup.uploaded_bytes), "Not in an earlier backup"],
        ]}
      />
      <Card title="Topics">
        <Table
          label="topics"
          rows={backup.archived}
          columns={mayRestore ? [...TOPIC_COLUMNS, restoreColumn(address)] : TOPIC_COLUMNS}
          id={({ topic }) => topic}
          filter={({ topic }) => topic}
          empty={<Empty title="No topics">The cluster had none.</Empty>}
        />
      </Card>
      <div class="grid">
        <Card title="Other contents">
          <Facts
            items={[
              ["Subscriptions and groups", count(backup.subscriptions)],
              ["Users", count(backup.users)],
              ["Schemas", count(backup.schemas)],
              ["Functions", count(backup.functions)],
              ["Jobs", count(backup.jobs)],
              ["Connectors", count(backup.connectors)],
            ]}
          />
        </Card>
        <Card title="Origin">
          <Facts
            items={[
              [isOwn ? "Cluster" : "Other cluster", backup.cluster_id],
              ["Location", locationName(address.location)],
              ["Schedule", backup.schedule ?? "None"],
              ["Acknowledgements held for", `${count(backup.pause_ms)} ms`],
            ]}
          />
        </Card>
      </div>
    </>
  );
}

export function BackupPage({ name }: { name: string }) {
  const { location = "", cluster_id } = route.use().params;
  // A backup never changes, so the poll only notices its deletion.
  const polled = usePoll<Backup>(backupUrl({ name, location, cluster_id }), 60_000);
  const operations = useOperations();
  const ownId = cluster.use().data?.cluster_id;
  const address = { name, location, cluster_id: polled.data?.cluster_id ?? cluster_id };
  const isOwn = !ownId || ownId === address.cluster_id;
  const mayChange = hasAccess("admin");
  const actions = polled.data && mayChange && (
    <>
      <button onClick={() => openVerify(address)}>Verify</button>
      <button onClick={() => openRestoreCluster(address)}>Restore the cluster</button>
      <button class="danger" onClick={() => openDelete(address, isOwn)}>
        Delete
      </button>
    </>
  );
  const parent = { label: "Backups", href: href("backups", "", { location }) };
  return (
    <Page title={name} parent={parent} actions={actions}>
      <CurrentOperation from={operations} />
      <Loaded from={polled} what="the backup">
        {(backup) => (
          <Contents backup={backup} address={address} isOwn={isOwn} mayRestore={mayChange} />
        )}
      </Loaded>
      <RecentOperations
        from={operations}
        only={(one) =>
          one.backup === name &&
          one.cluster_id === address.cluster_id &&
          (one.location ?? "") === location
        }
      />
    </Page>
  );
}
