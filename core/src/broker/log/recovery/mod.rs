//! Recovers a partition from disk: loads its checkpoint, then replays the log.
//!
//! 1. `begin` decodes the checkpoint, which holds the state up to its applied index.
//! 2. `feed` takes the entries in order. Those up to the applied index only rebuild the dedup
//!    window. Later ones become uncommitted entries, because the disk does not say which of them
//!    were committed.
//! 3. `finish` returns the replica.
//!
//! Damage never causes a panic, and the log is not cut at a damaged entry: the entries from there
//! on may have been acknowledged. The replay stops instead, and the replica is marked as damaged so
//! that it cannot lead. The intact entries after the gap are kept, and `suspended` continues the
//! replay once the gap is repaired.

mod suspended;

use std::collections::BTreeMap;

use bytes::Bytes;

use super::backfill::{BackfillState, LogPosition};
use super::checkpoint::likely_needs_backfill;
use super::dedup::DedupWindow;
use super::delta::{DeltaKind, StateDelta};
use super::entry::{BadEntry, Record};
use super::holes::Holes;
use super::id_queue::PREFETCHED_IDS;
use super::producers::Producers;
use super::range_set::RangeSet;
use super::state::State;
use super::{Body, ControlRecord, DedupRecord, Replica};
use crate::error::ReadFailure;
use crate::ids::{EntryIndex, IdHash, PartitionId};
use crate::zoo::is_planted;

/// A recovery in progress. Feed it the entries from [`Recovery::unread`] on, then call `finish`.
///
/// Replay starts before the checkpoint's applied index, because the dedup window is not stored but
/// rebuilt from the log. Entries above the applied index stay uncommitted until the next leader
/// truncates them or commits them with its `Start` entry.
#[derive(Clone, Debug)]
pub struct Recovery {
    partition: PartitionId,
    state: State,
    next: EntryIndex,
    /// The position that the next entry above the checkpoint must continue from.
    position: LogPosition,
    /// The position after the last entry read at or below the checkpoint.
    backfill_position: Option<LogPosition>,
    /// The first missing entry below the checkpoint, if a backfill was interrupted.
    backfill_from: Option<EntryIndex>,
    uncommitted: Vec<StateDelta>,
    /// Entries at or below the checkpoint that are not in the dedup window yet.
    replayed: Vec<StateDelta>,
    /// The first damage, even if the replay has since passed it.
    damaged: Option<ReadFailure>,
    /// Whether the missing entries are all that the replay needs.
    is_resumable: bool,
    has_corrupt_checkpoint: bool,
    /// The intact entries after the first missing one.
    later: BTreeMap<EntryIndex, ReplayEntry>,
    /// The index after the last entry on disk, intact or not.
    end: EntryIndex,
    /// The missing entries without which the replay has gone on.
    passed: RangeSet<EntryIndex>,
    /// Whether the batch of the last replayed entry continues.
    is_in_batch: bool,
    /// The entry of the last id list that was read.
    last_list: EntryIndex,
}

#[derive(Clone, Debug)]
struct ReplayEntry {
    delta: StateDelta,
    is_continued: bool,
}

impl ReplayEntry {
    fn of(record: &Record) -> Result<Self, BadEntry> {
        let mut delta = StateDelta::read(record)?;
        if let DeltaKind::Message(id, _, sequence) = &mut delta.kind {
            if is_planted("window-not-rebuilt") {
                // Simulate a lost id by substituting one that no client uses.
                *id = Some(IdHash(delta.index.0.into()));
            }
            if is_planted("producers-not-rebuilt") {
                *sequence = None;
            }
        }
        Ok(Self { delta, is_continued: record.is_continued() })
    }
}

impl Recovery {
    /// Starts recovery from a checkpoint. If the checkpoint is corrupt, the state is rebuilt from
    /// the whole log. That is impossible for a backfilling replica, because only the checkpoint
    /// recorded which entries the log lacks.
    #[must_use]
    pub fn begin(partition: PartitionId, checkpoint: Option<&[u8]>) -> Self {
        let opened =
            checkpoint.map(|bytes| (State::open(partition, bytes), likely_needs_backfill(bytes)));
        let (stored, damaged) = match opened {
            None | Some((Err(_), false)) => (None, None),
            Some((Ok(stored), _)) => (Some(stored), None),
            Some((Err(error), true)) => {
                let reason = format!("cannot read the preceding checkpoint: {error}");
                (None, Some(ReadFailure { partition, index: EntryIndex(1), reason }))
            }
        };
        let has_corrupt_checkpoint = checkpoint.is_some() && stored.is_none();
        let (state, next) = stored.unwrap_or((State::default(), EntryIndex(1)));
        let position = (state.epoch, state.end, state.time);
        Self {
            partition,
            state,
            next,
            position,
            backfill_position: None,
            backfill_from: None,
            uncommitted: Vec::new(),
            replayed: Vec::new(),
            is_resumable: damaged.is_none(),
            has_corrupt_checkpoint,
            later: BTreeMap::new(),
            end: next,
            passed: RangeSet::default(),
            is_in_batch: false,
            last_list: EntryIndex(0),
            damaged,
        }
    }

    /// The index of the next entry to replay. It stays at the first damaged one.
    #[must_use]
    pub fn from(&self) -> EntryIndex {
        self.next
    }

    /// The index of the next entry to pass to [`Recovery::feed`], or `None` if no entry can help.
    #[must_use]
    pub fn unread(&self) -> Option<EntryIndex> {
        self.is_resumable.then_some(self.end.max(self.next))
    }

    /// Records that the rest of the log cannot be read. Later entries are ignored.
    pub fn damage(&mut self, unreadable: ReadFailure) {
        self.damaged.get_or_insert(unreadable);
        self.is_resumable = false;
    }

    /// Records that one entry cannot be read.
    pub fn skip(&mut self, unreadable: ReadFailure) {
        self.add(unreadable.index.max(self.end).max(self.next), Err(unreadable.reason));
    }

    /// Processes the next entry. Returns `false` once a corrupt entry has been found. The entries
    /// after that one are kept until it is repaired.
    pub fn feed(&mut self, index: EntryIndex, bytes: Bytes) -> bool {
        let entry =
            Record::open(self.partition, bytes).and_then(|record| match record.header().index {
                found if found == index => ReplayEntry::of(&record),
                found => Err(BadEntry::Malformed(format!("found entry {found} in its place"))),
            });
        self.add(index, entry.map_err(|error| error.to_string()));
        self.damaged.is_none()
    }

    /// An entry that can replace many of the unread ones. Passing it to [`Recovery::feed_list`] is
    /// optional, and only saves time (rule D7).
    #[must_use]
    pub fn wanted_list(&self) -> Option<EntryIndex> {
        // Only a replay finds the entry at which a backfill has stopped.
        if self.damaged.is_some() || self.state.needs_backfill {
            return None;
        }
        let at = self.state.dedup.list_at(self.next)?;
        (at > self.last_list && at <= self.state.applied).then_some(at)
    }

    /// Processes the wanted list, or `None` if it is unreadable. Unless it is intact, its entries
    /// stay unread.
    pub fn feed_list(&mut self, entry: Option<Bytes>) {
        let Some(at) = self.wanted_list() else { return };
        self.last_list = at;
        let record = entry.and_then(|bytes| Record::open(self.partition, bytes).ok());
        let body = record.filter(|it| it.header().index == at).and_then(|it| it.body().ok());
        if let Some(Body::Note(ControlRecord::Dedup(record))) = body
            && let DedupRecord::Listed(list) = *record
            && (list.first..=list.last).contains(&self.next)
            && list.last < at
        {
            self.update_window();
            self.state.dedup.load(&list, self.next);
            self.next = list.last.next();
            self.end = list.last.next();
        }
    }

    fn add(&mut self, index: EntryIndex, entry: Result<ReplayEntry, String>) {
        if !self.is_resumable {
            return;
        }
        self.end = self.end.max(index.next());

        // During a backfill, a gap below the checkpoint is not damage: the backfill stopped there.
        if index > self.next || entry.is_err() {
            self.restart_backfill();
        }

        match entry {
            _ if index < self.next => {}
            Ok(entry) if index == self.next => self.replay(entry),
            Ok(entry) => {
                self.stop_replay(|| format!("gap in the log: the next entry is {index}"));
                self.later.insert(index, entry);
            }
            Err(reason) => self.stop_replay(|| reason),
        }
    }

    /// Leaves the rest of the entries below the checkpoint to a backfill, if one was in progress.
    fn restart_backfill(&mut self) {
        if self.state.needs_backfill && self.next <= self.state.applied {
            self.backfill_from = Some(self.next);
            self.next = self.state.applied.next();
        }
    }

    fn stop_replay(&mut self, reason: impl FnOnce() -> String) {
        assert!(!is_planted("damage-is-fatal"), "entry {} is corrupt", self.next);
        let partition = self.partition;
        let index = self.next;
        self.damaged.get_or_insert_with(|| ReadFailure { partition, index, reason: reason() });
        // The start of the log may have been deleted on purpose.
        self.is_resumable &= !(self.has_corrupt_checkpoint && index == EntryIndex(1));
    }

    fn replay(&mut self, entry: ReplayEntry) {
        let ReplayEntry { delta, is_continued } = entry;
        assert_eq!(delta.index, self.next, "entries must be replayed in order");

        // An intact entry that does not continue the log must not reach the state, which asserts
        // that it does. No entry is missing here, so there is no repair to wait for.
        let (epoch, offset, time) = self.position;
        let follows = delta.epoch >= epoch && delta.follows(offset) && delta.time >= time;
        if !follows && delta.index > self.state.applied {
            let StateDelta { epoch, offset, time, .. } = delta;
            let last = self.position;
            self.stop_replay(|| {
                format!("epoch {epoch}, offset {offset}, time {} after {last:?}", time.0)
            });
            self.is_resumable = false;
            return;
        }

        self.is_in_batch = is_continued;
        self.next = delta.index.next();
        if delta.index > self.state.applied {
            self.position = (delta.epoch, delta.end(), delta.time);
            self.uncommitted.push(delta);
            return;
        }

        // The checkpoint already holds this entry's effects, except on the dedup window. Ids are
        // added in groups, so that their places in the table can be prefetched.
        self.backfill_position = Some((delta.epoch, delta.end(), delta.time));
        self.replayed.push(delta);
        if self.replayed.len() == PREFETCHED_IDS {
            self.update_window();
        }
    }

    fn update_window(&mut self) {
        self.state.dedup.prefetch(self.replayed.iter().filter_map(StateDelta::id));
        self.replayed.drain(..).for_each(|delta| self.state.dedup.apply(&delta));
    }

    /// Returns the recovered replica, which has no role until a view assigns one.
    #[must_use]
    pub fn finish(mut self) -> Replica {
        self.update_window();
        if self.is_resumable {
            self.restart_backfill();
        }
        let applied = self.state.applied;
        if self.is_waiting() {
            self.stop_replay(|| format!("the log ends before entry {applied}"));
        }

        // A replay that waits for entries is kept, so that a repair can continue it. One that has
        // reached the end is no longer damaged, and only the entries that it passed remain as
        // holes.
        let suspended = self.is_waiting().then(|| Box::new(self.clone()));
        let reason = self.damaged.as_ref().map(|it| it.reason.clone()).unwrap_or_default();
        let mut holes = Holes::default();
        if suspended.is_some() {
            holes = Holes::new(self.missing(), reason);
        } else if self.is_resumable {
            holes = Holes::new(self.passed, reason);
            self.damaged = None;
        }

        // A window is built in log order. The backfill continues the older part, while the state
        // collects the ids above the checkpoint in a window of its own.
        let backfill = self.backfill_from.map(|next| {
            let newer = DedupWindow::after(self.state.time);
            let window = std::mem::replace(&mut self.state.dedup, newer);
            BackfillState::new(next, self.backfill_position, &self.state, window)
        });
        self.state.needs_backfill =
            backfill.is_some() || self.damaged.is_some() && self.state.needs_backfill;
        if is_planted("producers-not-rebuilt") {
            self.state.producers = Producers::default();
        }

        let replica = Replica::recovered(
            self.partition,
            self.state,
            self.uncommitted,
            self.damaged,
            backfill,
        );
        let is_rebuilt = self.has_corrupt_checkpoint && replica.last() > EntryIndex(0);
        Replica { holes, suspended, is_rebuilt, ..replica }
    }
}

impl Replica {
    /// Marks a replica of a restored partition as corrupt if it has lost its checkpoint. The log
    /// lacks the restore's changes to the state, so only a snapshot can repair it (rule BK8).
    pub(crate) fn reject_rebuilt_state(&mut self) {
        if !self.is_rebuilt {
            return;
        }
        let reason = "the checkpoint is corrupt, and a restored log cannot replace it".to_owned();
        self.damaged = Some(ReadFailure { partition: self.id, index: EntryIndex(1), reason });
        self.suspended = None;
        self.holes = Holes::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::broker::log::{Header, Timing};
    use crate::ids::{Epoch, Offset};
    use crate::time::WallTime;

    const PARTITION: PartitionId = PartitionId(7);

    /// Replays control records, each given as (epoch, offset, time).
    fn replayed(checkpoint: Option<&[u8]>, entries: &[(u64, u64, u64)]) -> Recovery {
        let mut recovery = Recovery::begin(PARTITION, checkpoint);
        for &(epoch, offset, time) in entries {
            let header = Header {
                epoch: Epoch(epoch),
                index: recovery.from(),
                offset: Offset(offset),
                time: WallTime(time),
                is_message: false,
                timing: Timing::default(),
            };
            let body = Body::Note(ControlRecord::Trim { below: Offset(0) });
            let bytes = Record::seal(PARTITION, header, &body).bytes().clone();
            recovery.feed(recovery.from(), bytes);
        }
        recovery
    }

    fn recovery_error(entries: [(u64, u64, u64); 2]) -> Option<String> {
        replayed(None, &entries).finish().damaged().map(|unreadable| unreadable.reason.clone())
    }

    #[test]
    fn restored_log_does_not_replace_a_corrupt_checkpoint() {
        let needs_snapshot = |recovery: Recovery| {
            let mut replica = recovery.finish();
            replica.reject_rebuilt_state();
            replica.damaged().is_some() && !replica.is_suspended()
        };
        let log = [(1, 0, 5)];
        let mut checkpoint = State::default().checkpoint(PARTITION).bytes.to_vec();
        assert!(!needs_snapshot(replayed(Some(&checkpoint), &log)));
        // A follower of an earlier release may have no checkpoint yet.
        assert!(!needs_snapshot(replayed(None, &log)));

        checkpoint[1] ^= 1;
        assert!(needs_snapshot(replayed(Some(&checkpoint), &log)));
        assert!(!needs_snapshot(replayed(Some(&checkpoint), &[])));

        // The repair of an entry must not resume the replay either.
        let mut with_hole = replayed(Some(&checkpoint), &log);
        with_hole.feed(EntryIndex(2), Bytes::new());
        assert!(with_hole.is_waiting());
        assert!(needs_snapshot(with_hole));
    }

    #[test]
    fn discontinuous_entry_is_corruption() {
        assert_eq!(recovery_error([(1, 0, 5), (1, 0, 5)]), None);
        assert_eq!(recovery_error([(1, 0, 5), (3, 0, 9)]), None);
        for bad in [[(1, 1, 5), (1, 1, 5)], [(1, 0, 5), (1, 1, 5)], [(2, 0, 5), (1, 0, 5)]] {
            assert!(recovery_error(bad).is_some_and(|reason| reason.contains("after")), "{bad:?}");
        }
        assert!(recovery_error([(1, 0, 5), (1, 0, 4)]).is_some());
    }

    #[test]
    fn corrupt_checkpoint_is_rebuilt_only_from_a_complete_log() {
        let recovered =
            |bytes: &[u8]| Recovery::begin(PARTITION, Some(bytes)).finish().damaged().is_none();
        let complete = State::default().checkpoint(PARTITION).bytes;
        let backfilling = State::default().snapshot(PARTITION).bytes;
        assert!(recovered(&complete) && recovered(&backfilling));
        for at in 0..8 * complete.len() {
            let flipped = |bytes: &[u8]| {
                let mut bytes = bytes.to_vec();
                bytes[at / 8] ^= 1 << (at % 8);
                bytes
            };
            assert!(recovered(&flipped(&complete)), "bit {at}");
            assert!(!recovered(&flipped(&backfilling)), "bit {at}");
        }
    }
}
