//! The partition state that results from applying committed entries.
//!
//! Applying an entry reads no clock: the only time is that of the entries. Decisions such as a trim
//! or a consumer's progress are made by the leader and written to the log as control records. So
//! all replicas reach the same state at the same index, and a new leader continues from it.
//!
//! Other entries may commit between a decision and its record. A record can therefore name a cursor
//! or messages that no longer exist, and applying it must tolerate that.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::hash::{Hash, Hasher};
use std::time::Duration;

use super::addressed::AddressedCopies;
use super::archive_horizon::ArchiveHorizon;
use super::carried::{Carried, CarriedMessage};
use super::checkpoint::Parts;
use super::committed_offset::{LatestCommit, OffsetRecord};
use super::control::ControlRecord;
use super::create_times::CreateTimes;
use super::cursor::Cursor;
use super::cursor_change::{self, RetainedLog};
use super::dedup::DedupWindow;
use super::delta::{DeltaKind, StateDelta};
use super::entry::Timing;
use super::epoch_cache::LeaderEpochCache;
use super::id_list::DedupRecord;
use super::lanes::Lanes;
use super::lost_ids::LostIds;
use super::message::WriterBatch;
use super::ownership::{CursorChange, CursorChangeKind};
use super::producers::Producers;
use super::range_set::RangeSet;
use super::ranges::{RangeRecord, RangeState};
use super::remote::{LocalLogStart, RemoteLog};
use super::segment::Segment;
use super::survivors::Survivors;
use super::time_index::TimeIndex;
use super::transaction_peers::TransactionPeers;
use super::transactions::Transactions;
use super::writers::Writers;
use crate::digest::Digest;
use crate::ids::{ChangeIndex, EntryIndex, Epoch, MessageId, Offset, Priority, SubscriptionId};
use crate::small_limits::Limit;
use crate::time::WallTime;
use crate::zoo::is_planted;

/// Maximum number of delayed messages per partition. Further ones are rejected.
pub const DELAYED_MAX: Limit<usize> = Limit::new(1_000_000, "delayed-messages", &[8, 32]);
/// Time for which retention spares a delayed message after it becomes due, so that busy consumers
/// still receive it.
pub const DUE_KEPT: Duration = Duration::from_secs(600);
/// Maximum number of recently due messages that a partition tracks; the newest are kept.
const RECENTLY_DUE_MAX: usize = DELAYED_MAX.normal();
/// Maximum number of message priorities that a partition tracks. Beyond it, the oldest messages get
/// normal priority.
const RANKED_MAX: usize = 1_000_000;
/// Maximum bytes that a range of offsets, an attempt or a delay takes in a checkpoint.
const ITEM_BYTES_MAX: usize = 24;
/// The number of producers and writers up to which their size in a checkpoint does not matter.
const FEW_PRODUCERS: Limit<usize> = Limit::new(32, "free-trim-items", &[1, 4]);

/// A partition's state. Only committed entries change it, each exactly once and in order.
#[derive(Clone, Debug, Default)]
pub(crate) struct State {
    pub(crate) applied: EntryIndex,
    pub(crate) epoch: Epoch,
    /// The first entry of each leader epoch, up to `applied`.
    pub(crate) epochs: LeaderEpochCache,
    pub(crate) time: WallTime,
    /// The first retained offset.
    pub(crate) start: Offset,
    /// The offset of the next message.
    pub(crate) end: Offset,
    /// The hash chain over all entries up to `applied`.
    pub(crate) chain: u64,
    pub(crate) cursors: BTreeMap<SubscriptionId, Cursor>,
    pub(crate) dedup: DedupWindow,
    pub(crate) lanes: Lanes,
    /// Replicas may differ in this, as they do in the damage that it records.
    pub(crate) lost_ids: Option<LostIds>,
    pub(crate) producers: Producers,
    pub(crate) writers: Writers,
    pub(crate) ranges: RangeState,
    pub(crate) transactions: Transactions,
    pub(crate) transaction_peers: TransactionPeers,
    /// Set once a Kafka producer has written to the partition.
    pub(crate) create_times: Option<Box<CreateTimes>>,
    /// Messages that are not due at `time`, ordered by due time.
    pub(crate) delayed: BTreeSet<(WallTime, Offset)>,
    /// Delayed messages that became due shortly before `time`, ordered by due time.
    pub(crate) recently_due: VecDeque<(WallTime, Offset)>,
    /// Delayed messages below `start` that subscriptions still receive.
    pub(crate) carried: Carried,
    /// Priorities other than normal, for messages that some cursor has yet to pass.
    pub(crate) priorities: BTreeMap<Offset, Priority>,
    /// The redriven copies for one consumer whose originals compaction cannot have removed.
    pub(crate) addressed: AddressedCopies,
    pub(crate) time_index: TimeIndex,
    pub(crate) archive: RemoteLog,
    /// Replicas may differ in this, because checkpoints may omit it. A missing or older horizon
    /// only keeps tombstones for longer.
    pub(crate) archive_horizon: Option<ArchiveHorizon>,
    /// The part of the log that was compacted without an object store.
    pub(crate) survivors: Survivors,
    /// Whether the state came from a snapshot and the entries below it are still missing.
    pub(crate) needs_backfill: bool,
    /// Whether the feature level lets checkpoints have `addressed` and `lost_ids`.
    pub(crate) may_write_optional_parts: bool,
    /// Tagged state for features above the base feature level. Empty until the cluster enables such
    /// features.
    pub(crate) parts: Parts,
}

impl State {
    /// Applies the next committed entry.
    pub(crate) fn apply(&mut self, delta: &StateDelta) {
        assert_eq!(delta.index, self.applied.next(), "entries must be applied in order");
        assert!(delta.epoch >= self.epoch, "epoch of {delta:?} is below {}", self.epoch);
        assert!(delta.follows(self.end), "offsets must have no gaps after {}: {delta:?}", self.end);

        // This moves the end only for a `Skip` record, which jumps over offsets.
        self.end = delta.offset;
        self.applied = delta.index;
        if delta.epoch > self.epoch {
            self.epoch = delta.epoch;
            self.epochs.push(delta.epoch, delta.index);
        }

        self.age_lost_ids(delta);
        self.lanes.apply(delta, self.time);

        // Entry times repeat while they are ahead of cluster time, and then make nothing due.
        let has_advanced = delta.time > self.time;
        self.time = delta.time;

        let mut chain = Digest::default();
        // The chain is stored and compared between nodes, so it does not go through `Hash`.
        for word in [self.chain, delta.epoch.0, delta.index.0, delta.checksum.into()] {
            chain.write_u64(word);
        }
        self.chain = chain.finish();

        self.account_entry(delta);
        self.dedup.apply(delta);
        match &delta.kind {
            DeltaKind::Message(..) => {
                self.end = delta.end();
                self.time_index.on_message(delta.time);
                for message in delta.identified() {
                    if let Some(sequence) = message.sequence {
                        self.producers.insert(sequence, message.offset);
                        self.producers.evict_excess();
                    }
                }
                if let Some(batch) = &delta.batch {
                    self.writers.apply(batch, delta.last());
                    let is_short = is_planted("abort-covers-part-of-pack") && delta.pack.is_some();
                    let short = is_short.then(|| WriterBatch { count: 1, ..(**batch).clone() });
                    self.transactions.on_batch(short.as_ref().unwrap_or(batch), delta.last());
                }
                if let Some(index) = &mut self.create_times {
                    index.push(delta.offset, delta.created, delta.bytes.into());
                }
                if let Some(recipient) = &delta.recipient {
                    self.addressed.push(delta.offset, recipient);
                }
                delta.timings().for_each(|(offset, timing)| self.schedule(offset, &timing));
            }
            DeltaKind::Control(note) => self.apply_control(note),
        }

        if has_advanced {
            self.mark_due(delta.time);
        }
        self.expire_recently_due(delta.time);
    }

    /// Moves the delayed messages that are due at `time` to `recently_due`.
    fn mark_due(&mut self, time: WallTime) {
        while let Some(&(due, offset)) = self.delayed.first()
            && due <= time
        {
            self.delayed.pop_first();
            self.recently_due.push_back((due, offset));
        }
    }

    fn expire_recently_due(&mut self, time: WallTime) {
        let cutoff = WallTime(time.0.saturating_sub(DUE_KEPT.as_millis() as u64));
        while let Some(&(due, _)) = self.recently_due.front()
            && (self.recently_due.len() > RECENTLY_DUE_MAX || due <= cutoff)
        {
            self.recently_due.pop_front();
        }
    }

    /// The messages that came due after `since` and by `now`, in no particular order.
    pub(crate) fn due_between(
        &self,
        since: WallTime,
        now: WallTime,
    ) -> impl Iterator<Item = Offset> {
        let still_delayed = self.delayed.range(..=(now, Offset(u64::MAX)));
        let all = self.recently_due.iter().chain(still_delayed);
        all.filter(move |(due, _)| *due > since).map(|&(_, offset)| offset)
    }

    /// The offset of the message with this id, if it is stored here and its id is remembered.
    pub(crate) fn find_message(&self, id: &MessageId) -> Option<Offset> {
        let hash = id.hash();
        let generated = || self.lanes.find(id, hash).filter(|known| known.partition.is_none());
        self.dedup.find(hash).or_else(|| Some(generated()?.offset))
    }

    /// The memory of the dedup window and the lanes, as a number of ids.
    pub(crate) fn remembered_ids(&self) -> usize {
        self.dedup.len() + self.lanes.weight()
    }

    /// The last stable offset: every message below it is committed or aborted for good.
    pub(crate) fn stable_end(&self) -> Offset {
        match self.transactions.first_undecided() {
            Some(first) if !is_planted("stable-offset-ignored") => first,
            Some(_) | None => self.end,
        }
    }

    /// The first offset that a subscription can receive: a carried message, or the log's start.
    pub(crate) fn first_deliverable(&self) -> Offset {
        self.carried.first().unwrap_or(self.start)
    }

    /// The offsets that a trim removed. `start` is the log start before the trim, and `dropped`
    /// lists the carried messages that the trim dropped.
    pub(crate) fn removed_since(&self, start: Offset, dropped: &[Offset]) -> RangeSet {
        let mut removed = self.carried.gaps(start, self.start);
        dropped.iter().for_each(|offset| removed.insert(*offset, offset.next()));
        removed
    }

    fn schedule(&mut self, offset: Offset, timing: &Timing) {
        if timing.due != WallTime(0) && timing.due != self.time {
            self.delayed.insert((timing.due, offset));
        }
        if timing.priority != Priority::NORMAL {
            self.priorities.insert(offset, timing.priority);
            if self.priorities.len() > RANKED_MAX {
                self.priorities.pop_first();
            }
        }
    }

    fn apply_control(&mut self, note: &ControlRecord) {
        match note {
            ControlRecord::Start { .. } | ControlRecord::StartAfter { .. } => {}
            ControlRecord::Dedup(record) => {
                if let DedupRecord::LanesEvicted { idle } = **record {
                    self.lanes.remove_idle(idle);
                }
            }
            ControlRecord::Range(record) => {
                self.ranges.apply(record, self.end);
                if let RangeRecord::InheritedLanes(lanes) = &**record {
                    self.lanes.inherit(lanes);
                }
            }
            ControlRecord::CursorFixed { subscription, created, at } => {
                self.fix_cursor(subscription, *created, *at);
            }
            ControlRecord::Transaction(marker) => self.transactions.on_marker(marker, self.applied),
            ControlRecord::TransactionPeer { producer, number, peer } => {
                self.transaction_peers.add(*peer, producer.writer_id(), *number, self.time);
            }
            ControlRecord::OffsetCommitted(record) => self.commit_offset(record),
            ControlRecord::IndexCreateTimes => {
                let index =
                    CreateTimes::new(self.end, self.time_index.newest().unwrap_or_default());
                self.create_times.get_or_insert(Box::new(index));
            }
            ControlRecord::ThinTimeIndex { block_bytes_max, block_millis_max } => {
                self.time_index = self.time_index.thinned(*block_bytes_max, *block_millis_max);
            }
            ControlRecord::ExpireProducers { below } => self.expire_producers(*below),
            ControlRecord::TrimEmpty => self.trim_empty(),
            ControlRecord::TrimEntries { start, first } => self.trim_entries(*start, *first),
            ControlRecord::CursorDropped { subscription } => {
                self.cursors.remove(subscription);
            }
            ControlRecord::Progress { subscription, acked } => {
                if let Some(cursor) = self.cursors.get_mut(subscription) {
                    acked.iter().for_each(|&(first, end)| cursor.acknowledge_range(first, end));
                    cursor.supersede_commit();
                }
                self.prune_priorities();
            }
            ControlRecord::Attempts { subscription, attempts } => {
                if let Some(cursor) = self.cursors.get_mut(subscription) {
                    attempts.iter().for_each(|attempt| cursor.record_attempt(attempt));
                }
            }
            ControlRecord::Leases { subscription, changes } => {
                if let Some(cursor) = self.cursors.get_mut(subscription) {
                    changes.iter().for_each(|change| cursor.change_lease(change));
                }
            }
            ControlRecord::CursorChanged(change) => self.change_cursor(change),
            ControlRecord::Trim { below }
                if *below >= self.end && is_planted("emptied-log-begins-anew") =>
            {
                self.applied = EntryIndex(0);
            }
            ControlRecord::Skip => self.trim(self.end),
            ControlRecord::Trim { below } => self.trim(*below),
            ControlRecord::TrimCarrying { below, carried, dropped } => {
                let carried: Vec<_> = carried.iter().cloned().map(CarriedMessage::from).collect();
                self.trim_carrying(*below, &carried, dropped);
            }
            ControlRecord::TrimCarryingAppended { below, carried, dropped } => {
                self.trim_carrying(*below, carried, dropped);
            }
            // The segment's messages may have been trimmed during the upload.
            ControlRecord::Archived { segment } => {
                self.archive.add(segment, self.epoch, self.first_retained());
                self.archive.trim(self.start, self.time, self.time_index.bytes());
            }
            ControlRecord::Released { .. } if is_planted("releases-what-is-old") => {
                let first = self.applied.next();
                let offset = self.end;
                let time = self.time;
                self.archive.advance_local_start(LocalLogStart { first, offset, time });
            }
            ControlRecord::Released { below } => self.archive.evict_below(*below),
            ControlRecord::Compaction(record) => {
                // A round may remove the original of any earlier copy (rule S7b).
                self.addressed.trim(self.end);
                self.apply_compaction(record);
            }
            ControlRecord::Forgotten { until } => self.archive.drop_retired(*until),
            ControlRecord::Compacted { segments } => {
                // Small segments are also merged in a topic that keeps all messages.
                if segments.iter().any(Segment::is_sparse) {
                    self.addressed.trim(self.end);
                }
                self.apply_compacted(segments);
            }
        }
    }

    /// Creates a cursor. The start offset may have been trimmed before the record was committed.
    /// The leader decides which subscription is current: after an unsafe recovery it may be an
    /// older one.
    fn fix_cursor(&mut self, id: &SubscriptionId, created: ChangeIndex, at: Offset) {
        if self.cursors.get(id).is_none_or(|cursor| cursor.created() != created) {
            let mut cursor = Cursor::at(created, at);
            let removed = self.carried.gaps(at, self.start);
            removed.iter().for_each(|(first, end)| cursor.acknowledge_range(first, end));
            self.cursors.insert(id.clone(), cursor);
        }
    }

    /// Restarts a cursor at a Kafka client's offset, or at the start of the log without one.
    fn commit_offset(&mut self, record: &OffsetRecord) {
        let OffsetRecord { subscription, created, stamp, commit } = record.clone();
        let at = commit.as_ref().map_or(Offset(0), |commit| commit.offset.min(self.end));
        let change = CursorChange { subscription, created, kind: CursorChangeKind::Restart(at) };
        self.change_cursor(&change);
        let cursor = self.cursors.get_mut(&change.subscription);
        if let Some(cursor) = cursor.filter(|cursor| cursor.created() == created) {
            cursor.set_latest_commit(Some(LatestCommit { stamp, commit, is_superseded: false }));
        }
        self.prune_priorities();
    }

    fn change_cursor(&mut self, change: &CursorChange) {
        let first_ranked = self.priorities.keys().next().copied().unwrap_or(self.end);
        let log = RetainedLog { start: self.start, carried: &self.carried, first_ranked };
        cursor_change::apply(&mut self.cursors, change, &log);
    }

    pub(crate) fn trim(&mut self, below: Offset) {
        let below = below.min(self.end);
        if below <= self.first_deliverable() {
            return;
        }
        self.advance_start(below);
        self.carried.remove_below(below);
        self.delayed.retain(|&(_, offset)| offset >= below);
        self.recently_due.retain(|&(_, offset)| offset >= below);

        // Trimmed messages can no longer be delivered, so no cursor may wait for them.
        let acked = if is_planted("trim-acknowledges-first-kept") { below.next() } else { below };
        self.cursors.values_mut().for_each(|cursor| cursor.acknowledge_range(Offset(0), acked));
        self.priorities = self.priorities.split_off(&below);
    }

    pub(crate) fn trim_carrying(
        &mut self,
        below: Offset,
        carried: &[CarriedMessage],
        dropped: &[Offset],
    ) {
        let start = self.start;
        let below = below.min(self.end);
        // A purge that was appended after the leader read a message has removed it for good.
        let carried = carried.iter().filter(|message| (start..below).contains(&message.offset()));
        carried.for_each(|message| self.carried.insert(message.clone()));
        dropped.iter().for_each(|offset| self.carried.remove(*offset));
        self.advance_start(below);
        let removed = self.removed_since(start, dropped);
        for cursor in self.cursors.values_mut() {
            removed.iter().for_each(|(first, end)| cursor.acknowledge_range(first, end));
        }
        // Only named messages leave `delayed`, so `check_carried` notices one that was left behind.
        if !dropped.is_empty() {
            let dropped: BTreeSet<&Offset> = dropped.iter().collect();
            self.delayed.retain(|(_, offset)| !dropped.contains(offset));
        }
        self.recently_due.retain(|(_, offset)| removed.at(*offset).is_none());
        self.priorities.retain(|offset, _| removed.at(*offset).is_none());
    }

    fn trim_empty(&mut self) {
        // A message may have been appended before the record.
        if self.start == self.end {
            self.time_index.trim(self.start);
            self.archive.trim(self.start, self.time, self.time_index.bytes());
        }
    }

    fn trim_entries(&mut self, start: Offset, first: EntryIndex) {
        self.time_index.trim(self.start);
        self.time_index.trim_first_block(start.min(self.start), first.min(self.applied));
        self.archive.trim(self.start, self.time, self.time_index.bytes());
    }

    fn advance_start(&mut self, below: Offset) {
        if below > self.start {
            // The leader has yet to count the messages that this trim removes unread.
            self.addressed.trim(self.start);
            self.start = below;
            self.time_index.trim(below);
            self.transactions.trim(below);
            if let Some(index) = &mut self.create_times {
                index.trim(below);
            }
            self.survivors.trim(below);
            self.archive.trim(below, self.time, self.time_index.bytes());
        }
    }

    /// Checks rule T5: a message that is not due yet is in the log or is carried.
    pub(super) fn check_carried(&self) -> Result<(), String> {
        let is_lost = |offset: &Offset| *offset < self.start && !self.carried.contains(*offset);
        match self.delayed.iter().map(|&(_, offset)| offset).find(is_lost) {
            Some(offset) => Err(format!("delayed message {offset} was trimmed and not carried")),
            None => Ok(()),
        }
    }

    /// An upper estimate of the checkpoint's size, counting the parts that can grow large.
    pub(super) fn bytes_estimate(&self) -> usize {
        let items =
            |cursor: &Cursor| 16 + cursor.range_count() + cursor.redeliveries().size_hint().0;
        let cursors: usize = self.cursors.values().map(items).sum();
        let items = cursors + self.delayed.len() + self.recently_due.len() + self.priorities.len();
        (items + self.transactions.ranges()) * ITEM_BYTES_MAX + self.carried.bytes()
    }

    /// The bytes that a trim should free to be worth its checkpoint, which rewrites the time index
    /// and the tables of producers and writers.
    pub(crate) fn trim_cost(&self) -> u64 {
        let producers = self.producers.len() + self.writers.stored().len();
        let producer_bytes = producers.saturating_sub(FEW_PRODUCERS.get()) * ITEM_BYTES_MAX;
        self.time_index.trim_cost() + producer_bytes as u64
    }

    /// Drops the priorities of messages that every cursor has passed.
    fn prune_priorities(&mut self) {
        let Some(&first) = self.priorities.keys().next() else { return };
        // Progress is written in the order of the ids, so the last cursor is the last to move.
        if self.cursors.values().rev().all(|cursor| cursor.floor() > first)
            && let Some(floor) = self.cursors.values().map(Cursor::floor).min()
        {
            self.priorities = self.priorities.split_off(&floor);
        }
    }

    /// Approximate bytes of retained entries that compaction has removed.
    pub(crate) fn superseded_bytes(&self) -> u64 {
        if self.archive.compacted() == EntryIndex(0) {
            return 0;
        }
        self.time_index.charged_bytes().saturating_sub(self.archive.retained_bytes(self.start))
    }

    /// The first entry that is retained on disk.
    pub(crate) fn first_local(&self) -> Option<EntryIndex> {
        first_local(&self.time_index, &self.archive).max(self.survivors.released())
    }

    /// The offset of the first message retained on disk, or of the next message if there is none.
    pub(crate) fn first_local_offset(&self) -> Offset {
        self.archive
            .local_start()
            .map_or(self.start, |local_start| local_start.offset.max(self.start))
    }

    /// The first entry that a complete replica has: the first one that is retained on disk or
    /// needed to rebuild the dedup window.
    pub(crate) fn first_required(&self) -> EntryIndex {
        let first = [self.first_local(), self.dedup.first()].into_iter().flatten().min();
        first.unwrap_or(self.applied.next())
    }

    pub(crate) fn digest(&self) -> u64 {
        let hash = &mut Digest::default();
        (self.applied, self.epoch, self.time, self.start, self.end, self.chain).hash(hash);
        self.cursors.hash(hash);
        (self.delayed.len(), self.recently_due.len(), self.priorities.len()).hash(hash);
        self.time_index.bytes().hash(hash);
        (self.dedup.len(), self.producers.len()).hash(hash);
        if !self.lanes.is_empty() {
            self.lanes.weight().hash(hash);
        }
        if !self.ranges.is_empty() {
            self.ranges.hash(hash);
        }
        if !self.writers.is_empty() {
            self.writers.hash(hash);
        }
        if !self.transactions.is_empty() {
            self.transactions.hash(hash);
        }
        if !self.transaction_peers.is_empty() {
            self.transaction_peers.hash(hash);
        }
        if let Some(index) = &self.create_times {
            index.hash(hash);
        }
        self.archive.hash(hash);
        if let Some(end) = self.survivors.end() {
            (end, self.survivors.bytes()).hash(hash);
        }
        self.carried.messages().for_each(|message| message.offset().hash(hash));
        hash.finish()
    }
}

/// The first retained entry that has not been evicted from disk.
pub(super) fn first_local(blocks: &TimeIndex, archive: &RemoteLog) -> Option<EntryIndex> {
    blocks.first().max(archive.local_start().map(|local_start| local_start.first))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::ChangeIndex;

    #[test]
    fn new_cursor_skips_messages_trimmed_meanwhile() {
        let subscription: SubscriptionId = "s".parse().expect("a name");
        let mut state = State { start: Offset(3), end: Offset(9), ..State::default() };
        let at = |at| ControlRecord::CursorFixed {
            subscription: subscription.clone(),
            created: ChangeIndex(at),
            at: Offset(at),
        };
        for (requested, floor) in [(2, 3), (5, 5)] {
            state.apply_control(&at(requested));
            assert_eq!(state.cursors[&subscription].floor(), Offset(floor));
        }
    }

    #[test]
    fn compacted_segments_below_the_log_start_are_dropped() {
        let epoch = Epoch(1);
        let time = WallTime(1);
        let segment = |from: u64, until: u64, compaction: u64| Segment {
            epoch,
            first: EntryIndex(from + 1),
            last: EntryIndex(until),
            start: Offset(from),
            end: Offset(until),
            from: time,
            to: time,
            log_bytes: 1_000,
            object_bytes: 300,
            messages: until - from,
            compaction: compaction.into(),
        };
        let start = Offset(15);
        let mut state = State { epoch, start, end: Offset(30), ..State::default() };
        state.apply_control(&ControlRecord::Archived { segment: segment(0, 30, 0).into() });
        state.apply_control(&ControlRecord::Compacted {
            segments: vec![segment(0, 10, 5), segment(10, 30, 5)],
        });
        assert_eq!(state.archive.segments().collect::<Vec<_>>(), [&segment(10, 30, 5)]);
        assert_eq!((state.archive.usage(start).messages, state.archive.superseded(start)), (15, 0));
    }
}
