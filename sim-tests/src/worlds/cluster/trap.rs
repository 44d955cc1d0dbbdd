//! Triggers that cut a machine's power between a Raft write and its sync.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use sprawl_io::storage::{Cell, MetadataWrite};
use tokio::sync::oneshot;

use super::event::Point;

/// The sync trigger of a machine. Clones share the state.
#[derive(Clone, Default)]
pub(super) struct Trap(Arc<Mutex<Option<Armed<Point>>>>);

/// A trigger that waits for a point, and reports the machine that reached it.
pub(super) struct Armed<P> {
    pub(super) point: P,
    /// Number of occurrences still to skip.
    passes: u64,
    spring: oneshot::Sender<usize>,
}

impl<P> Armed<P> {
    /// Returns the trigger and a receiver that resolves when it fires, or fails if it is dropped.
    pub(super) fn new(point: P, passes: u64) -> (Self, oneshot::Receiver<usize>) {
        let (spring, sprung) = oneshot::channel();
        (Self { point, passes, spring }, sprung)
    }

    /// Counts an occurrence of the point, and returns whether the trigger should fire.
    pub(super) fn is_due(&mut self) -> bool {
        self.passes.checked_sub(1).map(|left| self.passes = left).is_none()
    }

    pub(super) fn spring(self, machine: usize) {
        // Healing may have cancelled the receiver.
        let _ = self.spring.send(machine);
    }
}

impl Trap {
    fn lock(&self) -> MutexGuard<'_, Option<Armed<Point>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Arms the trigger, replacing any earlier one.
    pub(super) fn arm(&self, point: Point, passes: u64) -> oneshot::Receiver<usize> {
        let (armed, sprung) = Armed::new(point, passes);
        *self.lock() = Some(armed);
        sprung
    }

    /// Handles a write that the machine's disk has received but not synced.
    pub(super) fn written(&self, machine: usize, step: &MetadataWrite) {
        let due = self.lock().take_if(|armed| armed.point.is_at(step) && armed.is_due());
        due.into_iter().for_each(|armed| armed.spring(machine));
    }
}

impl Point {
    fn is_at(self, step: &MetadataWrite) -> bool {
        match step {
            MetadataWrite::Entry(..) => self == Point::Entry,
            MetadataWrite::Truncate(_) => self == Point::Cut,
            MetadataWrite::Purge(_) => self == Point::Purge,
            MetadataWrite::Cell(Cell::Vote, _) => self == Point::Vote,
            MetadataWrite::Cell(Cell::Snapshot, _) => self == Point::Snapshot,
            MetadataWrite::Cell(Cell::Membership | Cell::Committed | Cell::Purged, _) => false,
        }
    }
}
