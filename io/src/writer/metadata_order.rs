//! Keeps the other stripes behind the metadata log, which is in stripe 0 (rule X9).
//!
//! A shard may act on a change that is committed, but not yet durable on this node. In one log, the
//! change is ahead of the shard's writes anyway. The writers of other logs have to wait for it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use sprawl_core::zoo::is_planted;

use super::{Job, is_failure};
use crate::call::ExitReason;
use crate::sync::watch::WatchSender;

/// The progress of the metadata jobs. Clones share the state.
#[derive(Clone)]
pub(super) struct MetadataOrder {
    submitted: Arc<AtomicU64>,
    /// The number of jobs that are durable. They become so in the order of their submission.
    durable: WatchSender<u64>,
    /// Whether the oldest job that is not written has failed for lack of space.
    is_blocked: WatchSender<bool>,
}

/// The state of the metadata jobs that were submitted before a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum EarlierMetadata {
    Durable,
    /// They wait for space, which the write may be about to free.
    Blocked,
    /// The node has failed, so they may never become durable.
    Abandoned,
}

impl MetadataOrder {
    pub(super) fn new() -> Self {
        Self {
            submitted: Arc::default(),
            durable: WatchSender::new(0),
            is_blocked: WatchSender::new(false),
        }
    }

    /// Counts a metadata job just before it enters the writer's channel. It must then enter it.
    pub(super) fn on_submit(&self, job: &mut Job) {
        self.submitted.fetch_add(1, Ordering::SeqCst);
        let durable = self.durable.clone();
        // The callbacks of one stripe never run at the same time.
        job.done.push(Box::new(move || {
            durable.set(durable.subscribe().get() + 1);
        }));
    }

    /// Records whether the write of a metadata job has failed for lack of space.
    pub(super) fn set_blocked(&self, is_blocked: bool) {
        self.is_blocked.set(is_blocked);
    }

    /// Waits until the jobs that have been submitted so far are durable, or cannot become so.
    pub(super) async fn wait(&self, stop: &WatchSender<Option<ExitReason>>) -> EarlierMetadata {
        let submitted = self.submitted.load(Ordering::SeqCst);
        let mut durable = self.durable.subscribe();
        if durable.get() >= submitted || is_planted("stripe-overtakes-metadata") {
            return EarlierMetadata::Durable;
        }

        let mut stopped = stop.subscribe();
        let mut is_blocked = self.is_blocked.subscribe();
        tokio::select! {
            biased;
            _ = durable.wait_for(|count| *count >= submitted) => EarlierMetadata::Durable,
            _ = stopped.wait_for(is_failure) => EarlierMetadata::Abandoned,
            _ = is_blocked.wait_for(|is_blocked| *is_blocked) => EarlierMetadata::Blocked,
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn write_waits_for_metadata_unless_that_cannot_become_durable() {
        let order = MetadataOrder::new();
        let stop = WatchSender::new(None);
        let state = || order.wait(&stop).now_or_never();
        assert_eq!(state(), Some(EarlierMetadata::Durable));

        let mut job = Job::metadata(Vec::new(), Box::new(|| {}));
        order.on_submit(&mut job);
        assert_eq!(state(), None);
        stop.set(Some(ExitReason::Shutdown));
        assert_eq!(state(), None, "a shutdown completes all writes");
        order.set_blocked(true);
        assert_eq!(state(), Some(EarlierMetadata::Blocked));
        stop.set(Some(ExitReason::DiskFailed("input/output error".to_owned())));
        assert_eq!(state(), Some(EarlierMetadata::Abandoned));

        job.done.into_iter().for_each(|callback| callback());
        assert_eq!(state(), Some(EarlierMetadata::Durable));
    }
}
