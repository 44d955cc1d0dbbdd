//! The time for which the writer and the syncer have waited for the disk. A disk that hangs
//! returns no error, so only this time shows it.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use sprawl_core::zoo::is_planted;
use tokio::time::Instant;

/// A loop that has at most one disk operation in progress.
#[derive(Clone, Copy, Debug)]
pub(super) enum Waiter {
    Writer,
    Syncer,
}

/// The start of each [`Waiter`]'s operation in progress. Clones share the state.
#[derive(Clone, Debug, Default)]
pub(crate) struct DiskWait(Arc<Mutex<[Option<Instant>; 2]>>);

impl DiskWait {
    /// Returns the age of the oldest operation in progress; zero if there is none.
    pub(crate) fn longest(&self) -> Duration {
        let starts = *self.lock();
        starts.iter().flatten().map(Instant::elapsed).max().unwrap_or_default()
    }

    /// Notes that an operation starts. It may block its thread as soon as it is called.
    pub(super) fn begin(&self, waiter: Waiter) {
        self.lock()[waiter as usize].get_or_insert_with(Instant::now);
    }

    pub(super) fn end(&self, waiter: Waiter) {
        if !is_planted("disk-wait-never-ends") {
            self.lock()[waiter as usize] = None;
        }
    }

    fn lock(&self) -> MutexGuard<'_, [Option<Instant>; 2]> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
