//! The state that the insight operations of one node share.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use sprawl_core::ids::{DiskId, PartitionId};
use sprawl_core::insight::thresholds::Thresholds;
use tokio::sync::{Mutex, Semaphore, watch};

use super::Insights;
use super::analysis::{Analysis, advised_nodes};
use super::warnings::WarningLists;
use crate::ServiceError;
use crate::settings::InsightSettings;

/// The maximum number of models that are fitted from history at the same time.
const FITS_MAX: usize = 2;

/// The insight state of a node.
#[derive(Debug)]
pub(crate) struct Insight {
    pub(super) settings: InsightSettings,
    /// The thresholds from this node's flags, file and variables.
    pub(super) local: watch::Sender<Thresholds>,
    pub(super) fits: Arc<Semaphore>,
    /// The advised number of nodes, or 0 without scaling advice.
    pub(super) recommended_nodes: AtomicU32,
    /// The hot partitions, as the coordinator last reported them.
    pub(super) hot: watch::Sender<Arc<BTreeSet<PartitionId>>>,
    pub(super) warnings: watch::Sender<WarningLists>,
    pub(super) counters: Arc<Counters>,
    analysis: Arc<Mutex<Analysis>>,
}

/// Counts since the node started. They grow only while it is the coordinator.
#[derive(Debug, Default)]
pub struct Counters {
    pub anomalies: AtomicU64,
    pub advice_raised: AtomicU64,
    pub events_dropped: AtomicU64,
    pub webhook_failures: AtomicU64,
}

impl Insight {
    pub(crate) fn new(settings: InsightSettings) -> Self {
        Self {
            local: watch::channel(settings.thresholds.clone()).0,
            settings,
            fits: Arc::new(Semaphore::new(FITS_MAX)),
            recommended_nodes: AtomicU32::new(0),
            hot: watch::channel(Arc::default()).0,
            warnings: watch::channel(WarningLists::default()).0,
            counters: Arc::default(),
            analysis: Arc::default(),
        }
    }

    /// Forgets the advised number of nodes and the hot partitions, which have become too old.
    pub(super) fn discard_advice(&self) {
        self.recommended_nodes.store(0, Ordering::Relaxed);
        self.hot.send_replace(Arc::default());
    }

    /// Runs `work` on a blocking thread. Callers wait their turn without occupying one.
    pub(super) async fn with_analysis<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Analysis) -> T + Send + 'static,
    ) -> Result<T, ServiceError> {
        let mut analysis = self.analysis.clone().lock_owned().await;
        run_blocking(move || work(&mut analysis)).await
    }
}

impl<'a> Insights<'a> {
    /// Returns the advised number of nodes and the counters, or `None` if the node runs no models.
    pub fn metrics(self) -> Option<(u32, &'a Counters)> {
        let insight = self.state?;
        let advised = Some(insight.recommended_nodes.load(Ordering::Relaxed));
        Some((
            advised_nodes(advised.filter(|nodes| *nodes > 0), &self.service.view()),
            &insight.counters,
        ))
    }

    pub(super) fn enabled(self) -> Result<&'a Insight, ServiceError> {
        let disabled = || ServiceError::Conflict("this node runs without prediction".to_owned());
        self.state.ok_or_else(disabled)
    }

    /// Returns the node that runs the models: the leader of the metadata Raft group.
    pub(super) fn coordinator(self) -> Option<DiskId> {
        self.service.view().nodes.disk_of(self.service.node().group().leader?)
    }

    pub(super) fn is_coordinator(self) -> bool {
        self.coordinator() == Some(self.service.node().identity().disk)
    }
}

/// Runs work that can take milliseconds off the async threads.
pub(super) async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, ServiceError> {
    #[cfg(not(madsim))]
    let task = tokio::task::spawn_blocking(work);
    #[cfg(madsim)]
    let task = tokio::spawn(async move { work() });
    task.await.map_err(|_| ServiceError::Unavailable("the analysis was interrupted".to_owned()))
}
