//! Recovers a partition from disk: loads its checkpoint, then replays the log.

use bytes::Bytes;

use super::Replica;
use super::backfill::{Filling, Reached};
use super::checkpoint::seems_hollow;
use super::dedup::Window;
use super::delta::{Step, What};
use super::entry::{BadEntry, Header, Record};
use super::producers::Producers;
use super::state::State;
use crate::error::Unreadable;
use crate::ids::{EntryIndex, IdHash, PartitionId};
use crate::zoo::{Bug, planted};

/// A recovery in progress. Feed it the entries from [`Recovery::from`] on, then call `finish`.
///
/// It starts before the checkpoint's applied index, because the dedup window is not stored but
/// rebuilt from the log. Entries above the applied index stay uncommitted until the next leader's
/// `Start` entry decides them.
#[derive(Debug)]
pub struct Recovery {
    partition: PartitionId,
    state: State,
    next: EntryIndex,
    /// The position that the next entry above the checkpoint must continue from.
    follows: Reached,
    /// The position after the last entry read at or below the checkpoint.
    filled: Option<Reached>,
    /// The first missing entry below the checkpoint, if a backfill was interrupted.
    lacks: Option<EntryIndex>,
    steps: Vec<Step>,
    damaged: Option<Unreadable>,
}

impl Recovery {
    /// Starts from a checkpoint. If it is corrupt, the state is rebuilt from the whole log, unless
    /// the replica was backfilling: only the checkpoint knew what the log lacks.
    #[must_use]
    pub fn begin(partition: PartitionId, checkpoint: Option<&[u8]>) -> Self {
        let opened = checkpoint.map(|bytes| (State::open(partition, bytes), seems_hollow(bytes)));
        let (stored, damaged) = match opened {
            None | Some((Err(_), false)) => (None, None),
            Some((Ok(stored), _)) => (Some(stored), None),
            Some((Err(error), true)) => {
                let (index, reason) = (EntryIndex(1), format!("cannot read the preceding checkpoint: {error}"));
                (None, Some(Unreadable { partition, index, reason }))
            }
        };
        let (state, next) = stored.unwrap_or((State::default(), EntryIndex(1)));
        let follows = (state.epoch, state.end, state.time);
        let (filled, lacks, steps) = (None, None, Vec::new());
        Self { partition, state, next, follows, filled, lacks, steps, damaged }
    }

    /// The next entry to feed.
    #[must_use]
    pub fn from(&self) -> EntryIndex {
        self.next
    }

    /// Records that the next entry cannot be read. Later entries are ignored.
    pub fn damage(&mut self, unreadable: Unreadable) {
        self.damaged.get_or_insert(unreadable);
    }

    /// Processes the next entry. Returns `false` once a corrupt entry has been found.
    pub fn feed(&mut self, index: EntryIndex, bytes: Bytes) -> bool {
        if self.damaged.is_some() {
            return false;
        }
        let applied = self.state.applied;
        if self.state.is_hollow && self.next <= applied && index == applied.next() {
            // An interrupted backfill: the log skips to the entries after the checkpoint.
            (self.lacks, self.next) = (Some(self.next), index);
        }
        let step = if index == self.next {
            self.step(bytes)
        } else {
            Err(BadEntry::Malformed(format!("gap in the log: the next entry is {index}")))
        };
        match step {
            Ok(step) => self.take(step),
            Err(error) => {
                assert!(!planted(Bug::DamageIsFatal), "{error}");
                let reason = error.to_string();
                let (partition, index) = (self.partition, self.next);
                self.damaged = Some(Unreadable { partition, index, reason });
            }
        }
        self.damaged.is_none()
    }

    fn step(&self, bytes: Bytes) -> Result<Step, BadEntry> {
        let record = Record::open(self.partition, bytes)?;
        if record.header().index != self.next {
            let found = record.header().index;
            return Err(BadEntry::Malformed(format!("found entry {found} in its place")));
        }
        self.follows(record.header())?;
        let mut step = Step::read(&record)?;
        if let What::Message(id, _, sequence) = &mut step.what {
            if planted(Bug::WindowNotRebuilt) {
                // Simulate a lost id by substituting one that no client uses.
                *id = IdHash(self.next.0.into());
            }
            if planted(Bug::ProducersNotRebuilt) {
                *sequence = None;
            }
        }
        Ok(step)
    }

    /// Checks that an entry above the checkpoint continues the log.
    fn follows(&self, header: &Header) -> Result<(), BadEntry> {
        let (epoch, offset, time) = self.follows;
        let follows = header.epoch >= epoch && header.offset == offset && header.time >= time;
        if follows || header.index <= self.state.applied {
            return Ok(());
        }
        let Header { epoch, offset, time, .. } = header;
        let (time, last) = (time.0, self.follows);
        let found = format!("epoch {epoch}, offset {offset}, time {time} after {last:?}");
        Err(BadEntry::Malformed(found))
    }

    fn take(&mut self, step: Step) {
        self.next = step.index.next();
        if step.index > self.state.applied {
            self.follows = (step.epoch, step.end(), step.time);
            self.steps.push(step);
            return;
        }
        self.filled = Some((step.epoch, step.end(), step.time));
        self.state.window.remember(&step);
    }

    /// Returns the recovered replica, which has no role until a view assigns one.
    #[must_use]
    pub fn finish(mut self) -> Replica {
        let ends_before = self.next <= self.state.applied && self.damaged.is_none();
        if ends_before && self.state.is_hollow {
            self.lacks = Some(self.next);
        } else if ends_before {
            // The log ends before the checkpoint.
            let reason = format!("the log ends before entry {}", self.state.applied);
            let (partition, index) = (self.partition, self.next);
            self.damaged = Some(Unreadable { partition, index, reason });
        }
        let filling = self.lacks.map(|next| {
            let newer = Window::after(self.state.time);
            let window = std::mem::replace(&mut self.state.window, newer);
            Filling::new(next, self.filled, &self.state, window)
        });
        self.state.is_hollow = filling.is_some() || self.damaged.is_some() && self.state.is_hollow;
        if planted(Bug::ProducersNotRebuilt) {
            self.state.producers = Producers::default();
        }
        Replica::recovered(self.partition, self.state, self.steps, self.damaged, filling)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::broker::log::entry::{Body, Note, Timing};
    use crate::ids::{Epoch, Offset};
    use crate::time::WallTime;

    const PARTITION: PartitionId = PartitionId(7);

    /// Recovers two control records, each given as (epoch, offset, time), and returns any error.
    fn damage(entries: [(u64, u64, u64); 2]) -> Option<String> {
        let mut recovery = Recovery::begin(PARTITION, None);
        for (epoch, offset, time) in entries {
            let header = Header {
                epoch: Epoch(epoch),
                index: recovery.from(),
                offset: Offset(offset),
                time: WallTime(time),
                is_message: false,
                timing: Timing::default(),
            };
            let body = Body::Note(Note::Trim { below: Offset(0) });
            let bytes = Record::seal(PARTITION, header, &body).bytes().clone();
            recovery.feed(recovery.from(), bytes);
        }
        recovery.finish().damaged().map(|unreadable| unreadable.reason.clone())
    }

    #[test]
    fn an_entry_that_does_not_follow_is_damage() {
        assert_eq!(damage([(1, 0, 5), (1, 0, 5)]), None);
        assert_eq!(damage([(1, 0, 5), (3, 0, 9)]), None);
        for bad in [[(1, 1, 5), (1, 1, 5)], [(1, 0, 5), (1, 1, 5)], [(2, 0, 5), (1, 0, 5)]] {
            assert!(damage(bad).is_some_and(|why| why.contains("after")), "{bad:?}");
        }
        assert!(damage([(1, 0, 5), (1, 0, 4)]).is_some());
    }

    #[test]
    fn a_state_that_does_not_verify_is_replaced_by_a_log_that_is_whole() {
        let recovered =
            |bytes: &[u8]| Recovery::begin(PARTITION, Some(bytes)).finish().damaged().is_none();
        let whole = State::default().checkpoint(PARTITION).bytes;
        let hollow = State::default().hollow(PARTITION).bytes;
        assert!(recovered(&whole) && recovered(&hollow));
        for at in 0..8 * whole.len() {
            let flipped = |bytes: &[u8]| {
                let mut bytes = bytes.to_vec();
                bytes[at / 8] ^= 1 << (at % 8);
                bytes
            };
            assert!(recovered(&flipped(&whole)), "bit {at}");
            assert!(!recovered(&flipped(&hollow)), "bit {at}");
        }
    }
}
