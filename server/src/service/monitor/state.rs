//! The state that the sampler writes and requests read.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use sprawl_core::insight::history::History;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::sample::NodeSample;
use super::topic_counters::TopicCounters;
use crate::settings::MonitorSettings;

/// The monitor of one node.
#[derive(Debug)]
pub(in crate::service) struct Monitor {
    pub(super) settings: MonitorSettings,
    /// Locked only on blocking threads, because a save holds the lock while it encodes.
    pub(super) history: Mutex<History>,
    /// The latest sample, and the time at which it was taken.
    pub(super) latest: Mutex<Option<(Arc<NodeSample>, Instant)>>,
    pub(super) topics: Mutex<TopicCounters>,
    /// Held during a save, so that two saves never write the same file.
    pub(super) saving: Mutex<()>,
    /// Cancelled once the saved history is loaded and the first sample is taken.
    pub(super) sampled: CancellationToken,
}

impl Monitor {
    pub(in crate::service) fn new(settings: MonitorSettings) -> Arc<Self> {
        Arc::new(Self {
            history: Mutex::new(History::new(settings.history_bytes_max)),
            latest: Mutex::default(),
            topics: Mutex::new(TopicCounters::new(settings.topic_series_max)),
            saving: Mutex::default(),
            sampled: CancellationToken::new(),
            settings,
        })
    }
}

/// Locks a mutex, ignoring poisoning: metrics are not worth stopping the node for.
pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Runs `work` on a blocking thread. Returns `None` if it panics or the runtime stops.
pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    #[cfg(not(madsim))]
    let result = tokio::task::spawn_blocking(work).await.ok();
    #[cfg(madsim)]
    let result = Some(work());
    result
}
