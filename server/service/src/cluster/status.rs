//! The identity, status and statistics of this node, and its local storage.

use std::sync::Arc;
use std::time::Duration;

use sprawl_core::broker::ArchiveOptions;
use sprawl_core::broker::status::ShardStatus;
use sprawl_core::cluster::creation::CreationPolicy;
use sprawl_core::cluster::metadata::View;
use sprawl_io::archive::{ArchiveClient, RequestCounts};
use sprawl_io::data_dir::Identity;
use sprawl_io::reclaim::ReclaimProgress;
use sprawl_io::storage::StorageStats;

use super::ClusterSnapshot;
use crate::authorization::Need;
use crate::host::Reading;
use crate::{Caller, Service, ServiceError};

/// The shards of this node, and its cluster.
pub struct NodeStatus {
    /// The status of each shard.
    pub shards: Vec<ShardStatus>,
    /// The state of the cluster.
    pub cluster: ClusterSnapshot,
}

/// The counters and storage usage of this node.
pub struct NodeStats {
    /// The status of each shard.
    pub shards: Vec<ShardStatus>,
    /// The cluster's metadata, as this node knows it.
    pub view: Arc<View>,
    /// The configured storage: `disk`, `memory`, or the type of the object store.
    pub storage_type: &'static str,
    /// The statistics of the host; `None` in simulation.
    pub host: Option<Reading>,
    /// The requests to the object store since the start; `None` if the node has no object store.
    pub object_store: Option<RequestCounts>,
    /// The progress of disk compaction.
    pub compaction: ReclaimProgress,
    /// The statistics of the segment files; `None` in simulation.
    pub segment_files: Option<StorageStats>,
}

impl Service {
    /// Returns the name, disk id and boot number of this node.
    pub fn identity(&self) -> &Identity {
        self.0.node.identity()
    }

    /// Returns the name of this node.
    pub fn node_id(&self) -> &str {
        &self.identity().name
    }

    /// Returns the address that this node advertises to its peers.
    pub fn address(&self) -> &str {
        &self.0.address
    }

    /// Returns the time since the service was created.
    pub fn uptime(&self) -> Duration {
        self.0.started.elapsed()
    }

    /// Returns the limits on creating topics and subscriptions.
    pub fn creation_policy(&self) -> CreationPolicy {
        self.0.node.creation_policy()
    }

    /// Returns the status of this node and its cluster.
    pub async fn node_status(&self, caller: &Caller) -> Result<NodeStatus, ServiceError> {
        self.access().authorize(caller, Need::MONITOR)?;
        let view = self.view();
        let shards = self.shard_statuses().await?;
        Ok(NodeStatus { shards, cluster: self.cluster().snapshot_with(view).await })
    }

    /// Returns the counters and storage usage of this node.
    pub async fn node_stats(&self, caller: &Caller) -> Result<NodeStats, ServiceError> {
        self.access().authorize(caller, Need::MONITOR)?;
        let shards = self.shard_statuses().await?;
        Ok(NodeStats { shards, ..self.node_stats_without_shards(caller)? })
    }

    /// Like [`Self::node_stats`], but asks no shard and leaves `shards` empty.
    pub fn node_stats_without_shards(&self, caller: &Caller) -> Result<NodeStats, ServiceError> {
        self.access().authorize(caller, Need::MONITOR)?;
        let archive = self.0.node.archive();
        let local = if self.0.in_memory { "memory" } else { "disk" };
        Ok(NodeStats {
            shards: Vec::new(),
            view: self.view(),
            storage_type: archive.map_or(local, ArchiveClient::kind),
            host: self.0.host.as_ref().map(|host| host.read()),
            object_store: archive.map(ArchiveClient::requests),
            compaction: self.0.node.reclaimed(),
            segment_files: self.0.node.storage_stats(),
        })
    }

    /// Returns the capacity of this node's disk and its free space in bytes, both within
    /// `--disk-max-size`. They are unknown in simulation, and without a data directory.
    pub fn disk_capacity(&self) -> Option<(u64, u64)> {
        if self.0.in_memory {
            return None;
        }
        let reading = self.0.host.as_ref()?.read();
        let limit = reading.data_bytes_max.unwrap_or(u64::MAX);
        let total = reading.disk_total_bytes.min(limit);
        let free = reading.disk_available_bytes.min(limit.saturating_sub(reading.data_bytes));
        (total > 0).then_some((total, free))
    }

    /// Returns the names and values of the counters of node-to-node traffic.
    pub fn peer_counters(&self, caller: &Caller) -> Result<Vec<(&'static str, u64)>, ServiceError> {
        self.access().authorize(caller, Need::MONITOR)?;
        Ok(self.0.node.traffic().each().map(|(name, _, value)| (name, value)).collect())
    }

    /// Returns the number of peers that this node reaches only through a third node.
    pub fn broken_link_count(&self, caller: &Caller) -> Result<usize, ServiceError> {
        self.access().authorize(caller, Need::MONITOR)?;
        Ok(self.0.node.broken_links().len())
    }

    /// Returns the number of congested links that this node bypasses.
    pub fn bypassed_link_count(&self, caller: &Caller) -> Result<usize, ServiceError> {
        self.access().authorize(caller, Need::MONITOR)?;
        Ok(self.0.node.bypassed_links().len())
    }

    /// Returns the bytes that this node has sent to and received from nodes of other zones.
    pub fn cross_zone_bytes(&self, caller: &Caller) -> Result<(u64, u64), ServiceError> {
        self.access().authorize(caller, Need::MONITOR)?;
        Ok(self.0.node.cross_zone_bytes())
    }

    /// Returns the rules by which messages move to the object store, if the node has one.
    pub fn tiering_policy(&self, caller: &Caller) -> Result<Option<ArchiveOptions>, ServiceError> {
        self.access().authorize(caller, Need::MONITOR)?;
        Ok(self.0.node.archive().map(ArchiveClient::options))
    }

    /// Starts a disk compaction, and returns a request number with which the caller can poll for
    /// completion.
    pub fn compact_disk(&self, caller: &Caller) -> Result<u64, ServiceError> {
        self.access().authorize(caller, Need::ADMIN)?;
        Ok(self.0.node.compact())
    }
}
