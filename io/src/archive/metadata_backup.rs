//! Backs up the cluster metadata (topics, their configuration, subscriptions) to the object store.
//!
//! With the backup and the partition states, a bucket holds all that another cluster needs to
//! restore topics.

use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use sprawl_core::cluster::consensus::RaftStatus;
use sprawl_core::cluster::event::{ControlRequest, ControlResponse};
use sprawl_core::cluster::metadata::{Pins, View};
use sprawl_core::ids::{Boot, ClusterId, DiskId};
use tokio::sync::{mpsc, oneshot};

use super::gc::GarbageCollector;
use super::{ArchiveClient, ArchiveError, Superseded};
use crate::call::{Call, ExitReason};
use crate::sync::watch::WatchReceiver;

/// Interval between checks that the metadata backup is current. A shorter interval applies until
/// the cluster has chosen its object store.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
const INITIAL_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Number of checks after which a Raft follower proposes its own object store as the cluster's, in
/// case the leader has none configured.
const FOLLOWER_CHECKS_MAX: u32 = 40;

/// The name prefix of a cluster's metadata backups.
pub(super) fn prefix(cluster: ClusterId) -> String {
    format!("{cluster}/metadata/")
}

/// Background task that maintains this node's marker in the object store.
///
/// On the leader of the metadata Raft group, it also proposes the cluster's object store, and
/// uploads the metadata whenever topics, subscriptions or settings change, except for the pins of
/// load balancing. A version has the same content on every node, and the highest version wins.
pub(crate) struct MetadataUploader {
    pub(crate) client: ArchiveClient,
    /// This node's disk and current boot.
    pub(crate) node: (DiskId, Boot),
    pub(crate) view: Arc<RwLock<Arc<View>>>,
    pub(crate) raft_status: WatchReceiver<RaftStatus>,
    pub(crate) control: mpsc::Sender<Call<ControlRequest, ControlResponse>>,
    pub(crate) stopped: WatchReceiver<Option<ExitReason>>,
}

impl MetadataUploader {
    /// Runs until the node stops.
    pub(crate) async fn run(mut self) {
        let mut uploaded: Option<Arc<View>> = None;
        let mut collector = GarbageCollector::default();
        let mut interval = INITIAL_CHECK_INTERVAL;
        let mut checks = 0;
        loop {
            tokio::select! {
                biased;
                _ = self.stopped.wait_for(Option::is_some) => return,
                () = tokio::time::sleep(interval) => {}
            }
            let view = self.view.read().unwrap_or_else(PoisonError::into_inner).clone();
            let is_same = uploaded.as_ref().is_some_and(|uploaded| {
                uploaded.topics.ptr_eq(&view.topics)
                    && uploaded.subscriptions.ptr_eq(&view.subscriptions)
                    && Pins::are_other_settings_equal(uploaded, &view)
                    && uploaded.store == view.store
            });
            let Some(cluster) = view.cluster else { continue };
            let is_leader = self.raft_status.get().is_leader_ready;
            if view.store.is_none() {
                checks += 1;
                if (is_leader || checks > FOLLOWER_CHECKS_MAX)
                    && let Err(error) = self.propose_store().await
                {
                    tracing::warn!(%error, "failed to commit the cluster's object store; will \
                         retry");
                    interval = CHECK_INTERVAL;
                }
                continue;
            }
            interval = CHECK_INTERVAL;
            // Write nothing to a store that is not the cluster's.
            if self.client.check_store_cached(cluster).await.is_err() {
                continue;
            }
            if let Err(error) = self.ensure_node_marker(cluster).await {
                tracing::warn!(%error, "failed to write the node marker to the object store; \
                     will retry");
            }
            if !is_leader {
                continue;
            }
            if !is_same {
                match self.client.upload_metadata(cluster, &view).await {
                    Ok(()) => uploaded = Some(view.clone()),
                    Err(error) => {
                        tracing::warn!(%error, "failed to upload the metadata backup; will retry")
                    }
                }
            }
            // Collect one partition per pass, so that metadata uploads are not delayed.
            collector.collect(&self.client, cluster, &view).await;
        }
    }

    /// Writes the node marker for this boot if it is missing.
    async fn ensure_node_marker(&self, cluster: ClusterId) -> Result<(), ArchiveError> {
        let (disk, boot) = self.node;
        match self.client.find_unmarked_node(cluster, &[self.node]).await? {
            Some(_) => self.client.write_node_marker(cluster, disk, boot).await,
            None => Ok(()),
        }
    }

    /// Proposes this node's object store as the cluster's.
    async fn propose_store(&self) -> Result<(), ArchiveError> {
        let (disk, boot) = self.node;
        let Some(request) = self.client.mark_store(disk, boot).await? else { return Ok(()) };
        let (answer, response) = oneshot::channel();
        // Any outcome other than a rejection shows up in the metadata.
        if self.control.send(Call { request, reply: answer }).await.is_ok()
            && let Ok(ControlResponse::Refused(reason)) = response.await
        {
            return Err(ArchiveError::StoreRefused(reason));
        }
        Ok(())
    }
}

impl ArchiveClient {
    /// Uploads the metadata and deletes older backups.
    ///
    /// # Errors
    ///
    /// Fails if the object store is unavailable, or is not the cluster's.
    pub async fn upload_metadata(&self, cluster: ClusterId, view: &View) -> Result<(), String> {
        // Backups made after an unsafe recovery must outrank those of the nodes that were left
        // behind.
        let version = (view.partitions.successions() << 48) + view.version.0;
        let prefix = prefix(cluster);
        let snapshot = view.snapshot();
        let name = format!("{prefix}{version:016x}");
        let older = Superseded::From(prefix.clone());
        let replaced = self.replace(cluster, &prefix, &name, snapshot.into(), older).await;
        replaced.map_err(|error| error.to_string())
    }
}
