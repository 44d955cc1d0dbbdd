//! Reclaims disk space that deleted data still occupies.
//!
//! A pass runs when much data was deleted, when the disk is full, or on request. Passes run in the
//! background, one at a time.

use std::sync::{Arc, Mutex, PoisonError, Weak};

use tokio::sync::Notify;

use crate::call::ExitReason;
use crate::storage::{Reclaim, Storage, StorageStats};
use crate::sync::watch::{WatchReceiver, WatchSender};

/// The progress of compaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReclaimProgress {
    /// Whether a pass is running.
    pub is_running: bool,
    /// Number of finished parts of the current or last pass.
    pub done: usize,
    /// Total number of parts of the current or last pass.
    pub of: usize,
    /// The number of the latest full compaction request that has completed.
    pub completed: u64,
}

/// The next pass to run, and the full compaction requests so far.
#[derive(Debug, Default)]
struct PendingPass {
    scope: Option<Reclaim>,
    /// The number of the latest full request.
    full_requests: u64,
    /// The number of the latest full request that the next full pass completes.
    released: u64,
    /// Whether full requests are held until [`Reclaimer::release`].
    is_held: bool,
}

/// The part of [`Storage`] that can be called without knowing its type.
trait StatsSource: Send + Sync {
    fn storage_stats(&self) -> Option<StorageStats>;
}

impl<S: Storage> StatsSource for S {
    fn storage_stats(&self) -> Option<StorageStats> {
        self.stats()
    }
}

/// A handle for requesting compaction, and for reading its progress and the storage's statistics.
#[derive(Clone, Debug)]
pub(crate) struct Reclaimer {
    pending: Arc<(Mutex<PendingPass>, Notify)>,
    progress: WatchReceiver<ReclaimProgress>,
    /// Weak, so that a handle which outlives its node does not keep the database open.
    storage: Weak<dyn StatsSource>,
}

impl Reclaimer {
    /// Spawns the task that runs requested passes until the node stops.
    pub(crate) fn start(
        storage: impl Storage,
        mut stopped: WatchReceiver<Option<ExitReason>>,
    ) -> Self {
        let signal = WatchSender::new(ReclaimProgress::default());
        let storage = Arc::new(storage);
        let weak = Arc::downgrade(&storage);
        let reclaimer =
            Self { pending: Arc::default(), progress: signal.subscribe(), storage: weak };
        let next = reclaimer.clone();
        tokio::spawn(async move {
            let mut completed = 0;
            loop {
                let Some((scope, request_number)) = next.take() else {
                    tokio::select! {
                        biased;
                        _ = stopped.wait_for(Option::is_some) => return,
                        () = next.pending.1.notified() => continue,
                    }
                };
                let progress_sender = signal.clone();
                let progress = move |done, of| {
                    progress_sender.set(ReclaimProgress { is_running: true, done, of, completed });
                };
                // Most `Much` checks find nothing to compact, so they are not reported as a pass.
                if scope != Reclaim::Much {
                    progress(0, 0);
                }
                storage.reclaim(scope, Arc::new(progress)).await;
                completed = if scope == Reclaim::All { request_number } else { completed };
                signal.set(ReclaimProgress { is_running: false, completed, ..next.progress() });
            }
        });
        reclaimer
    }

    fn take(&self) -> Option<(Reclaim, u64)> {
        let mut pending = self.pending.0.lock().unwrap_or_else(PoisonError::into_inner);
        pending.scope.take().map(|scope| (scope, pending.released))
    }

    /// Requests a pass, unless one of at least this scope is pending. Returns the number of the
    /// latest full compaction request.
    pub(crate) fn request(&self, scope: Reclaim) -> u64 {
        let mut pending = self.pending.0.lock().unwrap_or_else(PoisonError::into_inner);
        pending.scope = pending.scope.max(Some(scope));
        pending.full_requests += u64::from(scope == Reclaim::All);
        if !pending.is_held {
            pending.released = pending.full_requests;
        }
        self.pending.1.notify_one();
        pending.full_requests
    }

    /// Numbers a full request whose pass must wait for other work. Also returns whether it is the
    /// only such request; the caller must then do that work, and call [`Self::release`].
    pub(crate) fn hold(&self) -> (u64, bool) {
        let mut pending = self.pending.0.lock().unwrap_or_else(PoisonError::into_inner);
        pending.full_requests += 1;
        (pending.full_requests, !std::mem::replace(&mut pending.is_held, true))
    }

    /// Requests the pass for the held requests up to `number`. Returns the latest request's number
    /// if there are later ones; the caller must then repeat its work for those.
    pub(crate) fn release(&self, number: u64) -> Option<u64> {
        let mut pending = self.pending.0.lock().unwrap_or_else(PoisonError::into_inner);
        pending.scope = Some(Reclaim::All);
        pending.released = number;
        pending.is_held = pending.full_requests > number;
        self.pending.1.notify_one();
        pending.is_held.then_some(pending.full_requests)
    }

    pub(crate) fn progress(&self) -> ReclaimProgress {
        self.progress.get()
    }

    pub(crate) fn storage_stats(&self) -> Option<StorageStats> {
        self.storage.upgrade()?.storage_stats()
    }
}
