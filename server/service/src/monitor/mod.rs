//! The metrics history: every node samples itself once a second, and keeps the history of its own
//! share. A partition counts at its leader, so a series of the cluster is the sum over the nodes.

use std::sync::Arc;
use std::time::Duration;

use sprawl_core::broker::activity::Traffic;

use crate::Service;

mod copies;
mod file;
mod merge;
mod reads;
pub mod report;
mod rpc;
pub(crate) mod sample;
mod sampler;
mod state;
mod topic_counters;
mod usage;
mod window;

pub(crate) use merge::HistoryQuery;
pub use sample::{ClusterSample, NodeSample, PartitionSample, SubscriptionSample};
use state::lock;
pub use state::{Monitor, blocking};
pub use usage::{NodeUsage, Writes};

/// The time between saves of the history, and thus the most that a crash loses.
const SAVE_INTERVAL: Duration = Duration::from_secs(300);
/// The longest time for which a save delays the shutdown.
const SAVE_TIMEOUT: Duration = Duration::from_secs(5);
/// The disk space that a save must leave for messages, in bytes.
const FREE_BYTES_MIN: u64 = 32 << 20;

/// The samples and the metrics history of all nodes.
#[derive(Clone, Copy, Debug)]
pub struct Monitoring<'a> {
    service: &'a Service,
    /// `None` if the node keeps no history.
    monitor: Option<&'a Arc<Monitor>>,
}

impl<'a> Monitoring<'a> {
    pub(crate) fn new(service: &'a Service, monitor: Option<&'a Arc<Monitor>>) -> Self {
        Self { service, monitor }
    }

    /// Starts sampling, if the monitor is configured. Its tasks end with the node.
    pub fn start(self) {
        let Some(monitor) = self.monitor.cloned() else { return };
        let link = self.service.node().monitor();
        // Makes the shards count from before the first client request.
        drop(link.take_activity());
        tokio::spawn(sampler::run(self.service.clone(), monitor));
        let service = self.service.clone();
        let requests = link.listen();
        tokio::spawn(async move {
            let serve = async {
                if let Some(requests) = requests {
                    service.monitoring().serve_monitors(requests).await;
                }
            };
            let save = async {
                loop {
                    tokio::time::sleep(SAVE_INTERVAL).await;
                    service.monitoring().save_history().await;
                }
            };
            tokio::select! {
                biased;
                _ = service.node().ended() => {}
                ((), ()) = futures_util::future::join(serve, save) => {}
                () = service.monitoring().copy_histories() => {}
            }
        });
    }

    /// Saves the history to the data directory, unless the disk is nearly full.
    pub async fn save_history(self) {
        let Some(monitor) = self.monitor.cloned() else { return };
        let Some(directory) = monitor.settings.directory.clone() else { return };
        // Before the first sample, the saved history may not be loaded yet.
        let Some((sample, _)) = lock(&monitor.latest).clone() else { return };
        let is_full = self
            .service
            .view()
            .nodes
            .get(&self.service.identity().disk)
            .is_some_and(|me| me.is_full);
        let free_bytes = sample.host.as_ref().map_or(u64::MAX, |host| host.disk_free_bytes);
        let keys = self.service.node().encryption().cloned();
        let save = blocking(move || {
            let _saving = lock(&monitor.saving);
            let content = lock(&monitor.history).encode();
            if is_full || free_bytes < FREE_BYTES_MIN + content.len() as u64 {
                tracing::info!(free_bytes, "not saving the metrics history: low disk space");
            } else {
                file::save(&directory, &content, keys.as_ref());
            }
        });
        if tokio::time::timeout(SAVE_TIMEOUT, save).await.is_err() {
            tracing::warn!("saving the metrics history is slow; no longer waiting for it");
        }
    }

    /// Returns this node's usage as of its latest sample.
    pub fn own_usage(self) -> NodeUsage {
        self.monitor.map_or_else(NodeUsage::default, |one| lock(&one.usage).clone())
    }

    /// Returns the traffic since the start in the partitions that this node led, by topic label.
    pub fn topic_totals(self) -> Vec<(String, Traffic)> {
        self.monitor.map_or_else(Vec::new, |monitor| lock(&monitor.topics).totals())
    }
}
