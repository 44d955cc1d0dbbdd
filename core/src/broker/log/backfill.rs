//! The log of a replica that installed a snapshot and is still fetching the entries below it.
//!
//! Entries after the snapshot are replicated normally. Older entries that are retained, or needed
//! for the dedup window, are backfilled oldest first. Until then the replica may be in the ISR, but
//! cannot lead. If all missing entries are removed meanwhile, the backfill ends once a checkpoint
//! that says so is durable.
//!
//! A log does not show what it lacks at its start. A marker in the checkpoint therefore records
//! that the backfill is unfinished (rule P4d).

use super::dedup::DedupWindow;
use super::delta::StateDelta;
use super::entry::{BadEntry, Record};
use super::state::State;
use super::{Checkpoint, Replica};
use crate::ids::{EntryIndex, Epoch, Offset, PartitionId};
use crate::time::WallTime;
use crate::zoo::is_planted;

/// The log's position after an entry: its epoch, the next offset, and its time.
pub(super) type LogPosition = (Epoch, Offset, WallTime);

/// The progress of a backfill.
#[derive(Clone, Debug)]
pub(super) struct BackfillState {
    /// The next entry to backfill.
    next: EntryIndex,
    /// The position that the next entry must continue from.
    previous: Option<LogPosition>,
    /// The snapshot's last entry, and the position after it.
    until: (EntryIndex, LogPosition),
    /// The last durable backfilled entry; initially the index before the first.
    durable: EntryIndex,
    /// The dedup window built from the backfilled entries.
    window: DedupWindow,
    /// Whether the backfill is no longer needed: none of the missing entries is still retained on
    /// disk or in the dedup window.
    is_obsolete: bool,
}

impl BackfillState {
    /// Starts a backfill from `next` up to `state`. `window` covers the entries before `next`.
    pub(super) fn new(
        next: EntryIndex,
        follows: Option<LogPosition>,
        state: &State,
        window: DedupWindow,
    ) -> Self {
        let until = (state.applied, (state.epoch, state.end, state.time));
        let durable = EntryIndex(next.0 - 1);
        Self { next, previous: follows, until, durable, window, is_obsolete: false }
    }

    pub(super) fn check(&self) -> Result<(), String> {
        let Self { next, until: (until, _), durable, .. } = self;
        if durable >= next || *next > until.next() {
            return Err(format!(
                "backfill indexes are out of order: durable {durable}, next {next}, last {until}"
            ));
        }
        self.window.check()
    }
}

impl Replica {
    /// Creates a replica from a snapshot alone. `begins` is the first entry that its log must hold.
    pub(crate) fn from_snapshot(id: PartitionId, mut state: State, begins: EntryIndex) -> Self {
        let needs_backfill = begins <= state.applied && !is_planted("retained-not-copied");
        state.needs_backfill = needs_backfill;
        let backfill = needs_backfill.then(|| {
            let older = std::mem::replace(&mut state.dedup, DedupWindow::after(state.time));
            BackfillState::new(begins, None, &state, older)
        });
        Self::recovered(id, state, Vec::new(), None, backfill)
    }

    /// Builds a snapshot to send to another replica.
    pub(crate) fn snapshot(&self) -> Checkpoint {
        Checkpoint { from: self.begins(), ..self.state.snapshot(self.id) }
    }

    /// The first entry below the snapshot that is not durable yet, while backfilling.
    #[must_use]
    pub fn lacks(&self) -> Option<EntryIndex> {
        self.backfill.as_ref().map(|backfill| backfill.durable.next())
    }

    /// The entries below the snapshot that are not durable yet, while backfilling.
    pub(super) fn lacking(&self) -> Option<std::ops::Range<EntryIndex>> {
        self.backfill.as_ref().map(|backfill| backfill.durable.next()..backfill.until.0.next())
    }

    /// Whether the replica is backfilling.
    #[must_use]
    pub fn is_filling(&self) -> bool {
        self.backfill.is_some()
    }

    /// Whether this entry has yet to be backfilled.
    pub(crate) fn needs_entry(&self, index: EntryIndex) -> bool {
        let wants = |backfill: &BackfillState| (backfill.next..=backfill.until.0).contains(&index);
        self.backfill.as_ref().is_some_and(wants)
    }

    /// The last backfilled entry that is durable or being written; `None` unless backfilling.
    pub(crate) fn last_backfilled(&self) -> Option<EntryIndex> {
        self.backfill.as_ref().map(|backfill| EntryIndex(backfill.next.0 - 1))
    }

    /// The first entry that a complete replica has: the first one that is retained on disk or
    /// needed to rebuild the dedup window.
    #[must_use]
    pub fn begins(&self) -> EntryIndex {
        self.state.first_required()
    }

    /// Appends the next backfilled entry, after checking its epoch against the leader epoch cache.
    /// An entry older than that cache is accepted only from the leader.
    ///
    /// # Errors
    ///
    /// Returns [`BadEntry`], and changes nothing, if the entry does not follow the previous one or
    /// does not match the snapshot.
    pub(crate) fn append_backfilled(
        &mut self,
        record: &Record,
        is_from_leader: bool,
    ) -> Result<(), BadEntry> {
        let malformed = |what| Err(BadEntry::Malformed(format!("{:?}: {what}", record.header())));
        let Some(backfill) = &mut self.backfill else {
            return malformed("no backfill is in progress");
        };
        let header = record.header();
        let delta = StateDelta::read(record)?;
        let position = (delta.epoch, delta.end(), delta.time);
        let follows = backfill.previous.is_none_or(|(epoch, end, time)| {
            header.epoch >= epoch && delta.follows(end) && header.time >= time
        });
        let has_expected_epoch = match self.state.epochs.at(header.index) {
            Some(epoch) => epoch == header.epoch,
            None => is_from_leader,
        };
        let (until, end_position) = backfill.until;
        if header.index != backfill.next || !follows {
            return malformed("entry does not follow the previous one");
        }
        if !has_expected_epoch
            || header.index > until
            || header.index == until && position != end_position
        {
            return malformed("entry does not match the snapshot");
        }
        backfill.window.apply(&delta);
        backfill.next = header.index.next();
        backfill.previous = Some(position);
        Ok(())
    }

    /// Whether entries below the snapshot are missing and still needed.
    pub(super) fn lacks_required_entries(&self) -> bool {
        self.backfill.as_ref().is_some_and(|backfill| !backfill.is_obsolete)
    }

    /// Ends the backfill if no missing entry is still retained on disk or in the dedup window. The
    /// next checkpoint then marks the log as complete.
    pub(super) fn end_obsolete_backfill(&mut self) {
        let Some(backfill) = &mut self.backfill else { return };
        let (until, _) = backfill.until;
        let is_gone = self.state.first_local() > Some(until) && self.state.dedup.is_complete();
        if is_gone && !backfill.is_obsolete {
            backfill.next = until.next();
            backfill.is_obsolete = true;
            self.state.needs_backfill = false;
            self.checkpointed.due = true;
        }
    }

    /// Records that backfilled entries are durable up to `index`. Ends the backfill once they reach
    /// the snapshot's last entry.
    pub(crate) fn on_backfill_durable(&mut self, index: EntryIndex) {
        let Some(backfill) = &mut self.backfill else { return };
        backfill.durable = index.max(backfill.durable);
        if backfill.durable < backfill.until.0 {
            return;
        }
        let older = std::mem::take(&mut backfill.window);
        let newer = std::mem::replace(&mut self.state.dedup, older);
        self.state.dedup.extend(newer);
        self.state.needs_backfill = false;
        self.backfill = None;
        // Checkpoint, so that recovery does not look for missing entries.
        self.checkpointed.due = true;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::broker::log::recovery::Recovery;
    use crate::broker::log::{Body, ControlRecord, Header, Timing};

    const PARTITION: PartitionId = PartitionId(7);

    /// A control record in epoch 1.
    fn control_entry(index: u64, note: ControlRecord) -> Record {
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
    fn no_checkpoint_is_due_during_backfill() {
        let trim = || ControlRecord::Trim { below: Offset(1) };
        let mut first = Recovery::begin(PARTITION, None);
        assert!(
            (1..4).all(|at| first.feed(EntryIndex(at), control_entry(at, trim()).bytes().clone()))
        );
        let mut source = first.finish();
        source.apply_to(EntryIndex(3));
        assert!(source.is_checkpoint_due(), "a trim requests a checkpoint");
        let mut replica = Replica::from_snapshot(PARTITION, source.state, EntryIndex(2));
        replica.append_replicated(&control_entry(4, trim())).expect("the entry follows the log");
        replica.persist(EntryIndex(4));
        replica.apply_to(EntryIndex(4));
        // No checkpoint can be written now, so a due one would be requested endlessly.
        assert!(replica.is_filling() && !replica.is_checkpoint_due());
        for at in [2, 3] {
            replica
                .append_backfilled(&control_entry(at, trim()), true)
                .expect("the entry follows the log");
        }
        replica.on_backfill_durable(EntryIndex(3));
        assert!(!replica.is_filling() && replica.is_checkpoint_due());
    }
}
