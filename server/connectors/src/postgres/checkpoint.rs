//! The position of a PostgreSQL source, which the node stores with the source's messages.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use sprawl_core::tasks::connectors::{Gap, LogPosition, PartialTransaction, Reload, Timeline};
use tokio_postgres::types::PgLsn;

use super::fingerprint::Fingerprint;
use super::followed_partitions::FollowedPartitions;
use crate::error::ConnectorError;

/// The id of the table in the option `table`.
pub(super) const MAIN_TABLE: &str = "";
/// The maximum number of running transactions that a checkpoint records, for all tables together.
const RUNNING_MAX: usize = 5_000;
/// The maximum number of columns that a checkpoint lists singly, for all tables together.
const LISTED_COLUMNS_MAX: usize = 8_000;

#[derive(Serialize, Deserialize)]
enum StoredCheckpoint {
    /// A source with only [`MAIN_TABLE`]. Earlier releases read it, and skip the newer fields.
    V1(Box<SingleTable>),
    V2(Checkpoint),
}

#[derive(Serialize, Deserialize)]
struct SingleTable {
    #[serde(flatten)]
    log: LogPosition,
    #[serde(flatten)]
    table: TableProgress,
    #[serde(skip_serializing_if = "Option::is_none")]
    server_version: Option<i32>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Checkpoint {
    pub(super) log: LogPosition,
    pub(super) tables: BTreeMap<String, TableProgress>,
    /// The object ids of tables that have yet to leave the source's own publication.
    pub(super) removed: Vec<u32>,
    /// The major version of the server. Absent until the first check.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) server_version: Option<i32>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct TableProgress {
    /// The progress of the snapshot, until its last row is published.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) snapshot: Option<SnapshotProgress>,
    /// The position that marks the snapshot's rows, until the topic's older rows are deleted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) load_lsn: Option<u64>,
    /// The transactions that are in both the snapshot and the log, until the log has passed them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) overlap: Option<SnapshotOverlap>,
    /// The signature of the table's primary key when the table was added.
    pub(super) key: Vec<String>,
    pub(super) identity: Option<TableIdentity>,
    /// The publication at the last check. Absent until the first one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) publication: Option<PublicationVersion>,
    /// The table as the published rows reflect it. With snapshots, absent until the first check.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) fingerprint: Option<Fingerprint>,
    /// The stage of the snapshot, if it replaces outdated rows.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) reload: Option<Reload>,
    /// Whether the source has yet to report outdated rows or lost changes that no reload corrects.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) needs_report: bool,
    /// A hash of the options that chose the columns and rows.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) selection: Option<u64>,
    #[serde(default, skip_serializing_if = "FollowedPartitions::is_empty")]
    pub(super) partitions: FollowedPartitions,
}

/// The version of a publication's catalog row. Freezing, failovers and added tables preserve it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PublicationVersion {
    pub(super) xmin: u32,
    pub(super) owner: u32,
}

impl PublicationVersion {
    /// Returns whether the row was written, and no change of owner explains it. The options may
    /// then have omitted changes for a while, which leaves no trace in the stream.
    pub(super) fn was_altered_since(self, earlier: Self) -> bool {
        self.xmin != earlier.xmin && self.owner == earlier.owner
    }
}

/// The object ids of a table, and of the catalog entry that includes it in the publication.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct TableIdentity {
    pub(super) oid: u32,
    pub(super) membership: u32,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SnapshotProgress {
    /// The number of published rows.
    pub(super) rows: u64,
    /// The key of the last published row, or nothing before the first.
    pub(super) last_key: Vec<String>,
}

/// The transactions that were visible when the snapshot began. The slot is older than the
/// snapshot, so its log repeats some of them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SnapshotOverlap {
    /// The end of the log when the snapshot began.
    pub(super) lsn: u64,
    /// The lowest transaction id that no finished transaction had reached.
    xmax: u32,
    /// The lower ids whose transactions were still running.
    running: Vec<u32>,
    /// Whether it replaces no change: it has no snapshot, or is from an earlier release's reload.
    #[serde(default)]
    is_reload: bool,
}

impl Checkpoint {
    pub(super) fn encode(&self) -> Vec<u8> {
        let stored = match self.tables.get(MAIN_TABLE) {
            Some(table) if self.tables.len() == 1 && self.removed.is_empty() => {
                StoredCheckpoint::V1(Box::new(SingleTable {
                    log: self.log,
                    table: table.clone(),
                    server_version: self.server_version,
                }))
            }
            _ => StoredCheckpoint::V2(self.clone()),
        };
        serde_json::to_vec(&stored).expect("it can be serialized")
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self, ConnectorError> {
        match serde_json::from_slice(bytes) {
            Ok(StoredCheckpoint::V1(single)) => {
                let SingleTable { log, mut table, server_version } = *single;
                table.load_lsn = table.load_lsn.or(table.snapshot.is_some().then_some(log.lsn));
                let tables = BTreeMap::from([(MAIN_TABLE.to_owned(), table)]);
                Ok(Self { log, tables, removed: Vec::new(), server_version })
            }
            Ok(StoredCheckpoint::V2(checkpoint)) => Ok(checkpoint),
            Err(_) => Err(ConnectorError::fatal("the checkpoint has an unknown format")),
        }
    }

    pub(super) fn table_mut(&mut self, id: &str) -> &mut TableProgress {
        self.tables.get_mut(id).expect("a cursor's checkpoint has all of its tables")
    }

    /// Records that every transaction that committed before `lsn` has been published.
    pub(super) fn advance(&mut self, lsn: u64) {
        self.log.advance(lsn);
        for table in self.tables.values_mut() {
            table.overlap.take_if(|overlap| overlap.lsn <= lsn);
            table.partitions.advance(lsn);
        }
    }

    /// Condenses the fingerprints of the widest tables, so that any number of columns fits.
    pub(super) fn condense(&mut self) {
        let mut fingerprints: Vec<&mut Fingerprint> =
            self.tables.values_mut().filter_map(|table| table.fingerprint.as_mut()).collect();
        fingerprints.sort_by_key(|one| one.columns());
        let mut columns = 0;
        for fingerprint in fingerprints {
            columns += fingerprint.columns();
            if columns > LISTED_COLUMNS_MAX {
                fingerprint.condense();
            }
        }
    }

    /// Records that a table's snapshot begins or continues, while the log ends at `log_end`.
    pub(super) fn begin_snapshot(&mut self, id: &str, overlap: SnapshotOverlap, log_end: u64) {
        self.log.depend_on(log_end);
        let overlaps = self.tables.values().filter_map(|table| table.overlap.as_ref());
        let running = overlaps.map(|one| one.running.len()).sum::<usize>() + overlap.running.len();
        let table = self.table_mut(id);
        // A resumed snapshot keeps the first overlap: rows published then lack later changes.
        if table.snapshot.as_ref().is_some_and(|snapshot| snapshot.rows == 0) {
            // Without an overlap, changes are published although the snapshot has their effect.
            // A reload needs that: its snapshot lacks the rows that came and went (rule F6d).
            let replaces_changes = table.reload.is_none() && running <= RUNNING_MAX;
            table.overlap = replaces_changes.then_some(overlap);
        }
    }

    /// Returns whether the last counted change of a transaction, to the table `id`, is published.
    pub(super) fn has_published(&self, id: &str, change: PartialTransaction, xid: u32) -> bool {
        let overlap = self.tables[id].overlap.as_ref().filter(|overlap| !overlap.is_reload);
        self.log.has_published(change)
            || overlap.is_some_and(|it| it.contains(change.commit_lsn, xid))
    }

    /// Continues on a server's timeline, given the text of its history file.
    pub(super) fn follow(&mut self, new: Timeline, history: &str) -> Result<(), ConnectorError> {
        let ancestors = history.lines().filter_map(|line| {
            let mut fields = line.split_whitespace();
            let number = fields.next()?.parse::<u32>().ok()?;
            Some((number, u64::from(fields.next()?.parse::<PgLsn>().ok()?)))
        });
        let fork = self.log.follow(new, &ancestors.collect::<Vec<_>>());
        let fork = fork.map_err(|_| {
            ConnectorError::gap(
                Gap::AllTables,
                "the server lacks transactions that were already published: it is another system, \
                 was restored, or was promoted while it was behind",
            )
        })?;
        let Some(fork) = fork else { return Ok(()) };
        for table in self.tables.values_mut() {
            if let Some(overlap) = &mut table.overlap {
                overlap.lsn = overlap.lsn.min(fork);
            }
            if let Some(reload) = &mut table.reload {
                reload.follow(fork);
            }
        }
        Ok(())
    }
}

impl TableProgress {
    pub(super) fn is_loading(&self) -> bool {
        self.load_lsn.is_some()
    }

    /// Returns whether the table has a snapshot that waits for nothing.
    pub(super) fn can_load(&self) -> bool {
        self.is_loading() && self.reload.is_none_or(|stage| stage == Reload::Loading)
    }

    /// Returns whether a reload will replace all rows, and not only add those of new partitions.
    pub(super) fn is_reloading_all(&self) -> bool {
        self.reload.is_some() && self.partitions.loading.is_empty()
    }

    pub(super) fn has_due_reload(&self, lsn: u64) -> bool {
        self.reload.is_some_and(|stage| stage.is_due(lsn))
    }
}

impl SnapshotOverlap {
    /// Creates the overlap from full transaction ids. The log has only their low 32 bits.
    pub(super) fn new(lsn: u64, xmax: i64, running: &[i64]) -> Self {
        Self {
            lsn,
            xmax: xmax as u32,
            running: running.iter().map(|id| *id as u32).collect(),
            is_reload: false,
        }
    }

    /// Returns an overlap that only marks where a new stream must begin (rule F6i).
    pub(super) fn without_snapshot(&self) -> Self {
        Self { lsn: self.lsn, xmax: self.xmax, running: Vec::new(), is_reload: true }
    }

    pub(super) fn contains(&self, commit_lsn: u64, xid: u32) -> bool {
        let precedes_xmax = xid.wrapping_sub(self.xmax).cast_signed() < 0;
        commit_lsn < self.lsn && precedes_xmax && !self.running.contains(&xid)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RELEASED: &[u8] = br#"{"V1":{"lsn":16,"partial":{"commit_lsn":32,"changes":2},
        "snapshot":null,"overlap":{"lsn":64,"xmax":9,"running":[7]},"key":["id integer"]}}"#;

    #[test]
    fn released_checkpoint_keeps_its_meaning_and_its_form() {
        let checkpoint = Checkpoint::decode(RELEASED).expect("a known format");
        let has = |commit_lsn, changes, xid| {
            checkpoint.has_published(MAIN_TABLE, PartialTransaction::new(commit_lsn, changes), xid)
        };
        assert_eq!([has(15, 1, 9), has(32, 2, 9), has(48, 1, 8)], [true; 3]);
        assert_eq!([has(16, 1, 9), has(32, 3, 9), has(48, 1, 7)], [false; 3]);
        assert!(checkpoint.encode().starts_with(br#"{"V1":{"lsn":16,"partial":{"#));
        assert_eq!(Checkpoint::decode(&checkpoint.encode()), Ok(checkpoint));
    }

    #[test]
    fn only_the_first_snapshot_replaces_logged_changes() {
        for (reload, is_replaced) in [(None, true), (Some(Reload::Loading), false)] {
            let mut checkpoint = Checkpoint::decode(RELEASED).expect("a known format");
            let table = checkpoint.table_mut(MAIN_TABLE);
            table.snapshot = Some(SnapshotProgress::default());
            table.reload = reload;
            checkpoint.begin_snapshot(MAIN_TABLE, SnapshotOverlap::new(128, 20, &[]), 128);
            let change = PartialTransaction::new(96, 1);
            assert_eq!(checkpoint.has_published(MAIN_TABLE, change, 15), is_replaced);
        }
    }

    #[test]
    fn promotion_is_followed_unless_it_lost_a_published_change() {
        let mut checkpoint = Checkpoint::default();
        checkpoint.follow(Timeline::new(1, 1), "").expect("the first timeline");
        checkpoint.log.advance_within(PartialTransaction::new(0x20, 1));
        checkpoint.advance(0x50);
        let follow = |system: u64, history: &str| {
            let mut moved = checkpoint.clone();
            moved.follow(Timeline::new(system, 3), history).ok().map(|()| moved.log.lsn)
        };
        assert_eq!(follow(1, "1\t0/60\treason\n\n2\t0/70\treason"), Some(0x50));
        assert_eq!(follow(1, "1\t0/30\treason"), Some(0x30));
        assert_eq!(follow(1, "1\t0/20\treason"), None);
        assert_eq!(follow(2, "1\t0/60\treason"), None);
    }
}
