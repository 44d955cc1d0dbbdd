//! The placement and sizes of replicas, for the tools that manage them in Kafka.

use std::collections::BTreeMap;
use std::sync::Arc;

use sprawl_core::cluster::access::Operation;
use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::TopicName;
use sprawl_server_service::authorization::Need;
use sprawl_server_service::{Caller, ServiceError};

use crate::Kafka;

/// The bytes that replicas occupy on a node's disk, by topic and partition number.
type ReplicaSizes = BTreeMap<TopicName, BTreeMap<u32, u64>>;

impl Kafka {
    /// Returns the sizes of this node's replicas, without those of internal topics.
    pub(crate) async fn replica_sizes(
        &self,
        caller: &Caller,
    ) -> Result<ReplicaSizes, ServiceError> {
        self.service.access().authorize(caller, Need::on_cluster(Operation::Describe))?;
        let shards = self.service.shard_statuses().await?;
        let mut sizes = ReplicaSizes::new();
        for replica in shards.iter().flat_map(|shard| &shard.partitions) {
            if !replica.topic.is_internal() {
                let partitions = sizes.entry(replica.topic.clone()).or_default();
                partitions.insert(replica.number, replica.disk.bytes);
            }
        }
        Ok(sizes)
    }

    /// Checks that the caller may see the placement of replicas.
    pub(crate) fn authorize_placement_read(&self, caller: &Caller) -> Result<(), ServiceError> {
        self.service.access().authorize(caller, Need::on_cluster(Operation::Describe))
    }

    /// Returns the metadata against which to answer a request to move replicas or leaders. Only
    /// the controller moves them.
    pub(crate) async fn placement_view(&self, caller: &Caller) -> Result<Arc<View>, ServiceError> {
        self.service.access().authorize(caller, Need::on_cluster(Operation::Alter))?;
        self.service.catch_up_view().await;
        Ok(self.service.view())
    }
}
