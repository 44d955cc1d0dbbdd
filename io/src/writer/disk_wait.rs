//! The time for which the writers and the syncers have waited for the disk. A disk that hangs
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

/// The start of each [`Waiter`]'s operation in progress, by stripe. Clones share the state.
#[derive(Clone, Debug)]
pub(crate) struct DiskWait {
    starts: Arc<Mutex<Vec<[Option<Instant>; 2]>>>,
    /// The stripe whose operations this handle notes.
    stripe: usize,
}

impl DiskWait {
    pub(super) fn new(stripes: usize) -> Self {
        Self { starts: Arc::new(Mutex::new(vec![[None; 2]; stripes])), stripe: 0 }
    }

    pub(super) fn of_stripe(&self, stripe: usize) -> Self {
        Self { starts: self.starts.clone(), stripe }
    }

    /// Returns the age of the oldest operation in progress in any stripe; zero if there is none.
    pub(crate) fn longest(&self) -> Duration {
        let starts = self.lock();
        starts.iter().flatten().flatten().map(Instant::elapsed).max().unwrap_or_default()
    }

    /// Notes that an operation starts. It may block its thread as soon as it is called.
    pub(super) fn begin(&self, waiter: Waiter) {
        self.lock()[self.stripe][waiter as usize].get_or_insert_with(Instant::now);
    }

    pub(super) fn end(&self, waiter: Waiter) {
        if !is_planted("disk-wait-never-ends") {
            self.lock()[self.stripe][waiter as usize] = None;
        }
    }

    fn lock(&self) -> MutexGuard<'_, Vec<[Option<Instant>; 2]>> {
        self.starts.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
