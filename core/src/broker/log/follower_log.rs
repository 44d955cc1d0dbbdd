//! Log operations of a follower: appending the leader's entries, truncating divergent ones, and
//! applying committed ones.
//!
//! An entry from the leader is checked against the end of the log, and rejected with an error if it
//! does not continue it. Truncation removes only uncommitted entries, so it leaves the state as it
//! is.

use super::delta::StateDelta;
use super::entry::{BadEntry, Record};
use super::id_queue::IdQueue;
use super::pending_cursors::PendingCursors;
use super::producers::Producers;
use super::{NextEntry, Replica, Role};
use crate::ids::{EntryIndex, Epoch};
use crate::zoo::is_planted;

impl Replica {
    /// The last entry that is durable on this node.
    pub(crate) fn persisted(&self) -> EntryIndex {
        self.persisted
    }

    /// The epoch of the last entry, or 0 if there is none.
    pub(crate) fn last_epoch(&self) -> Epoch {
        self.last_epoch
    }

    /// Ends this replica's leadership.
    pub(crate) fn step_down(&mut self) {
        self.role = Role::Idle;
        self.pinned_from = None;
    }

    /// Appends the leader's next entry in memory; it is not durable here yet.
    ///
    /// # Errors
    ///
    /// Returns [`BadEntry`], and changes nothing, if the entry does not follow the last one.
    pub(crate) fn append_replicated(&mut self, record: &Record) -> Result<(), BadEntry> {
        let NextEntry { index, offset, time } = self.next;
        let header = record.header();
        let delta = StateDelta::read(record)?;
        if header.index != index
            || !delta.follows(offset)
            || header.time < time
            || header.epoch < self.last_epoch
        {
            let found = format!(
                "{header:?} does not follow epoch {} and position {:?}",
                self.last_epoch,
                (index, offset, time)
            );
            return Err(BadEntry::Malformed(found));
        }

        self.track_uncommitted(&delta);
        self.push_entry(record, delta);
        Ok(())
    }

    /// Records an uncommitted message's id, sequence number and writer for duplicate checks.
    pub(super) fn track_uncommitted(&mut self, delta: &StateDelta) {
        if let Some(batch) = &delta.batch {
            self.track_writer(batch, delta.last());
        }
        for message in delta.identified() {
            self.track_id(message.id, message.sequence, message.offset);
        }
    }

    /// Truncates the log after `last`. Returns the bytes freed in the cache.
    ///
    /// # Panics
    ///
    /// Panics if that would remove a committed entry.
    pub(crate) fn truncate_after(&mut self, last: EntryIndex) -> usize {
        assert!(
            last >= self.commit(),
            "cannot truncate to entry {last}, below commit {}",
            self.commit()
        );

        let kept = self.uncommitted.partition_point(|delta| delta.index <= last);
        self.uncommitted.truncate(kept);
        self.next = NextEntry::after_applied(&self.state);
        self.last_epoch = self.state.epoch;
        if let Some(delta) = self.uncommitted.back() {
            self.next = NextEntry::after(delta);
            self.last_epoch = delta.epoch;
        }

        // Other entries will take the removed indexes, and those are not durable yet.
        self.persisted = self.persisted.min(last);
        self.holes.remove(last.next()..EntryIndex(u64::MAX));

        // If the removed messages stayed known, their retries would be dropped as duplicates.
        self.rebuild_uncommitted();
        self.cache.truncate_after(last)
    }

    /// Rebuilds the ids, sequence numbers and cursors of the uncommitted entries from the log.
    pub(super) fn rebuild_uncommitted(&mut self) {
        self.uncommitted_ids = IdQueue::default();
        self.uncommitted_sequences = Producers::default();
        if !is_planted("truncation-keeps-writers") {
            self.uncommitted_writers.clear();
        }
        self.pending_cursors = PendingCursors::default();
        let deltas = std::mem::take(&mut self.uncommitted);
        for delta in &deltas {
            self.track_uncommitted(delta);
            self.pending_cursors.on_appended(delta);
        }
        self.uncommitted = deltas;
    }

    /// Applies entries up to `commit`, as far as they are durable on this node. A leader instead
    /// applies them one by one, to respond to clients.
    pub fn apply_to(&mut self, commit: EntryIndex) {
        let commit = commit.min(self.persisted);
        while self.apply_next(commit).is_some() {}
    }

    /// The epoch of an entry, if it is known.
    #[must_use]
    pub fn epoch_at(&self, index: EntryIndex) -> Option<Epoch> {
        match index.0.checked_sub(self.commit().0 + 1) {
            Some(above) => self.uncommitted.get(above as usize).map(|delta| delta.epoch),
            None => self.state.epochs.at(index),
        }
    }

    /// The first entry of each leader epoch in the log, ascending.
    pub(crate) fn epochs(&self) -> Vec<(Epoch, EntryIndex)> {
        let mut starts = self.state.epochs.to_vec();
        let mut last = self.state.epoch;
        let mut at = self.uncommitted.partition_point(|delta| delta.epoch <= last);
        while let Some(delta) = self.uncommitted.get(at) {
            starts.push((delta.epoch, delta.index));
            last = delta.epoch;
            at = self.uncommitted.partition_point(|delta| delta.epoch <= last);
        }
        let surplus = starts.len().saturating_sub(super::EPOCHS_MAX);
        starts.split_off(surplus)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::broker::log::{Body, Header, Message, Timing, WINDOW_MILLIS_MAX};
    use crate::ids::{MessageId, Offset, PartitionId};
    use crate::time::WallTime;

    fn id(name: &str) -> MessageId {
        name.parse().expect("an id")
    }

    fn append(replica: &mut Replica, index: u64, time: u64, name: &str) {
        let body = Body::Message(Message::published(id(name), ""));
        let header = Header {
            epoch: Epoch(1),
            index: EntryIndex(index),
            offset: Offset(index - 1),
            time: WallTime(time),
            is_message: true,
            timing: Timing::default(),
        };
        let record = Record::seal(replica.id, header, &body);
        replica.append_replicated(&record).expect("the entry follows the log");
    }

    #[test]
    fn queues_of_a_catch_up_can_be_freed_once_it_is_committed() {
        let mut replica = Replica::empty(PartitionId(7));
        for index in 1..=100 {
            append(&mut replica, index, 1, &index.to_string());
        }
        replica.persist(EntryIndex(100));
        replica.apply_to(EntryIndex(99));
        assert!(!replica.has_spare_queues());
        replica.apply_to(EntryIndex(100));
        assert!(replica.has_spare_queues());

        replica.release_spare_queues();
        assert_eq!(replica.uncommitted.capacity() + replica.uncommitted_ids.capacity(), 0);
        append(&mut replica, 101, 1, "next");
        assert!(replica.remembers(id("next").hash()));
        assert_eq!(replica.check(), Ok(()));
    }

    #[test]
    fn reused_id_is_still_known_while_uncommitted() {
        let mut replica = Replica::empty(PartitionId(7));
        let later = WINDOW_MILLIS_MAX + 2;
        for (number, time, name) in [(1, 1, "x"), (2, later, "y"), (3, later, "x")] {
            append(&mut replica, number, time, name);
        }
        replica.persist(EntryIndex(3));
        replica.apply_to(EntryIndex(2));
        assert!(replica.remembers(id("x").hash()), "the uncommitted entry has the id");
        replica.apply_to(EntryIndex(3));
        assert!(replica.remembers(id("x").hash()));
        assert_eq!(replica.check(), Ok(()));
    }
}
