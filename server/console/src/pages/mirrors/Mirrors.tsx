import type { Mirror, Progress } from "../../api/mirrors";
import { Page } from "../../components/Page";
import { type Column, numberColumn } from "../../components/Table";
import { age } from "../../lib/format";
import { hasAccess } from "../../lib/session";
import { RecordList, textColumn } from "../security/parts";
import { statusColumns } from "../streams/status";
import { openCreateMirror } from "./actions";

export function lagColumns<T extends Progress>(): Column<T>[] {
  return [
    numberColumn("Lag", ({ lag_messages }) => lag_messages),
    numberColumn("Lag time", ({ lag_seconds }) => lag_seconds, age),
  ];
}

const COLUMNS: Column<Mirror>[] = [
  ...statusColumns<Mirror>("mirrors"),
  textColumn("Source", ({ source }) => source.join(", ")),
  textColumn("Topics", ({ topics }) => topics.join(", ")),
  ...lagColumns<Mirror>(),
];

export function Mirrors() {
  return (
    <Page
      title="Mirrors"
      about="Copies of other clusters' topics."
      actions={
        hasAccess("admin") && (
          <button class="primary" onClick={openCreateMirror}>
            Create mirror
          </button>
        )
      }
    >
      <RecordList<Mirror>
        url="mirrors"
        what="mirrors"
        id={({ name }) => name}
        filter={({ name, status, source, topics }) =>
          [name, status, ...source, ...topics].join(" ")
        }
        columns={COLUMNS}
      />
    </Page>
  );
}
