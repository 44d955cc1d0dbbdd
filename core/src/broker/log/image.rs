//! A partition's state as a backup holds it, and its adaptation to a restored partition.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use bytes::Bytes;

use super::control::ControlRecord;
use super::entry::{Body, Record};
use super::segment::Segment;
use super::state::State;
use super::transactions::MarkerKind;
use crate::cluster::remote::RemotePartition;
use crate::ids::{
    ChangeIndex, ClusterId, EntryIndex, Offset, PartitionId, ProducerId, SubscriptionId,
};
use crate::time::WallTime;

/// A producer, and the number of one of its transactions.
pub type TransactionId = (ProducerId, u64);

/// The error for bytes that are not a checkpoint of the partition.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the checkpoint is invalid: {0}")]
pub struct BadImage(String);

/// A partition's state at the cut of a backup.
#[derive(Debug)]
pub struct PartitionImage {
    id: PartitionId,
    state: State,
    /// The first entry from which the dedup window is rebuilt.
    window_first: Option<EntryIndex>,
}

impl PartitionImage {
    /// Reads a checkpoint.
    ///
    /// # Errors
    ///
    /// Fails if it is corrupt, or of another partition.
    pub fn open(id: PartitionId, checkpoint: &[u8]) -> Result<Self, BadImage> {
        let opened = State::open_without_log(id, checkpoint);
        let (state, window_first) = opened.map_err(|error| BadImage(error.to_string()))?;
        Ok(Self { id, state, window_first })
    }

    /// Makes the state retain no local copy of an archived entry, so that a backup holds it once.
    pub fn evict_archived(&mut self) {
        // Blocks of survivors may lie anywhere in the local log (rule K6).
        if !self.state.survivors.has_blocks() {
            self.state.archive.evict_below(self.state.applied.next());
        }
    }

    /// Returns the state as a snapshot, whose replica has yet to get its entries.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        self.state.encode_checkpoint(self.id, true, self.window_first).bytes
    }

    /// Returns the entries that a replica with this state has on its disk.
    #[must_use]
    pub fn local_entries(&self) -> RangeInclusive<EntryIndex> {
        let first = self.state.first_required();
        first.min(self.window_first.unwrap_or(first))..=self.state.applied
    }

    /// Returns the approximate size of the retained ones among them.
    #[must_use]
    pub fn local_bytes(&self) -> u64 {
        let state = &self.state;
        state.time_index.bytes_from(state.first_required()) + state.survivors.bytes()
    }

    /// Returns the archived segments and their locations, for a partition of `cluster`.
    #[must_use]
    pub fn segments(&self, cluster: ClusterId) -> Vec<(RemotePartition, Segment)> {
        let archive = &self.state.archive;
        let own = RemotePartition { cluster, partition: self.id };
        archive.segments().map(|one| (archive.home(one).unwrap_or(own), *one)).collect()
    }

    /// Returns the first retained offset, and that of the next message.
    #[must_use]
    pub fn offsets(&self) -> (Offset, Offset) {
        (self.state.start, self.state.end)
    }

    /// Returns the time of the newest message.
    #[must_use]
    pub fn newest(&self) -> Option<WallTime> {
        self.state.time_index.newest()
    }

    /// Returns the number of retained messages.
    #[must_use]
    pub fn messages(&self) -> u64 {
        let state = &self.state;
        let local = state.end.0 - state.first_local_offset().0;
        local.saturating_sub(state.removed_locally()) + state.archive.usage(state.start).messages
    }

    /// Returns the open transactions.
    pub fn open_transactions(&self) -> impl Iterator<Item = TransactionId> {
        let open = self.state.transactions.all().filter(|(_, latest, _)| latest.is_open);
        open.map(|(producer, latest, _)| (producer.clone(), latest.number))
    }

    /// Returns those of `transactions` that have ended here, each with the entry of its marker.
    #[must_use]
    pub fn ended_among(
        &self,
        transactions: &BTreeSet<TransactionId>,
    ) -> Vec<(TransactionId, EntryIndex)> {
        let ended = self.state.transactions.all().filter(|(_, latest, _)| !latest.is_open);
        let ended = ended.map(|(producer, latest, at)| ((producer.clone(), latest.number), at));
        ended.filter(|(id, _)| transactions.contains(id)).collect()
    }

    /// Returns whether an entry is the marker of a commit.
    #[must_use]
    pub fn is_commit_marker(record: &Record) -> bool {
        let Ok(Body::Note(ControlRecord::Transaction(marker))) = record.body() else {
            return false;
        };
        marker.kind == MarkerKind::Commit
    }

    /// Adapts the state to a partition that is restored without its coordinators (rule BK7). Open
    /// transactions abort, unless they are in `committed`. `resumed` gives the creation index of
    /// each subscription that keeps its position.
    pub fn isolate(
        &mut self,
        committed: &BTreeSet<TransactionId>,
        resumed: impl Fn(&SubscriptionId) -> Option<ChangeIndex>,
    ) {
        let end = self.state.end;
        let state = &mut self.state;
        state.transactions.settle(end, |id, number| committed.contains(&(id.clone(), number)));
        state.transaction_peers.clear();
        state.ranges.restore(end);
        let cursors = std::mem::take(&mut state.cursors).into_iter();
        let inherited = cursors.filter_map(|(id, cursor)| {
            let created = resumed(&id)?;
            Some((id, cursor.inherit(created, end)))
        });
        state.cursors = inherited.collect();
    }

    /// Moves the state to the partition `id`, whose own copies of the segments have these sizes.
    pub fn move_to(&mut self, id: PartitionId, object_bytes: &[u64]) {
        self.id = id;
        self.state.archive.adopt_copies(object_bytes);
    }
}
