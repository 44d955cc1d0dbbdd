//! The log of a replica that installed a snapshot and is still fetching the entries below it.
//!
//! Entries after the snapshot are replicated normally. Older entries that are retained, or needed
//! for the dedup window, are backfilled oldest first. Until then the replica may be in the ISR, but
//! cannot lead. If all missing entries are removed meanwhile, the backfill ends once a checkpoint
//! that says so is durable.

use super::dedup::Window;
use super::delta::Step;
use super::entry::{BadEntry, Record};
use super::state::State;
use super::{Checkpoint, Replica};
use crate::ids::{EntryIndex, Epoch, Offset, PartitionId};
use crate::time::WallTime;
use crate::zoo::{Bug, planted};

/// The log's position after an entry: its epoch, the next offset, and its time.
pub(super) type Reached = (Epoch, Offset, WallTime);

/// The progress of a backfill.
#[derive(Clone, Debug)]
pub(super) struct Filling {
    /// The next entry to backfill.
    next: EntryIndex,
    /// The position that the next entry must continue from.
    follows: Option<Reached>,
    /// The snapshot's last entry, and the position after it.
    until: (EntryIndex, Reached),
    /// The last durable backfilled entry; initially the index before the first.
    durable: EntryIndex,
    /// The dedup window built from the backfilled entries.
    window: Window,
    /// Whether the missing entries have left both the disks and the dedup window.
    is_outlived: bool,
}

impl Filling {
    /// Starts a backfill from `next` up to `state`. `window` covers the entries before `next`.
    pub(super) fn new(
        next: EntryIndex,
        follows: Option<Reached>,
        state: &State,
        window: Window,
    ) -> Self {
        let until = (state.applied, (state.epoch, state.end, state.time));
        let durable = EntryIndex(next.0 - 1);
        Self { next, follows, until, durable, window, is_outlived: false }
    }

    pub(super) fn check(&self) -> Result<(), String> {
        let Self { next, until: (until, _), durable, .. } = self;
        if durable >= next || *next > until.next() {
            return Err(format!(
                "backfill is durable to {durable}, continues at {next}, and ends at {until}"
            ));
        }
        self.window.check()
    }
}

impl Replica {
    /// Creates a replica from a snapshot alone. Its log is to start at `begins`.
    pub(crate) fn installed(id: PartitionId, mut state: State, begins: EntryIndex) -> Self {
        let lacks_some = begins <= state.applied && !planted(Bug::RetainedNotCopied);
        state.is_hollow = lacks_some;
        let filling = lacks_some.then(|| Filling::new(begins, None, &state, Window::default()));
        Self::recovered(id, state, Vec::new(), None, filling)
    }

    /// Builds a snapshot to send to another replica.
    pub(crate) fn image(&self) -> Checkpoint {
        Checkpoint { from: self.begins(), ..self.state.hollow(self.id) }
    }

    /// The first entry below the snapshot that is not durable yet, while backfilling.
    #[must_use]
    pub fn lacks(&self) -> Option<EntryIndex> {
        self.filling.as_ref().map(|filling| filling.durable.next())
    }

    /// Whether the replica is backfilling.
    #[must_use]
    pub fn is_filling(&self) -> bool {
        self.filling.is_some()
    }

    /// Whether this entry has yet to be backfilled.
    pub(crate) fn is_wanted(&self, index: EntryIndex) -> bool {
        let wants = |filling: &Filling| (filling.next..=filling.until.0).contains(&index);
        self.filling.as_ref().is_some_and(wants)
    }

    /// While backfilling, the last backfilled entry that is durable or being written.
    pub(crate) fn filled(&self) -> Option<EntryIndex> {
        self.filling.as_ref().map(|filling| EntryIndex(filling.next.0 - 1))
    }

    /// The first entry that a complete replica has: the first one that is retained on disk or
    /// needed to rebuild the dedup window.
    #[must_use]
    pub fn begins(&self) -> EntryIndex {
        self.state.begins()
    }

    /// Accepts the next backfilled entry. It is verified by its epoch; if that epoch is no longer
    /// remembered, the entry is accepted only from the leader.
    ///
    /// # Errors
    ///
    /// Returns [`BadEntry`], and changes nothing, if the entry does not follow the previous one or
    /// does not match the snapshot.
    pub(crate) fn fill(&mut self, record: &Record, of_leader: bool) -> Result<(), BadEntry> {
        let malformed = |what| Err(BadEntry::Malformed(format!("{:?}: {what}", record.header())));
        let Some(filling) = &mut self.filling else { return malformed("no backfill is in progress") };
        let header = record.header();
        let step = Step::read(record)?;
        let reached = (step.epoch, step.end(), step.time);
        let follows = filling.follows.is_none_or(|(epoch, end, time)| {
            header.epoch >= epoch && header.offset == end && header.time >= time
        });
        let is_its = match self.state.epochs.at(header.index) {
            Some(epoch) => epoch == header.epoch,
            None => of_leader,
        };
        let (until, leads_to) = filling.until;
        if header.index != filling.next || !follows {
            return malformed("entry does not follow the previous one");
        }
        if !is_its || header.index > until || header.index == until && reached != leads_to {
            return malformed("entry does not match the snapshot");
        }
        filling.window.remember(&step);
        (filling.next, filling.follows) = (header.index.next(), Some(reached));
        Ok(())
    }

    /// Whether entries below the snapshot are missing and still needed.
    pub(super) fn is_partial(&self) -> bool {
        self.filling.as_ref().is_some_and(|filling| !filling.is_outlived)
    }

    /// Ends the backfill if no missing entry is still retained on disk or in the dedup window. The
    /// next checkpoint then marks the log as complete.
    pub(super) fn outlive(&mut self) {
        let Some(filling) = &mut self.filling else { return };
        let (until, _) = filling.until;
        let is_gone = self.state.first_kept() > Some(until) && self.state.window.is_complete();
        if is_gone && !filling.is_outlived {
            (filling.next, filling.is_outlived) = (until.next(), true);
            (self.state.is_hollow, self.checkpointed.due) = (false, true);
        }
    }

    /// Records that the backfill is durable up to `index`, and completes it at the snapshot.
    pub(crate) fn filled_to(&mut self, index: EntryIndex) {
        let Some(filling) = &mut self.filling else { return };
        filling.durable = index.max(filling.durable);
        if filling.durable < filling.until.0 {
            return;
        }
        let older = std::mem::take(&mut filling.window);
        let newer = std::mem::replace(&mut self.state.window, older);
        self.state.window.extend(newer);
        self.state.is_hollow = false;
        self.filling = None;
        // Checkpoint, so that recovery does not look for missing entries.
        self.checkpointed.due = true;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::broker::log::entry::{Body, Header, Note, Timing};
    use crate::broker::log::recovery::Recovery;

    const PARTITION: PartitionId = PartitionId(7);

    /// A control record in epoch 1.
    fn note(index: u64, note: Note) -> Record {
        let header = Header {
            epoch: Epoch(1),
            index: EntryIndex(index),
            offset: Offset(0),
            time: WallTime(5),
            is_message: false,
            timing: Timing::default(),
        };
        Record::seal(PARTITION, header, &Body::Note(note))
    }

    #[test]
    fn what_fills_its_log_owes_no_state() {
        let trim = || Note::Trim { below: Offset(1) };
        let mut first = Recovery::begin(PARTITION, None);
        assert!((1..4).all(|at| first.feed(EntryIndex(at), note(at, trim()).bytes().clone())));
        let mut given = first.finish();
        given.apply_to(EntryIndex(3));
        assert!(given.store_due(), "a trim requests a checkpoint");
        let mut replica = Replica::installed(PARTITION, given.state, EntryIndex(2));
        replica.take(&note(4, trim())).expect("the entry follows the log");
        replica.persist(EntryIndex(4));
        replica.apply_to(EntryIndex(4));
        // No checkpoint can be written now, so a due one would be requested endlessly.
        assert!(replica.is_filling() && !replica.store_due());
        for at in [2, 3] {
            replica.fill(&note(at, trim()), true).expect("the entry follows the log");
        }
        replica.filled_to(EntryIndex(3));
        assert!(!replica.is_filling() && replica.store_due());
    }
}
