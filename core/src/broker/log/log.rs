//! Log operations of a follower: appending the leader's entries, truncating divergent ones, and
//! applying committed ones.

use super::delta::{Step, What};
use super::entry::{BadEntry, Record};
use super::id_queue::IdQueue;
use super::producers::Producers;
use super::{Replica, Role};
use crate::ids::{EntryIndex, Epoch};

impl Replica {
    /// The last entry that is durable on this node.
    #[must_use]
    pub fn persisted(&self) -> EntryIndex {
        self.persisted
    }

    /// The epoch of the last entry, or 0 if there is none.
    #[must_use]
    pub fn last_epoch(&self) -> Epoch {
        self.last_epoch
    }

    /// Ends this replica's leadership. Corruption found while leading now takes effect.
    pub(crate) fn step_down(&mut self) {
        self.role = Role::Idle;
        self.wanted = None;
        self.damaged = self.damaged.take().or(self.found_damaged.take());
    }

    /// Appends the leader's next entry in memory; it is not durable here yet.
    ///
    /// # Errors
    ///
    /// Returns [`BadEntry`], and changes nothing, if the entry does not follow the last one.
    pub(crate) fn take(&mut self, record: &Record) -> Result<(), BadEntry> {
        let (index, offset, time) = self.next;
        let header = record.header();
        if header.index != index
            || header.offset != offset
            || header.time < time
            || header.epoch < self.last_epoch
        {
            let found = format!("{header:?} does not follow epoch {} and position {:?}", self.last_epoch, self.next);
            return Err(BadEntry::Malformed(found));
        }
        let step = Step::read(record)?;
        self.note_way(&step);
        self.next = (index.next(), step.end(), header.time);
        self.last_epoch = header.epoch;
        self.checkpointed.bytes_since += record.len();
        self.steps.push_back(step);
        self.memory.push(record.clone());
        Ok(())
    }

    /// Records an uncommitted message's id and sequence number for duplicate checks.
    fn note_way(&mut self, step: &Step) {
        if let What::Message(id, _, sequence) = &step.what {
            if let Some(known) = self.overlay.push(*id, step.offset) {
                *known = step.offset;
            }
            sequence.iter().for_each(|one| self.numbered.insert(one, step.offset));
        }
    }

    /// Truncates the log after `last`. Returns the bytes freed in the cache.
    ///
    /// # Panics
    ///
    /// Panics if that would remove a committed entry.
    pub(crate) fn cut_after(&mut self, last: EntryIndex) -> usize {
        assert!(last >= self.commit(), "cannot truncate to entry {last}, below commit {}", self.commit());
        let stay = self.steps.partition_point(|step| step.index <= last);
        self.steps.truncate(stay);
        self.next = (self.state.applied.next(), self.state.end, self.state.time);
        self.last_epoch = self.state.epoch;
        if let Some(step) = self.steps.back() {
            self.next = (step.index.next(), step.end(), step.time);
            self.last_epoch = step.epoch;
        }
        self.persisted = self.persisted.min(last);
        self.note_ways();
        self.memory.cut_after(last)
    }

    /// Rebuilds the ids and sequence numbers of the uncommitted entries from the log.
    pub(super) fn note_ways(&mut self) {
        (self.overlay, self.numbered) = (IdQueue::default(), Producers::default());
        let steps = std::mem::take(&mut self.steps);
        steps.iter().for_each(|step| self.note_way(step));
        self.steps = steps;
    }

    /// Applies entries up to `commit`, as far as they are durable on this node. A leader instead
    /// applies them one by one, to respond to clients.
    pub fn apply_to(&mut self, commit: EntryIndex) {
        let commit = commit.min(self.persisted);
        while self.advance_to(commit).is_some() {}
    }

    /// The epoch of an entry, if it is known.
    #[must_use]
    pub fn epoch_at(&self, index: EntryIndex) -> Option<Epoch> {
        match index.0.checked_sub(self.commit().0 + 1) {
            Some(above) => self.steps.get(above as usize).map(|step| step.epoch),
            None => self.state.epochs.at(index),
        }
    }

    /// The first entry of each leader epoch in the log, ascending.
    #[must_use]
    pub fn epochs(&self) -> Vec<(Epoch, EntryIndex)> {
        let mut starts = self.state.epochs.to_vec();
        let mut last = self.state.epoch;
        let mut at = self.steps.partition_point(|step| step.epoch <= last);
        while let Some(step) = self.steps.get(at) {
            starts.push((step.epoch, step.index));
            last = step.epoch;
            at = self.steps.partition_point(|step| step.epoch <= last);
        }
        let surplus = starts.len().saturating_sub(super::EPOCHS_MAX);
        starts.split_off(surplus)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::broker::log::{Body, Draft, Envelope, Header, Timing, WINDOW_MILLIS_MAX};
    use crate::ids::{MessageId, Offset, PartitionId};
    use crate::time::WallTime;

    #[test]
    fn an_id_that_came_again_is_known_until_it_is_committed_again() {
        let (partition, epoch) = (PartitionId(7), Epoch(1));
        let id = |name: &str| name.parse::<MessageId>().expect("an id");
        let mut replica = Replica::empty(partition);
        let later = WINDOW_MILLIS_MAX + 2;
        for (number, time, name) in [(1, 1, "x"), (2, later, "y"), (3, later, "x")] {
            let (sequence, headers) = (None, Vec::new());
            let envelope =
                Envelope { id: id(name), key: None, sequence, content_type: None, headers };
            let body = Body::Message(Draft { envelope, payload: Bytes::new() });
            let (index, offset, time) = (EntryIndex(number), Offset(number - 1), WallTime(time));
            let timing = Timing::default();
            let header = Header { epoch, index, offset, time, is_message: true, timing };
            replica.take(&Record::seal(partition, header, &body)).expect("the entry follows the log");
        }
        replica.persist(EntryIndex(3));
        replica.apply_to(EntryIndex(2));
        assert!(replica.remembers(id("the uncommitted entry has the id").hash()), "the window has forgotten it, the log has not");
        replica.apply_to(EntryIndex(3));
        assert!(replica.remembers(id("x").hash()));
        assert_eq!(replica.check(), Ok(()));
    }
}
