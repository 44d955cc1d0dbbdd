import type { StorageUsage } from "../../api/broker";
import type { Damage } from "../../api/repair";
import { Card } from "../../components/Card";
import { Page } from "../../components/Page";
import { Empty, Loaded } from "../../components/States";
import { Stats } from "../../components/Stats";
import { numberColumn, Table } from "../../components/Table";
import { bytes, count } from "../../lib/format";
import { usePoll } from "../../lib/poll";
import { hasAccess } from "../../lib/session";
import { openScrub } from "./actions";
import { Integrity } from "./Integrity";

const TIERS = { memory: "Memory", disk: "Disk", cloud: "Object store" };

type Tier = keyof typeof TIERS;

function Usage({ usage }: { usage: StorageUsage }) {
  const files = usage.segment_files;
  return (
    <>
      <Stats
        items={[
          ["Segment files", count(files.count)],
          ["Size", bytes(files.bytes)],
          ["Live", bytes(files.live_bytes), "Not deleted"],
          ["Written", bytes(files.written_bytes), "Since the node started"],
          ["Copied by the cleaner", bytes(files.cleaned_bytes), "Since the node started"],
        ]}
      />
      <Card title={`Tiers of ${usage.node_id}`}>
        <Table<Tier>
          label="tiers"
          rows={(Object.keys(TIERS) as Tier[]).filter((tier) => usage[tier].enabled)}
          id={(tier) => tier}
          empty={<Empty title="None reported" />}
          columns={[
            { title: "Tier", cell: (tier) => TIERS[tier] },
            numberColumn("Topics", (tier) => usage[tier].topics),
            numberColumn("Messages", (tier) => usage[tier].message_count),
            numberColumn("Size", (tier) => usage[tier].used_bytes, bytes),
          ]}
        />
      </Card>
    </>
  );
}

export function Storage() {
  const polled = usePoll<StorageUsage>("store", 5000);
  const damage = usePoll<Damage>("store/damage", 5000);
  return (
    <Page
      title="Storage"
      about="The files, tiers and damage of the node that serves this page."
      actions={hasAccess("admin") && <button onClick={openScrub}>Scrub</button>}
    >
      <Loaded from={polled} what="the storage usage">
        {(usage) => <Usage usage={usage} />}
      </Loaded>
      <Loaded from={damage} what="the damage">
        {(report) => <Integrity damage={report} />}
      </Loaded>
    </Page>
  );
}
