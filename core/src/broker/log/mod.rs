//! A partition's log on this node, and the state derived from its committed entries.
//!
//! An entry is appended (it has an index and an offset, in memory), persisted (synced to this
//! node's disk), committed (every ISR member has it), and then applied. Only committed entries
//! change the state. The ids and offsets of uncommitted entries are tracked separately, and rebuilt
//! from the log. The `replication` module decides what is committed.
//!
//! ```text
//!  deleted_below     first        commit      persisted       last
//!        |  trimmed    |   applied   |   durable   |  in memory  |
//!                                    |<----- uncommitted ------->|
//! ```
//!
//! An index numbers every entry, from 1. An offset numbers only messages, from 0: a control record
//! takes none, and a pack takes one for each of its messages.
//!
//! # Guarantees
//!
//! - Indexes are consecutive. Epochs, offsets and times never decrease along the log.
//! - Truncation never removes a committed entry, so the state never has to be rolled back.
//! - Old entries are deleted only together with a checkpoint that does not need them.
//!
//! # Where to read on
//!
//! `pack`, `append` and `follower_log` add entries on a leader and on a follower. `state` applies
//! them, `checkpoint` stores the result, and `recovery` loads it after a restart. Nothing here does
//! I/O: changes reach the disk as a [`WriteBatch`].

mod active_producers;
mod addressed;
mod append;
mod archive_horizon;
mod backfill;
mod bounds;
mod cache;
mod carried;
mod checkpoint;
mod committed_offset;
mod compacted_state;
mod compaction;
mod compaction_round;
mod compaction_scans;
mod control;
mod copies;
mod create_times;
mod cursor;
mod cursor_change;
mod dedup;
mod delta;
mod entry;
mod epoch_cache;
mod follower_log;
mod frame;
mod gap;
mod holes;
mod id_list;
mod id_queue;
mod image;
mod lag;
mod lanes;
mod leases;
mod lost_ids;
mod manifest;
mod message;
mod ownership;
mod pack;
mod partial_transactions;
mod pending_cursors;
mod producer_entries;
mod producers;
mod publish;
mod range_set;
mod ranges;
mod recovery;
mod remote;
mod segment;
mod state;
mod survivor_block;
mod survivors;
mod time_index;
mod transaction_peers;
mod transaction_scan;
mod transactions;
mod write_batch;
mod writers;

use std::collections::{BTreeMap, VecDeque};

pub use active_producers::ActiveProducer;
pub(crate) use addressed::{REDRIVEN_ID_PREFIX, is_copy_id_text, recipient_in};
pub use addressed::{REDRIVEN_TO, copy_id, is_copy_id};
pub(crate) use append::DedupStatus;
use backfill::BackfillState;
pub use bounds::{Isolation, LogBounds};
pub(crate) use cache::{CacheRead, EntryCache, EvictOutcome};
pub use carried::{CARRIED_BYTES_MAX, CarriedFrame, CarriedMessage};
pub(crate) use checkpoint::BadCheckpoint;
pub use checkpoint::{Checkpoint, is_intact_checkpoint};
pub use committed_offset::{CommitStamp, CommittedOffset, OFFSET_METADATA_BYTES_MAX, OffsetRecord};
pub use compaction::{Compaction, CompactionOptions};
pub(crate) use compaction_round::CompactionRound;
pub use compaction_scans::CompactionScans;
pub use control::{Attempt, ControlRecord};
pub(crate) use copies::Copied;
pub use cursor::CURSOR_RUNS_MAX;
pub(crate) use cursor::Cursor;
pub(crate) use dedup::{DedupWindow, Eviction};
pub use dedup::{WINDOW_IDS_MAX, WINDOW_MILLIS_MAX};
pub(crate) use delta::{DeltaKind, StateDelta};
pub use entry::{
    BadEntry, Body, HEADER_BYTES, Header, PAYLOAD_BYTES_MAX, RECORD_BYTES_MAX, Record, Timing,
    drop_partial_batch, peek_offset,
};
pub use epoch_cache::EPOCHS_MAX;
pub(crate) use epoch_cache::{Divergence, find_divergence};
pub use frame::{BatchPosition, Envelope};
pub(crate) use gap::Gap;
pub use id_list::{DedupRecord, IdList};
use id_queue::{IdQueue, PREFETCHED_IDS};
pub use image::{BadImage, PartitionImage, TransactionId};
pub(crate) use lag::Lag;
pub(crate) use lanes::Lanes;
pub use lanes::{LaneBatch, LaneId, MovedLane};
pub use leases::{LeaseChange, LeaseState};
pub use manifest::Manifest;
pub use message::{AppendOptions, Message, MessageKey, TombstoneCopy, WriterBatch, WriterSequence};
pub(crate) use ownership::Ownership;
pub use ownership::{Assignment, CursorChange, CursorChangeKind};
pub use pack::{KafkaBatch, KafkaTimes, PACK_MESSAGES_MAX, Pack};
pub(crate) use pack::{PACK_MESSAGE_BYTES_MAX, Packing, Run, Staged};
pub use partial_transactions::{AbortScan, PartialTransactions, RestoredTransactions};
use pending_cursors::PendingCursors;
pub use producers::PRODUCERS_MAX;
use producers::Producers;
pub use publish::{Period, PublishOptions, PublishRequest, RedriveConditions};
pub(crate) use range_set::RangeSet;
pub(crate) use ranges::{Barrier, INHERITANCE_IDS_MAX, INHERITANCE_PRODUCERS_MAX};
pub use ranges::{
    BarrierList, Cession, Inheritance, MovedId, MovedSequence, Original, RangeRecord,
    UNPASSED_BARRIERS_MAX,
};
pub use recovery::Recovery;
pub use remote::{LocalLogStart, SEGMENTS_MAX};
pub use segment::{CompactionId, Segment};
pub(crate) use state::State;
pub use state::{DELAYED_MAX, DUE_KEPT};
pub use survivor_block::{move_entry, read_survivors};
pub use survivors::{BlockSummary, CompactionRecord};
pub(crate) use survivors::{SurvivorBlock, Survivors};
pub use time_index::BLOCKS_MAX;
pub(crate) use time_index::TimeIndex;
pub use transaction_scan::{SegmentScan, TransactionScan};
pub use transactions::{
    LatestTransaction, MarkerKind, OPEN_TRANSACTIONS_MAX, TRANSACTION_RANGES_MAX, TransactionMarker,
};
pub use write_batch::WriteBatch;
use writers::WriterState;
pub use writers::{TASK_WRITERS_MAX, WRITERS_MAX};

use crate::cluster::metadata::Partition;
use crate::error::ReadFailure;
use crate::ids::{EntryIndex, Epoch, Offset, PartitionId, ProducerId, SubscriptionId};
use crate::small_limits::Limit;
use crate::time::WallTime;
use crate::zoo::is_planted;

/// This node's role for a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    /// Not the leader: no metadata view has named this node as leader, or another node's epoch has
    /// begun.
    Idle,
    /// The leader in `epoch`. It serves once the entry `start` is committed.
    Leading { epoch: Epoch, start: EntryIndex },
}

/// One partition's log and state.
///
/// Invariants, checked by [`Replica::check`]: (1) `commit` ≤ `persisted` ≤ the last entry; (2) the
/// state is applied up to `commit`; (3) `uncommitted` holds exactly the entries above `commit`; (4)
/// `uncommitted_ids` holds exactly their ids; (5) a backfill ends at the installed snapshot.
#[derive(Debug)]
pub struct Replica {
    pub(crate) id: PartitionId,
    pub(crate) role: Role,
    pub(crate) state: State,
    pub(crate) cache: EntryCache,
    pub(crate) damaged: Option<ReadFailure>,
    /// The recovery that `damaged` has stopped, if the missing entries would let it go on.
    pub(crate) suspended: Option<Box<Recovery>>,
    pub(crate) holes: holes::Holes,
    /// Whether recovery has replayed the whole log in place of a corrupt checkpoint.
    is_rebuilt: bool,
    /// The last entry that is durable on this node.
    persisted: EntryIndex,
    next: NextEntry,
    last_epoch: Epoch,
    uncommitted: VecDeque<StateDelta>,
    uncommitted_ids: IdQueue<Offset, UNCOMMITTED_CAPACITY>,
    /// Producer sequence numbers of the uncommitted messages.
    uncommitted_sequences: Producers,
    /// The writers that have uncommitted batches, with those batches included.
    uncommitted_writers: BTreeMap<ProducerId, WriterState>,
    pending_cursors: PendingCursors,
    /// The last entry that the recovery has read.
    last_replayed: EntryIndex,
    checkpointed: CheckpointTracker,
    /// Entries below this index were deleted from disk.
    pub(crate) deleted_below: EntryIndex,
    /// The first entry that a catching-up follower needs. The log is kept from here on.
    pinned_from: Option<EntryIndex>,
    /// The first entry that a backup needs.
    backup_pin: Option<EntryIndex>,
    /// The last entry that may be committed or acknowledged, while a backup holds the partition.
    pub(crate) commit_limit: Option<EntryIndex>,
    /// Set while the entries below an installed snapshot are being backfilled.
    backfill: Option<BackfillState>,
}

/// The position of the next entry to be appended.
#[derive(Clone, Copy, Debug, Hash)]
struct NextEntry {
    index: EntryIndex,
    offset: Offset,
    /// The earliest time that the entry may have.
    time: WallTime,
}

impl NextEntry {
    fn after(delta: &StateDelta) -> Self {
        Self { index: delta.index.next(), offset: delta.end(), time: delta.time }
    }

    fn after_applied(state: &State) -> Self {
        Self { index: state.applied.next(), offset: state.end, time: state.time }
    }
}

/// Tracks when the next checkpoint is due.
#[derive(Clone, Copy, Debug, Default)]
struct CheckpointTracker {
    /// The last entry that the last checkpoint covers.
    at: EntryIndex,
    bytes_since: usize,
    /// The size of the last checkpoint that this process wrote.
    state_bytes: usize,
    /// Whether the next write must include a checkpoint.
    due: bool,
}

/// Capacity that `uncommitted_ids` keeps when it shrinks.
const UNCOMMITTED_CAPACITY: usize = 2_048;
/// The capacity, in entries or ids, up to which an empty queue is not worth freeing.
const IDLE_CAPACITY: usize = 8;
/// Bytes of entries after which a checkpoint is due.
const CHECKPOINT_BYTES: Limit<usize> = Limit::new(16 << 20, "checkpoint-bytes", &[300, 5_000]);
/// The size of trimmed entries from which their ids move into the checkpoint: in all, and per id
/// in the dedup window. An id takes about 35 bytes there.
const PINNED_BYTES_MIN: u64 = 1 << 20;
const PINNED_BYTES_PER_ID: u64 = 256;

/// Checkpoint size above which the next periodic checkpoint waits until about as many bytes of
/// entries have been committed. This limits write amplification.
const SMALL_STATE_BYTES: Limit<usize> = Limit::new(64 << 10, "small-state-bytes", &[1, 200]);
/// State size above which a partition rejects publishes. The headroom lets consumers acknowledge
/// the existing backlog before the state becomes too large to store or send.
pub(crate) const STATE_BYTES_FULL: usize = crate::wire::STATE_BYTES_MAX / 4;

impl Replica {
    /// Creates a replica with an empty log.
    pub(crate) fn empty(id: PartitionId) -> Self {
        Self::recovered(id, State::default(), Vec::new(), None, None)
    }

    /// Creates a replica from a state and the uncommitted entries that follow it.
    fn recovered(
        id: PartitionId,
        state: State,
        deltas: Vec<StateDelta>,
        damaged: Option<ReadFailure>,
        backfill: Option<BackfillState>,
    ) -> Self {
        let (next, last_epoch) = match deltas.last() {
            Some(last) => (NextEntry::after(last), last.epoch),
            None => (NextEntry::after_applied(&state), state.epoch),
        };
        let last = EntryIndex(next.index.0 - 1);
        assert_eq!(
            last.0,
            state.applied.0 + deltas.len() as u64,
            "the recovered log of partition {id} must continue its state without gaps"
        );

        let bytes_since = deltas.iter().map(|delta| delta.bytes as usize).sum();
        let checkpointed =
            CheckpointTracker { at: state.applied, bytes_since, ..CheckpointTracker::default() };
        let deltas = deltas.into();
        let mut replica = Self {
            id,
            role: Role::Idle,
            state,
            cache: EntryCache::default(),
            damaged,
            suspended: None,
            holes: holes::Holes::default(),
            is_rebuilt: false,
            persisted: last,
            next,
            last_epoch,
            uncommitted: deltas,
            uncommitted_ids: IdQueue::default(),
            uncommitted_sequences: Producers::default(),
            uncommitted_writers: BTreeMap::new(),
            pending_cursors: PendingCursors::default(),
            last_replayed: last,
            checkpointed,
            deleted_below: EntryIndex(0),
            pinned_from: None,
            backup_pin: None,
            commit_limit: None,
            backfill,
        };
        replica.rebuild_uncommitted();
        replica
    }

    /// The partition's id.
    #[must_use]
    pub fn id(&self) -> PartitionId {
        self.id
    }

    /// The corruption that has stopped the recovery, if any. Such a replica does not lead.
    #[must_use]
    pub fn damaged(&self) -> Option<&ReadFailure> {
        self.damaged.as_ref()
    }

    /// The last entry of the log, committed or not.
    #[must_use]
    pub fn last(&self) -> EntryIndex {
        EntryIndex(self.next.index.0 - 1)
    }

    /// The time of the last entry.
    #[must_use]
    pub fn time(&self) -> WallTime {
        self.next.time
    }

    /// The last entry that this replica knows to be committed.
    #[must_use]
    pub fn commit(&self) -> EntryIndex {
        self.state.applied
    }

    /// Whether the committed entries acknowledge a message for a subscription, for invariant
    /// checkers. `None` if the subscription has no cursor here.
    #[must_use]
    pub fn is_acknowledged(&self, id: &SubscriptionId, offset: Offset) -> Option<bool> {
        self.state.cursors.get(id).map(|cursor| cursor.contains(offset))
    }

    /// The offset of the next message to be appended.
    pub(crate) fn log_end(&self) -> Offset {
        self.next.offset
    }

    /// Whether this replica leads and its `Start` entry is committed, so it may serve requests.
    pub(crate) fn serving(&self) -> bool {
        matches!(self.role, Role::Leading { start, .. } if start <= self.commit())
    }

    /// Whether this replica leads, so it may append entries.
    pub(crate) fn leading(&self) -> bool {
        matches!(self.role, Role::Leading { .. })
    }

    /// The leader's epoch, or that of the last applied entry if this replica does not lead.
    pub(crate) fn epoch(&self) -> Epoch {
        match self.role {
            Role::Idle => self.state.epoch,
            Role::Leading { epoch, .. } => epoch,
        }
    }

    /// Becomes the leader and appends the `Start` entry.
    pub(crate) fn lead(
        &mut self,
        partition: &Partition,
        note: ControlRecord,
        now: WallTime,
    ) -> Record {
        assert!(self.damaged.is_none(), "a corrupt replica cannot lead: {:?}", self.damaged);

        // An epoch and an index must name one entry (rule P2). A leader that resumed an epoch could
        // reuse the index of an entry that it lost in a crash, and that a follower still has.
        assert!(
            partition.epoch > self.last_epoch || is_planted("epoch-resumed"),
            "epoch {} of partition {} is not above its last entry's epoch {}",
            partition.epoch,
            self.id,
            self.last_epoch,
        );

        self.role = Role::Leading { epoch: partition.epoch, start: self.next.index };
        self.append_note(note, now)
    }

    /// Records that the log is durable on this node up to `index`.
    pub(crate) fn persist(&mut self, index: EntryIndex) {
        assert!(
            index <= self.last(),
            "persisted index {index} is beyond the last entry {}",
            self.last()
        );
        assert!(
            index >= self.persisted,
            "persisted index {index} is below the previous one, {}",
            self.persisted
        );
        self.persisted = index;
    }

    /// Whether all entries are committed, and a burst has left their queues with spare capacity.
    pub(crate) fn has_spare_queues(&self) -> bool {
        // One pack has many ids.
        let capacity = self.uncommitted.capacity().max(self.uncommitted_ids.capacity());
        self.uncommitted.is_empty() && capacity > IDLE_CAPACITY
    }

    pub(crate) fn release_spare_queues(&mut self) {
        self.uncommitted.shrink_to_fit();
        self.uncommitted_ids.release_spare();
    }

    /// Applies and returns the next entry, if it is at or below `commit`.
    pub(crate) fn apply_next(&mut self, commit: EntryIndex) -> Option<StateDelta> {
        let delta = self.uncommitted.pop_front_if(|delta| delta.index <= commit)?;
        if delta.index.0.is_multiple_of(PREFETCHED_IDS as u64) {
            let next = self.uncommitted.iter().take(PREFETCHED_IDS);
            self.state.dedup.prefetch(next.filter_map(StateDelta::id));
        }
        self.apply_to_state(&delta);

        // The state now covers this entry, so the tables of uncommitted entries can forget it.
        self.untrack_writer(&delta);
        self.pending_cursors.on_applied(&delta);
        match &delta.kind {
            DeltaKind::Message(..) => {
                let mut is_reused = false;
                for message in delta.identified() {
                    let known = self.uncommitted_ids.pop_if(message.id);
                    is_reused |= known.is_some_and(|last| last != message.offset);
                    if let Some(sequence) = message.sequence {
                        self.uncommitted_sequences.remove(sequence, message.offset);
                    }
                }
                if is_reused {
                    // The id was reused after it left the dedup window, and is still uncommitted.
                    self.rebuild_uncommitted();
                }
            }
            DeltaKind::Control(note)
                if *note == ControlRecord::NO_OP && !is_planted("no-op-checkpoints") => {}
            // Checkpoint soon, so that the removed entries can be deleted from disk.
            DeltaKind::Control(
                ControlRecord::Trim { .. }
                | ControlRecord::TrimCarrying { .. }
                | ControlRecord::TrimCarryingAppended { .. }
                | ControlRecord::Released { .. },
            ) => {
                self.checkpointed.due = true;
            }
            DeltaKind::Control(_) => {}
        }

        if delta.index == self.last_replayed {
            // A replay makes these buffers far larger than the partition's traffic does.
            self.uncommitted.shrink_to_fit();
            self.rebuild_uncommitted();
        }

        self.end_obsolete_backfill();
        if self.has_pending_deletion() && !self.is_pinned_by_dedup() && self.pinned().is_none() {
            // The dedup window no longer needs the removed entries.
            self.checkpointed.due = true;
        }
        if self.has_pending_deletion() && self.begins() > self.checkpointed.at.next() {
            // A recovery would replay entries that are no longer verified or repaired.
            self.checkpointed.due = true;
        }
        Some(delta)
    }

    /// Applies an entry, and asks for a checkpoint if a clean-up has halved the time index and the
    /// producers. An idle partition would otherwise load its large checkpoint at every start.
    fn apply_to_state(&mut self, delta: &StateDelta) {
        let is_clean_up = matches!(
            delta.kind,
            DeltaKind::Control(
                ControlRecord::ThinTimeIndex { .. } | ControlRecord::ExpireProducers { .. }
            )
        );
        let cost_before = is_clean_up.then(|| self.state.trim_cost());
        self.state.apply(delta);
        if cost_before.is_some_and(|before| self.state.trim_cost() < before / 2) {
            self.checkpointed.due = true;
        }
    }

    /// Returns a checkpoint to write with the next entries, if one is due.
    fn checkpoint(&mut self, entries_max: u64) -> Option<Checkpoint> {
        let CheckpointTracker { at, bytes_since, state_bytes, due } = self.checkpointed;
        let entries = self.commit().0 - at.0;
        let has_grown = entries >= entries_max || CHECKPOINT_BYTES.is_reached(bytes_since);
        // A checkpoint rewrites the whole state, so a large state waits for as many bytes of log.
        // Saved ids wait for more: they are there because the partition is busy.
        let cost = || state_bytes.max(PINNED_BYTES_PER_ID as usize * self.state.dedup.saved_len());
        let is_worthwhile = has_grown && bytes_since + SMALL_STATE_BYTES.get() >= cost();
        let is_wanted = due || (entries > 0 && is_worthwhile);
        if !self.may_checkpoint() || !is_wanted {
            return None;
        }

        let checkpoint = self.state.checkpoint(self.id);
        let at = self.commit();
        let state_bytes = checkpoint.bytes.len();
        self.checkpointed = CheckpointTracker { at, state_bytes, ..CheckpointTracker::default() };
        Some(checkpoint)
    }

    /// The size of the entries that were appended since the last checkpoint.
    pub(crate) fn bytes_since_checkpoint(&self) -> usize {
        self.checkpointed.bytes_since
    }

    /// The size of the last checkpoint.
    pub(crate) fn state_bytes(&self) -> usize {
        self.checkpointed.state_bytes
    }

    /// Whether the state is too large to accept more messages.
    pub(crate) fn is_state_full(&self) -> bool {
        // The estimate notices that the state has shrunk since the last checkpoint.
        self.state_bytes() > STATE_BYTES_FULL && self.state.bytes_estimate() > STATE_BYTES_FULL
    }

    /// Builds a write batch of these entries, with a checkpoint if one is due.
    pub(crate) fn write(&mut self, records: Vec<Record>, checkpoint_entries: u64) -> WriteBatch {
        let checkpoint = self.checkpoint(checkpoint_entries);
        let cut = checkpoint.as_ref().and_then(|checkpoint| self.advance_deletion(checkpoint));
        WriteBatch { records, checkpoint, cut, ..WriteBatch::of(self.id) }
    }

    /// Advances and returns the index below which entries can be deleted from disk, given what
    /// `checkpoint` and catching-up followers need. Returns `None` if the index is unchanged.
    fn advance_deletion(&mut self, checkpoint: &Checkpoint) -> Option<EntryIndex> {
        // Recovery rebuilds the dedup window from `checkpoint.from` on, which may lie among the
        // entries that retention has already trimmed.
        let cut = self.first().min(checkpoint.from);
        let cut = self.pinned().map_or(cut, |pinned| cut.min(pinned));
        if cut <= self.deleted_below.max(EntryIndex(1)) {
            return None;
        }
        self.deleted_below = cut;
        Some(cut)
    }

    /// Keeps the log from this entry on for a catching-up follower; `None` releases it.
    pub(crate) fn pin_from(&mut self, pinned: Option<EntryIndex>) {
        self.pinned_from = pinned;
    }

    /// Keeps the log from this entry on for a backup; `None` releases it.
    pub(crate) fn pin_for_backup(&mut self, pinned: Option<EntryIndex>) {
        let was_pinned = std::mem::replace(&mut self.backup_pin, pinned).is_some();
        // Entries are deleted only with a checkpoint.
        self.checkpointed.due |= was_pinned && self.has_pending_deletion();
    }

    fn pinned(&self) -> Option<EntryIndex> {
        self.pinned_from.into_iter().chain(self.backup_pin).min()
    }

    /// Lowers an index to the last entry that a backup lets the leader commit (rule BK1).
    pub(crate) fn within_commit_limit(&self, index: EntryIndex) -> EntryIndex {
        self.commit_limit.map_or(index, |limit| index.min(limit))
    }

    /// Whether trimmed or evicted entries still take up disk space.
    pub(crate) fn has_pending_deletion(&self) -> bool {
        self.first() > self.deleted_below.max(EntryIndex(1))
    }

    /// Whether recovery still needs trimmed or evicted entries to rebuild the dedup window.
    pub(crate) fn is_pinned_by_dedup(&self) -> bool {
        self.state.dedup.first().is_some_and(|first| first < self.first())
    }

    pub(crate) fn set_feature_level(&mut self, level: u32) {
        self.state.may_write_optional_parts = level >= crate::level::SAFE_DEFAULTS_LEVEL;
    }

    /// Moves the ids of trimmed or evicted entries into the checkpoint, if that frees much more
    /// space than it takes, or if any space is needed.
    pub(crate) fn unpin_trimmed(&mut self, needs_space: bool) {
        if !self.is_pinned_by_dedup() || self.is_filling() {
            return;
        }
        let first = self.first();
        let dedup = &mut self.state.dedup;
        let worthwhile = PINNED_BYTES_MIN.max(PINNED_BYTES_PER_ID * dedup.len() as u64);
        if needs_space || dedup.pinned_bytes(first) >= CHECKPOINT_BYTES.resized(worthwhile).get() {
            dedup.save_below(first);
            self.checkpointed.due = true;
        }
    }

    /// Requests a checkpoint with the next write. Returns whether one was already requested.
    pub(crate) fn request_checkpoint(&mut self) -> bool {
        std::mem::replace(&mut self.checkpointed.due, true)
    }

    /// Whether a checkpoint is requested and can be written.
    pub(crate) fn is_checkpoint_due(&self) -> bool {
        self.checkpointed.due && self.may_checkpoint()
    }

    fn may_checkpoint(&self) -> bool {
        // In both cases the dedup window may lack older entries. A checkpoint would record that
        // shorter window as the one to rebuild.
        !self.lacks_required_entries() && self.damaged.is_none()
    }

    /// Returns the corruption to report for an entry that is not on disk; `None` if the entry was
    /// removed on purpose.
    pub(crate) fn missing(&self, index: EntryIndex) -> Option<ReadFailure> {
        let is_kept = (self.begins()..=self.persisted).contains(&index);
        if !is_kept || self.ignores_backfill() {
            return None;
        }
        Some(ReadFailure { partition: self.id, index, reason: "the entry is missing".to_owned() })
    }

    /// Whether a backfilling replica treats its missing entries as removed (a planted bug).
    pub(crate) fn ignores_backfill(&self) -> bool {
        self.is_filling() && is_planted("tail-may-lead")
    }

    /// The first entry that is retained on disk.
    #[must_use]
    pub fn first(&self) -> EntryIndex {
        self.state.first_local().unwrap_or(EntryIndex(1))
    }

    /// The next entry to upload to the object store.
    pub(crate) fn next_archived(&self) -> EntryIndex {
        self.state.archive.next(self.state.first_retained())
    }

    /// Approximate bytes of entries retained on disk.
    pub(crate) fn local_bytes(&self) -> u64 {
        self.state.time_index.bytes_from(self.first()) + self.state.survivors.bytes()
    }

    /// The approximate time of the oldest message on disk.
    pub(crate) fn oldest_local_time(&self) -> Option<WallTime> {
        let has_survivors = self.state.survivors.has_blocks();
        let oldest = if has_survivors { self.next_archived() } else { self.first() };
        self.state.time_index.time_at(oldest)
    }

    /// Whether no retained entry is older than `at`.
    pub(crate) fn begins_at_or_after(&self, at: WallTime) -> bool {
        self.state.time_index.first_time().is_none_or(|begins| at <= begins)
    }

    /// Reads committed messages from `from` on, if they are in memory. Packs are returned whole.
    pub(crate) fn read(&self, from: Offset, count_max: usize, bytes_max: usize) -> CacheRead {
        if from >= self.state.end {
            return CacheRead::Hit(Vec::new());
        }
        if self.state.carried.contains(from) {
            return CacheRead::Hit(self.state.carried.read(self.id, from, count_max, bytes_max));
        }
        // A follower still caches compacted entries, but no longer knows which were aborted.
        if (self.state.start..self.state.survivors.end_offset()).contains(&from) {
            return CacheRead::Miss;
        }
        self.cache.read(from, self.commit(), count_max, bytes_max)
    }

    /// A hash of the state, equal on all replicas with the same commit index.
    #[must_use]
    pub fn state_digest(&self) -> u64 {
        self.state.digest()
    }

    /// Checks the invariants. The simulator calls this after every step.
    pub(crate) fn check(&self) -> Result<(), String> {
        if let Some(backfill) = &self.backfill {
            backfill.check().map_err(|kind| format!("(5) {kind}"))?;
        }
        if self.commit() > self.persisted {
            return Err(format!(
                "commit index {} exceeds the last persisted index {}",
                self.commit(),
                self.persisted
            ));
        }
        let above = self.last().0 - self.commit().0;
        if self.uncommitted.len() as u64 != above {
            return Err(format!(
                "expected one state delta per uncommitted entry, but found {} for {above} entries",
                self.uncommitted.len()
            ));
        }
        if self.uncommitted.front().is_some_and(|delta| delta.index != self.commit().next()) {
            return Err(format!(
                "the first uncommitted entry must directly follow commit index {}",
                self.commit()
            ));
        }
        self.uncommitted_ids.check()?;
        self.state.dedup.check()?;
        self.state.lanes.check()?;
        self.state.producers.check()?;
        self.state.ranges.check(self.state.end)?;
        self.state.writers.check()?;
        self.state.time_index.check()?;
        self.state.check_carried()?;
        self.state.survivors.check(self.commit(), self.state.end)?;
        self.state.cursors.values().try_for_each(Cursor::check)
    }
}
