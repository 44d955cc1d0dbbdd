//! What cuts a machine's power at the worst moment: when its disk has been handed a step that it
//! has not synced.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use sprawl_io::storage::{Cell, MetadataWrite};
use tokio::sync::oneshot;

use super::event::Point;

/// The trap of a machine. A clone is the same one.
#[derive(Clone, Default)]
pub(super) struct Trap(Arc<Mutex<Option<Armed<Point>>>>);

/// Waits for a point, and tells in which machine it has come.
pub(super) struct Armed<P> {
    pub(super) point: P,
    /// How many times it lets the point pass.
    passes: u64,
    spring: oneshot::Sender<usize>,
}

impl<P> Armed<P> {
    /// With what resolves when it springs, to an error when it never will.
    pub(super) fn new(point: P, passes: u64) -> (Self, oneshot::Receiver<usize>) {
        let (spring, sprung) = oneshot::channel();
        (Self { point, passes, spring }, sprung)
    }

    /// Its point has come; says whether this is the time.
    pub(super) fn is_due(&mut self) -> bool {
        self.passes.checked_sub(1).map(|left| self.passes = left).is_none()
    }

    pub(super) fn spring(self, machine: usize) {
        // Whoever waited for it may have been healed.
        let _ = self.spring.send(machine);
    }
}

impl Trap {
    fn lock(&self) -> MutexGuard<'_, Option<Armed<Point>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Arms it, in the place of what it waited for.
    pub(super) fn arm(&self, point: Point, passes: u64) -> oneshot::Receiver<usize> {
        let (armed, sprung) = Armed::new(point, passes);
        *self.lock() = Some(armed);
        sprung
    }

    /// The disk of its machine has been handed a step.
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
