import type { KeyRange, Partition, Topic } from "../../api/broker";
import { Card } from "../../components/Card";
import { Empty, Notice } from "../../components/States";
import { numberColumn, Table, withActionsIf } from "../../components/Table";
import { useActions } from "../../lib/actions";
import { byteRate, percent, plural, UNKNOWN } from "../../lib/format";
import { KeyBadges, usePartitionRates } from "./Partitions";
import { extent } from "./ranges";
import { openAutoSplit, openGrow, openMerge, openSplit } from "./resize";

const MOVES_LISTED_MAX = 5;
/** A smaller part of the key space has no room for its partition's number. */
const LABEL_PERCENT_MIN = 2.5;

function Span({ range, kind, label }: { range: KeyRange; kind: string; label?: number }) {
  const { start, size } = extent(range);
  return (
    <span class={kind} style={{ left: `${start}%`, width: `${size}%` }}>
      {size >= LABEL_PERCENT_MIN && label}
    </span>
  );
}

/** Draws the ranges of some partitions on the space of all key hashes. The table has the values. */
function KeyBar({ topic, only }: { topic: Topic; only?: Partition }) {
  const moves = topic.moves.filter(({ from, to }) => !only || [from, to].includes(only.partition));
  return (
    <div class={only ? "key-bar thin" : "key-bar"} aria-hidden="true">
      {(only ? [only] : topic.partitions).map(
        ({ id, partition, key_range, hot }) =>
          key_range && (
            <Span
              key={id}
              range={key_range}
              kind={hot ? "warn" : "info"}
              label={only ? undefined : partition}
            />
          ),
      )}
      {moves.map(({ key_range }) => (
        <Span key={key_range.first} range={key_range} kind="moving" />
      ))}
    </div>
  );
}

function Moves({ topic: { moves } }: { topic: Topic }) {
  if (moves.length === 0) return null;
  return (
    <Notice tone="info">
      <strong>{plural(moves.length, "move")} in progress.</strong>
      <ul>
        {moves.slice(0, MOVES_LISTED_MAX).map(({ from, to, key_range }) => (
          <li key={key_range.first}>
            {percent(extent(key_range).size)} of the keys, from partition {from} to partition {to}
          </li>
        ))}
      </ul>
    </Notice>
  );
}

function Actions({ topic, row: { partition, key_range } }: { topic: Topic; row: Partition }) {
  if (!key_range) return null;
  return (
    <span class="links">
      <button
        class="small"
        aria-label={`Split partition ${partition}`}
        onClick={() => openSplit(topic, partition)}
      >
        Split
      </button>
      <button
        class="small"
        aria-label={`Merge partition ${partition}`}
        onClick={() => openMerge(topic, partition, key_range)}
      >
        Merge
      </button>
    </span>
  );
}

function RangeTable({ topic, mayManage }: { topic: Topic; mayManage: boolean }) {
  const rateOf = usePartitionRates(topic.name);
  return (
    <Table<Partition>
      label="key ranges"
      rows={topic.partitions}
      id={(row) => row.id}
      empty={null}
      sortBy="Partition"
      columns={withActionsIf(mayManage, [
        {
          title: "Partition",
          value: (row) => row.partition,
          cell: (row) => (
            <>
              Partition {row.partition} <KeyBadges topic={topic} partition={row} />
            </>
          ),
        },
        {
          title: "Key range",
          value: ({ key_range }) => key_range && extent(key_range).start,
          cell: (row) => <KeyBar topic={topic} only={row} />,
        },
        {
          title: "Hashes",
          cell: ({ key_range }) =>
            key_range ? <code>{`${key_range.first}–${key_range.last}`}</code> : UNKNOWN,
        },
        numberColumn("Share", ({ key_range }) => (key_range ? extent(key_range).size : 0), percent),
        numberColumn("Published", rateOf, byteRate),
        { title: "Actions", isNumeric: true, cell: (row) => <Actions topic={topic} row={row} /> },
      ])}
    />
  );
}

export function KeyRanges({ topic }: { topic: Topic }) {
  const { routing, auto_split } = topic.config;
  const may = useActions({ topic: topic.name });
  const actions = may.manage && (
    <div class="row">
      {routing === "range" && (
        <button onClick={() => openAutoSplit(topic)}>
          Automatic splits: {auto_split ? "on" : "off"}
        </button>
      )}
      <button onClick={() => openGrow(topic)}>Add partitions</button>
    </div>
  );
  return (
    <Card title="Key ranges" actions={actions}>
      {routing === "modulo" ? (
        <Empty title="This topic has no key ranges">
          With modulo routing, a key's partition is its hash modulo the number of partitions. The
          topic can grow, but not split or merge.
        </Empty>
      ) : (
        <>
          <KeyBar topic={topic} />
          <Moves topic={topic} />
          <RangeTable topic={topic} mayManage={may.manage} />
        </>
      )}
    </Card>
  );
}
