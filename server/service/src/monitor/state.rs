//! The state that the sampler writes and requests read.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use sprawl_core::ids::DiskId;
use sprawl_core::insight::history::History;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use super::reads::Reads;
use super::sample::{ClusterSample, NodeSample};
use super::topic_counters::TopicCounters;
use super::usage::NodeUsage;
use crate::settings::MonitorSettings;

/// Maximum number of blocking threads that history queries take. Disk reads need the others.
const QUERIES_MAX: usize = 2;
/// The longest wait of a history query for its turn.
const QUERY_WAIT_MAX: Duration = Duration::from_secs(2);
/// The time for which client requests share one sample of the cluster.
const SHARED_SAMPLE_AGE_MAX: Duration = Duration::from_millis(500);

/// The monitor of one node.
#[derive(Debug)]
pub struct Monitor {
    pub(super) settings: MonitorSettings,
    /// Locked only on blocking threads, because a save holds the lock while it encodes.
    pub(super) history: Mutex<History>,
    /// The histories of the nodes whose keeper this one is.
    pub(super) copies: Mutex<BTreeMap<DiskId, History>>,
    /// The latest sample, and the time at which it was taken.
    pub(super) latest: Mutex<Option<(Arc<NodeSample>, Instant)>>,
    pub(super) usage: Mutex<NodeUsage>,
    pub(super) reads: Mutex<Reads>,
    pub(super) topics: Mutex<TopicCounters>,
    /// Held during a save, so that two saves never write the same file.
    pub(super) saving: Mutex<()>,
    /// Cancelled once the saved history is loaded and the first sample is taken.
    pub(super) sampled: CancellationToken,
    /// Held while this node asks the others for the versions of their views.
    pub(super) version_query: tokio::sync::Mutex<()>,
    queries: Arc<Semaphore>,
    /// The last sample of the cluster for a client, and the time at which it was complete.
    shared_sample: tokio::sync::Mutex<Option<(Arc<ClusterSample>, Instant)>>,
}

impl Monitor {
    pub(crate) fn new(settings: MonitorSettings) -> Arc<Self> {
        Arc::new(Self {
            history: Mutex::new(History::new(settings.history_bytes_max)),
            copies: Mutex::default(),
            latest: Mutex::default(),
            usage: Mutex::default(),
            reads: Mutex::default(),
            topics: Mutex::new(TopicCounters::new(settings.topic_series_max)),
            saving: Mutex::default(),
            sampled: CancellationToken::new(),
            version_query: tokio::sync::Mutex::default(),
            queries: Arc::new(Semaphore::new(QUERIES_MAX)),
            shared_sample: tokio::sync::Mutex::new(None),
            settings,
        })
    }

    /// Runs a [`query`](Self::query) of this node's history.
    pub(super) async fn read_history<T: Send + 'static>(
        self: &Arc<Self>,
        read: impl FnOnce(&History) -> T + Send + 'static,
    ) -> Option<T> {
        self.query(move |monitor| read(&lock(&monitor.history))).await
    }

    /// Runs `read` on a blocking thread. Returns `None` if it does not get its turn in time.
    pub(super) async fn query<T: Send + 'static>(
        self: &Arc<Self>,
        read: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> Option<T> {
        let permit =
            timeout(QUERY_WAIT_MAX, self.queries.clone().acquire_owned()).await.ok()?.ok()?;
        let monitor = self.clone();
        blocking(move || {
            // The thread holds the permit, because it keeps running if the caller gives up.
            let _permit = permit;
            read(&monitor)
        })
        .await
    }

    /// Returns a recent sample of the cluster, or else awaits `collect`. Concurrent callers share
    /// one collection.
    pub(super) async fn recent_sample(
        &self,
        collect: impl Future<Output = ClusterSample>,
    ) -> Arc<ClusterSample> {
        let mut shared = self.shared_sample.lock().await;
        if let Some((sample, collected)) = shared.as_ref()
            && collected.elapsed() < SHARED_SAMPLE_AGE_MAX
        {
            return sample.clone();
        }
        let sample = Arc::new(collect.await);
        *shared = Some((sample.clone(), Instant::now()));
        sample
    }
}

/// Locks a mutex, ignoring poisoning: metrics are not worth stopping the node for.
pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Runs `work` on a blocking thread. Returns `None` if it panics or the runtime stops.
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Option<T> {
    #[cfg(not(madsim))]
    let result = tokio::task::spawn_blocking(work).await.ok();
    #[cfg(madsim)]
    let result = Some(work());
    result
}

#[cfg(not(madsim))]
#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use sprawl_core::time::WallTime;

    use super::*;

    #[tokio::test]
    async fn abandoned_query_keeps_its_permit_while_its_thread_runs() {
        let monitor = Monitor::new(MonitorSettings::default());
        let (release, released) = std::sync::mpsc::channel::<()>();
        assert!(monitor.read_history(move |_| released.recv()).now_or_never().is_none());
        assert_eq!(monitor.queries.available_permits(), QUERIES_MAX - 1);
        drop(release);
        assert_eq!(monitor.read_history(History::bytes).await, Some(0));
    }

    #[tokio::test]
    async fn sample_is_shared_until_it_is_too_old() {
        let monitor = Monitor::new(MonitorSettings::default());
        let at = |time| std::future::ready(ClusterSample { time, ..ClusterSample::default() });
        assert_eq!(monitor.recent_sample(at(WallTime(1))).await.time, WallTime(1));
        assert_eq!(monitor.recent_sample(at(WallTime(2))).await.time, WallTime(1));
        monitor.shared_sample.lock().await.as_mut().expect("a sample").1 -= SHARED_SAMPLE_AGE_MAX;
        assert_eq!(monitor.recent_sample(at(WallTime(3))).await.time, WallTime(3));
    }
}
