//! Reclaims disk space by compacting deleted data out of the database.
//!
//! A pass runs when much data was deleted, when the disk is full, or on request. Passes run in the
//! background, one at a time.

use std::sync::{Arc, Mutex, PoisonError};

use tokio::sync::Notify;

use crate::call::Ended;
use crate::storage::{Reclaim, Storage};
use crate::sync::watch::{Follower, Signal};

/// The progress of compaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Reclaimed {
    /// Whether a pass is running.
    pub is_running: bool,
    /// Number of finished parts of the current or last pass.
    pub done: usize,
    /// Total number of parts of that pass.
    pub of: usize,
    /// The number of the latest full compaction request that has completed.
    pub completed: u64,
}

/// The next pass to run, and the number of full compaction requests so far.
#[derive(Debug, Default)]
struct Wanted {
    what: Option<Reclaim>,
    asked: u64,
}

/// A handle for requesting compaction and reading its progress.
#[derive(Clone, Debug)]
pub(crate) struct Reclaimer {
    wanted: Arc<(Mutex<Wanted>, Notify)>,
    shown: Follower<Reclaimed>,
}

impl Reclaimer {
    /// Spawns the task that runs requested passes until the node stops.
    pub(crate) fn start(storage: impl Storage, mut stopped: Follower<Option<Ended>>) -> Self {
        let signal = Signal::new(Reclaimed::default());
        let reclaimer = Self { wanted: Arc::default(), shown: signal.follow() };
        let next = reclaimer.clone();
        tokio::spawn(async move {
            let mut completed = 0;
            loop {
                let Some((what, asked)) = next.take() else {
                    tokio::select! {
                        biased;
                        _ = stopped.until(Option::is_some) => return,
                        () = next.wanted.1.notified() => continue,
                    }
                };
                let show = signal.clone();
                let progress = move |done, of| {
                    show.set(Reclaimed { is_running: true, done, of, completed });
                };
                // Most `Much` checks find nothing to compact, so they are not reported as a pass.
                if what != Reclaim::Much {
                    progress(0, 0);
                }
                storage.reclaim(what, Arc::new(progress)).await;
                completed = if what == Reclaim::All { asked } else { completed };
                signal.set(Reclaimed { is_running: false, completed, ..next.shown() });
            }
        });
        reclaimer
    }

    fn take(&self) -> Option<(Reclaim, u64)> {
        let mut wanted = self.wanted.0.lock().unwrap_or_else(PoisonError::into_inner);
        wanted.what.take().map(|what| (what, wanted.asked))
    }

    /// Requests a pass, unless one of at least this scope is pending. Returns the number of the
    /// latest full compaction request.
    pub(crate) fn ask(&self, what: Reclaim) -> u64 {
        let mut wanted = self.wanted.0.lock().unwrap_or_else(PoisonError::into_inner);
        wanted.what = wanted.what.max(Some(what));
        wanted.asked += u64::from(what == Reclaim::All);
        self.wanted.1.notify_one();
        wanted.asked
    }

    pub(crate) fn shown(&self) -> Reclaimed {
        self.shown.get()
    }
}
