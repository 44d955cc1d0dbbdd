//! Restores a partition from the object store: its leader loads the archived checkpoint and
//! continues after the last archived entry.
//!
//! Indexes, offsets and epochs continue too, so the archived segments remain a prefix of the same
//! log. The other replicas get a snapshot from the leader, like any new replica.

use bytes::Bytes;

use super::{Replication, ReplicationContext};
use crate::broker::log::{
    BadCheckpoint, BadEntry, DedupWindow, Lanes, LocalLogStart, Record, Replica, Segment, State,
    Survivors, TimeIndex, WriteBatch,
};
use crate::cluster::metadata::{Partition, View};
use crate::cluster::remote::{Origin, RemotePartition};
use crate::ids::{ChangeIndex, EntryIndex, Offset, SubscriptionId};
use crate::time::WallTime;
use crate::zoo::is_planted;

/// The reason why a replica cannot load a checkpoint or entries from the object store.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RestoreError {
    #[error(transparent)]
    Checkpoint(#[from] BadCheckpoint),
    #[error(transparent)]
    Entry(BadEntry),
    #[error("the partition no longer exists")]
    PartitionDeleted,
}

/// Whether the replica has yet to load the checkpoint that its partition is restored from.
pub(crate) fn needs_restore(partition: &Partition, replica: &Replica) -> bool {
    // A corrupt log may appear empty, but must not be replaced by the old checkpoint.
    let is_new = replica.last() == EntryIndex(0) && replica.damaged().is_none();
    partition.origin.is_some() && is_new
}

impl State {
    /// Truncates the state to what is archived. Unarchived messages are lost and their offsets are
    /// reused; if nothing is archived, offsets continue. `local_creation` maps a subscription's
    /// creation index in the source to its index here, or to `None` to drop its cursor.
    fn inherit(
        &mut self,
        home: RemotePartition,
        local_creation: impl Fn(&SubscriptionId, ChangeIndex) -> Option<ChangeIndex>,
    ) {
        let newest = self.archive.segments().next_back().copied();
        match newest {
            Some(_) if is_planted("restored-beyond-archive") => {}
            Some(Segment { last, end, to, .. }) => {
                self.applied = last;
                self.end = end;
                self.time = to;
                self.epochs.truncate_after(last);
                self.epoch = self.epochs.at(last).unwrap_or(self.epoch);
                self.time_index.truncate_after(last, to);
            }
            None => {
                self.trim_all_but_carried();
                self.time_index = TimeIndex::default();
            }
        }
        // Blocks of survivors were on the lost disks.
        self.survivors = Survivors::default();
        let first = self.applied.next();
        let end = self.end;
        let time = self.time;
        self.archive.inherit(home, LocalLogStart { first, offset: end, time });
        // After a cut, the horizon must not cover messages that have yet to be written.
        self.archive_horizon = self.archive_horizon.filter(|horizon| horizon.cutoff < time);
        let cursors = std::mem::take(&mut self.cursors).into_iter();
        let cursors = cursors.filter_map(|(id, cursor)| {
            let created = local_creation(&id, cursor.created())?;
            Some((id, cursor.inherit(created, end)))
        });
        self.cursors = cursors.collect();
        self.producers.truncate(end);
        self.ranges.restore(end);
        self.writers.truncate(end);
        self.transactions.restore(end);
        self.transaction_peers.clear();
        self.create_times.iter_mut().for_each(|index| index.truncate(end));
        self.delayed.retain(|(_, offset)| *offset < end);
        self.recently_due.retain(|(_, offset)| *offset < end);
        self.priorities.split_off(&end);
        self.addressed.truncate(end);
        // The checkpoint does not contain the dedup window, so it starts empty.
        self.dedup = DedupWindow::after(self.time);
        self.lanes = Lanes::default();
        self.needs_backfill = false;
    }

    /// Drops the messages from offset `end` on, which are newer than `until` (rule O13). Call
    /// `inherit` next, which adapts the rest of the state to the remaining segments.
    fn cut(&mut self, end: Offset, until: WallTime) {
        self.end = end.max(self.start).min(self.end);
        self.archive.cut(self.start, self.end, until);
        if let Some(newest) = self.archive.segments().next_back() {
            self.time_index.cut(newest.end, newest.to);
        }
        let later = self.carried.stored_after(until);
        self.trim_carrying(self.start, &[], &later);
    }

    /// Removes the whole log. Carried messages are part of the state, so they survive.
    fn trim_all_but_carried(&mut self) {
        if self.carried.is_empty() {
            return self.trim(self.end);
        }
        let delayed = self.delayed.iter().map(|&(_, offset)| offset);
        let in_log: Vec<_> = delayed.filter(|offset| *offset >= self.start).collect();
        self.trim_carrying(self.end, &[], &in_log);
    }
}

/// Returns a subscription's creation index if the subscription resumes from its restored cursor.
/// The subscription must be no newer than the partition and, when restoring into the source
/// cluster, must not have been recreated.
fn resumed_subscription(
    view: &View,
    partition: &Partition,
    home: RemotePartition,
    id: &SubscriptionId,
    created: ChangeIndex,
) -> Option<ChangeIndex> {
    let subscription = view.subscriptions.get(id)?;
    let is_same = view.cluster != Some(home.cluster) || subscription.created == created;
    // A subscription of the same name may cover other topics here.
    let continues = subscription.created <= partition.created
        && subscription.matched.contains(&partition.topic);
    (continues && is_same).then_some(subscription.created)
}

/// A summary of the data that a partition would be restored with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestorePoint {
    /// The checkpoint's location in the object store.
    pub origin: Origin,
    /// The first retained offset.
    pub start: Offset,
    /// The offset after the last archived message.
    pub end: Offset,
    /// The number of retained messages that are archived.
    pub messages: u64,
    /// The number of messages known to have existed that were not archived.
    pub lost: u64,
    /// The time of the last archived entry.
    pub newest: Option<WallTime>,
    /// The segments and their locations, oldest first.
    pub segments: Vec<(RemotePartition, Segment)>,
    /// Whether Kafka transactions have written to the partition.
    pub has_transactions: bool,
}

impl RestorePoint {
    /// Summarizes a checkpoint from the object store.
    ///
    /// # Errors
    ///
    /// Fails if the bytes are not a valid checkpoint.
    pub fn read(origin: Origin, bytes: &[u8]) -> Result<Self, String> {
        let opened = State::open(origin.home.partition, bytes);
        let (mut state, _) = opened.map_err(|error| error.to_string())?;
        let before = state.end.0 - state.start.0;
        let has_transactions = !state.transactions.is_empty();
        state.inherit(origin.home, |_, _| None);
        let State { start, end, archive, .. } = state;
        let home = |segment: &Segment| (archive.home(segment).unwrap_or(origin.home), *segment);
        let segments: Vec<(RemotePartition, Segment)> = archive.segments().map(home).collect();
        let newest = segments.last().map(|(_, last)| last.to);
        let lost = before - (end.0 - start.0);
        let messages = archive.usage(start).messages;
        Ok(Self { origin, start, end, messages, lost, newest, segments, has_transactions })
    }

    /// Returns the time after which compaction no longer affects a cut, if it affects one at the
    /// offset `end`: a message below `end` may have been removed in favour of a later one.
    #[must_use]
    pub fn compacted_until(&self, end: Offset) -> Option<WallTime> {
        let segments = || self.segments.iter().map(|(_, segment)| segment);
        let has_gaps = segments().any(|one| one.is_sparse() && one.start < end && self.start < end);
        let newest = segments().rfind(|one| one.is_compacted() && one.end > end);
        if has_gaps { newest.map(|segment| segment.to) } else { None }
    }

    /// Leaves out the messages from offset `end` on, which are newer than `until`.
    pub fn cut(&mut self, end: Offset, until: WallTime) {
        let start = self.start;
        let end = end.max(self.start).min(self.end);
        if end < self.end {
            // The messages that were not archived are later still.
            self.lost = 0;
        }
        let cut = |&(home, segment): &(RemotePartition, Segment)| {
            let kept = segment.cut(end, until)?;
            if start < end { Some((home, kept)) } else { None }
        };
        self.segments = self.segments.iter().filter_map(cut).collect();
        let retained = |one: &Segment| one.messages.min(one.end.0 - one.start.max(start).0);
        self.messages = self.segments.iter().map(|(_, segment)| retained(segment)).sum();
        self.newest = self.segments.last().map(|(_, last)| last.to.min(until));
        self.end = end;
    }
}

impl Replication {
    /// Installs the archived checkpoint that the partition is restored from.
    ///
    /// # Errors
    ///
    /// Fails, and changes nothing, if the checkpoint is invalid or the partition was deleted.
    pub(crate) fn restore(
        &mut self,
        origin: &Origin,
        bytes: &Bytes,
        ctx: &mut ReplicationContext<'_>,
    ) -> Result<(), RestoreError> {
        let opened = State::open(origin.home.partition, bytes);
        let (mut state, _) = opened?;
        let view = ctx.view;
        let partition = view.partitions.get(&self.id).ok_or(RestoreError::PartitionDeleted)?;
        let home = origin.home;
        if let Some(cut) = view.settings.restore_cut(&partition.topic)
            && let Some(end) = cut.end_of(home)
        {
            state.cut(end, cut.until);
        }
        let aborts = view.settings.restore_aborts(&partition.topic);
        state.transactions.abort(aborts.ranges_of(home).iter().copied(), state.start);
        state.inherit(home, |id, created| resumed_subscription(view, partition, home, id, created));
        let begins = state.first_required();
        let stored = state.checkpoint(self.id);
        self.replace_log(state, begins, stored.bytes, ctx);
        Ok(())
    }

    /// Installs the checkpoint of a backup, which leaves the replica backfilling.
    pub(crate) fn load_state(
        &mut self,
        bytes: Bytes,
        ctx: &mut ReplicationContext<'_>,
    ) -> Result<(), RestoreError> {
        let (state, begins) = State::open(self.id, &bytes)?;
        self.replace_log(state, begins, bytes, ctx);
        Ok(())
    }

    /// Backfills entries of a backup, up to the first one that does not match the checkpoint.
    pub(crate) fn load_entries(
        &mut self,
        entries: Vec<Bytes>,
        ctx: &mut ReplicationContext<'_>,
    ) -> Result<(), RestoreError> {
        let mut fresh = Vec::new();
        let result = entries.into_iter().try_for_each(|bytes| {
            let record = Record::open(self.id, bytes)?;
            if !ctx.replica.needs_entry(record.header().index) {
                return Ok(());
            }
            ctx.replica.append_backfilled(&record, true).map(|()| fresh.push(record))
        });
        if !fresh.is_empty() {
            self.write(WriteBatch::of(self.id), fresh, ctx);
        }
        result.map_err(RestoreError::Entry)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::broker::log::{CarriedMessage, EPOCHS_MAX, Header, Message, Timing};
    use crate::broker::replication::Thresholds;
    use crate::cluster::message::LogEnd;
    use crate::ids::{Boot, ClusterId, DiskId, EntryIndex, Epoch, Offset, PartitionId};
    use crate::time::WallTime;

    #[test]
    fn restore_without_segments_keeps_carried_messages() {
        let due = WallTime(9);
        let carried = Offset(1);
        let timing = Timing { due, ..Timing::default() };
        let header = Header {
            epoch: Epoch(1),
            index: EntryIndex(2),
            offset: carried,
            time: WallTime(1),
            is_message: true,
            timing,
        };
        let message = Message::published("id".parse().expect("an id"), "x");
        let mut state = State { start: Offset(3), end: Offset(6), ..State::default() };
        state.carried.insert(CarriedMessage::new(&header, message));
        state.delayed = [(due, carried), (due, Offset(4))].into();

        state.inherit(
            RemotePartition { cluster: ClusterId(1), partition: PartitionId(1) },
            |_, _| None,
        );
        assert_eq!(state.start, Offset(6));
        assert!(state.carried.contains(carried));
        assert_eq!(state.delayed, [(due, carried)].into());
    }

    #[test]
    fn restored_log_reports_an_epoch_after_forgetting_its_history() {
        let last = EntryIndex(10);
        let segment = Segment {
            epoch: Epoch(1),
            first: EntryIndex(1),
            last,
            start: Offset(0),
            end: Offset(9),
            from: WallTime(1),
            to: WallTime(2),
            log_bytes: 1_000,
            object_bytes: 300,
            messages: 9,
            compaction: Default::default(),
        };
        let mut state = State { end: segment.end, ..State::default() };
        state.epochs.push(segment.epoch, segment.first);
        state.archive.add(&segment, segment.epoch, segment.first);
        // So many leaders follow the upload that the checkpoint drops the segment's epoch.
        for number in 1..=EPOCHS_MAX as u64 {
            state.epoch = Epoch(1 + number);
            state.applied = EntryIndex(last.0 + number);
            state.epochs.push(state.epoch, state.applied);
        }
        let epoch = state.epoch;

        let home = RemotePartition { cluster: ClusterId(1), partition: PartitionId(1) };
        state.inherit(home, |_, _| None);
        let replica = Replica::from_snapshot(PartitionId(2), state, last.next());
        assert_eq!(replica.epoch_at(last), None);

        let thresholds = Thresholds {
            checkpoint_entries: 100,
            newest_first_bytes: 0,
            older_bytes: 1_000,
            older_rate: None,
        };
        let replication = Replication::new((DiskId(1), Boot(1)), &replica, Epoch(0), thresholds, 0);
        let expected = LogEnd { epoch, last, commit: last, ..LogEnd::default() };
        assert_eq!(replication.log_end(&replica), expected);
    }
}
