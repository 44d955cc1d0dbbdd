//! Triggers that cut a machine's power between a Raft write and its sync.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use sprawl_io::storage::{Cell, MetadataWrite};
use tokio::sync::oneshot;

use super::event::RaftWriteKind;

/// The sync trigger of a machine. Clones share the state.
#[derive(Clone, Default)]
pub(super) struct SyncTrigger(Arc<Mutex<Option<ArmedTrigger<RaftWriteKind>>>>);

/// A trigger that waits for a given event (`point`), such as a kind of Raft write or a protocol
/// phase, and reports the machine on which it occurs.
pub(super) struct ArmedTrigger<P> {
    pub(super) point: P,
    /// Number of occurrences still to skip.
    skips: u64,
    sender: oneshot::Sender<usize>,
}

impl<P> ArmedTrigger<P> {
    /// Returns the trigger and a receiver that resolves when it fires, or fails if it is dropped.
    pub(super) fn new(point: P, skips: u64) -> (Self, oneshot::Receiver<usize>) {
        let (sender, fired) = oneshot::channel();
        (Self { point, skips, sender }, fired)
    }

    /// Counts an occurrence of the awaited event, and returns whether the trigger should fire.
    pub(super) fn is_due(&mut self) -> bool {
        self.skips.checked_sub(1).map(|left| self.skips = left).is_none()
    }

    pub(super) fn fire(self, machine: usize) {
        // Healing may have cancelled the receiver.
        let _ = self.sender.send(machine);
    }
}

impl SyncTrigger {
    fn lock(&self) -> MutexGuard<'_, Option<ArmedTrigger<RaftWriteKind>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Arms the trigger, replacing any earlier one.
    pub(super) fn arm(&self, point: RaftWriteKind, skips: u64) -> oneshot::Receiver<usize> {
        let (armed, fired) = ArmedTrigger::new(point, skips);
        *self.lock() = Some(armed);
        fired
    }

    /// Handles a write that the machine's disk has received but not synced.
    pub(super) fn on_write(&self, machine: usize, step: &MetadataWrite) {
        let due = self.lock().take_if(|armed| armed.point.matches(step) && armed.is_due());
        due.into_iter().for_each(|armed| armed.fire(machine));
    }
}

impl RaftWriteKind {
    fn matches(self, step: &MetadataWrite) -> bool {
        match step {
            MetadataWrite::Entry(..) => self == RaftWriteKind::Entry,
            MetadataWrite::Truncate(_) => self == RaftWriteKind::Cut,
            MetadataWrite::Purge(_) => self == RaftWriteKind::Purge,
            MetadataWrite::Cell(Cell::Vote, _) => self == RaftWriteKind::Vote,
            MetadataWrite::Cell(Cell::Snapshot, _) => self == RaftWriteKind::Snapshot,
            MetadataWrite::Cell(Cell::Membership | Cell::Committed | Cell::Purged, _) => false,
        }
    }
}
