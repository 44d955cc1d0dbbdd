//! Ends a stream that may be wrong about a partition, where no reload replaces it (rule F6i).
//!
//! # F6i. Before PostgreSQL 15, an attached partition needs a snapshot and a new stream
//!
//! These versions decide once per stream whether a table is published. An attach also causes a dead
//! letter, because the reload lacks the rows that came and went. For the same reason, `insert_only`
//! refuses partitioned tables.
//!
//! *Without it:* a table is written and then attached, and the stream omits all of its later
//! changes.

use std::collections::BTreeSet;

use super::checkpoint::Checkpoint;
use super::published_table::PublishedTable;

#[derive(Default)]
pub(super) struct Attachments {
    /// The position of the stream's first commit.
    first_commit: Option<u64>,
    /// The object ids of the tables whose first snapshot contains a transaction of the stream.
    overlapped: BTreeSet<u32>,
}

impl Attachments {
    /// Returns whether the transaction that begins needs a new stream, because this one began
    /// before a first snapshot or `restart_lsn`. The first never does, so streams make progress.
    pub(super) fn needs_restart(
        &mut self,
        tables: &[PublishedTable],
        checkpoint: &Checkpoint,
        restart_lsn: Option<u64>,
        commit_lsn: u64,
        xid: u32,
    ) -> bool {
        for published in tables.iter().filter(|one| one.table.stream_ignores_attach) {
            let overlap = checkpoint.tables[&published.id].overlap.as_ref();
            if overlap.is_some_and(|overlap| overlap.contains(commit_lsn, xid)) {
                self.overlapped.insert(published.table.oid);
            } else if self.overlapped.contains(&published.table.oid) {
                return true;
            }
        }
        let first_commit = *self.first_commit.get_or_insert(commit_lsn);
        restart_lsn.is_some_and(|lsn| first_commit < lsn && lsn <= commit_lsn)
    }
}
