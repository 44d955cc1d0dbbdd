//! The DescribeLogDirs and AlterReplicaLogDirs APIs. Each node has one logical directory.

use std::collections::BTreeSet;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::alter_replica_log_dirs_response::{
    AlterReplicaLogDirPartitionResult, AlterReplicaLogDirTopicResult,
};
use kafka_protocol::messages::describe_log_dirs_response::{
    DescribeLogDirsPartition, DescribeLogDirsResult, DescribeLogDirsTopic,
};
use kafka_protocol::messages::{
    AlterReplicaLogDirsRequest, AlterReplicaLogDirsResponse, DescribeLogDirsRequest,
    DescribeLogDirsResponse,
};

use super::failure::{Failure, status};
use super::placement::find_partition;
use crate::context::{RequestContext, signed, text, topic_name};

/// The name of the directory. It does not reveal the path of the data directory.
const LOG_DIR: &str = "/sprawl";

pub(crate) async fn describe_log_dirs(
    ctx: &RequestContext<'_>,
    request: DescribeLogDirsRequest,
) -> DescribeLogDirsResponse {
    let response = DescribeLogDirsResponse::default();
    let mut directory = DescribeLogDirsResult::default().with_log_dir(text(LOG_DIR));
    let sizes = match ctx.kafka.replica_sizes(ctx.caller).await {
        Ok(sizes) => sizes,
        // Older clients take a response without directories as a denial.
        Err(error) if error.is_access_error() => {
            return response.with_error_code(ResponseError::ClusterAuthorizationFailed.code());
        }
        Err(_) => {
            let code = ResponseError::KafkaStorageError.code();
            return response.with_results(vec![directory.with_error_code(code)]);
        }
    };
    if let Some((total, free)) = ctx.service.disk_capacity() {
        directory = directory.with_total_bytes(signed(total)).with_usable_bytes(signed(free));
    }
    let mut named = BTreeSet::new();
    for topic in request.topics.iter().flatten() {
        named.extend(topic.partitions.iter().map(|index| (topic.topic.0.as_str(), *index)));
    }
    let mut topics = Vec::new();
    for (name, sizes) in &sizes {
        let mut partitions = Vec::new();
        for (number, bytes) in sizes {
            let index = *number as i32;
            if request.topics.is_none() || named.contains(&(name.as_str(), index)) {
                let partition = DescribeLogDirsPartition::default().with_partition_index(index);
                partitions.push(partition.with_partition_size(signed(*bytes)));
            }
        }
        if !partitions.is_empty() && ctx.may_see(name.as_str()) {
            let topic = DescribeLogDirsTopic::default().with_name(topic_name(name));
            topics.push(topic.with_partitions(partitions));
        }
    }
    response.with_results(vec![directory.with_topics(topics)])
}

/// Succeeds for a replica that is already in the named directory.
pub(crate) async fn alter_replica_log_dirs(
    ctx: &RequestContext<'_>,
    request: AlterReplicaLogDirsRequest,
) -> AlterReplicaLogDirsResponse {
    let view = ctx.kafka.placement_view(ctx.caller).await.map_err(Failure::of_cluster);
    let check = |path: &str, topic: &str, index: i32| -> Result<(), Failure> {
        let partition = find_partition(&view, topic, index)?;
        if path != LOG_DIR {
            return Err(Failure::new(ResponseError::LogDirNotFound, "no such directory"));
        }
        if !partition.replicas.contains(&ctx.service.identity().disk) {
            return Err(Failure::new(
                ResponseError::ReplicaNotAvailable,
                "no replica on this node",
            ));
        }
        Ok(())
    };
    let mut results = Vec::new();
    for directory in &request.dirs {
        for topic in &directory.topics {
            let partitions = topic.partitions.iter().map(|index| {
                let result = check(directory.path.as_str(), topic.name.0.as_str(), *index);
                AlterReplicaLogDirPartitionResult::default()
                    .with_partition_index(*index)
                    .with_error_code(status(&result).0)
            });
            let result = AlterReplicaLogDirTopicResult::default();
            let result = result.with_topic_name(topic.name.clone());
            results.push(result.with_partitions(partitions.collect()));
        }
    }
    AlterReplicaLogDirsResponse::default().with_results(results)
}
