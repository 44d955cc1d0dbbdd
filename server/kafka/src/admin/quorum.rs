//! The DescribeQuorum API, which describes the Raft group of the metadata.

use kafka_protocol::ResponseError;
use kafka_protocol::messages::describe_quorum_response::{PartitionData, ReplicaState, TopicData};
use kafka_protocol::messages::{
    BrokerId, DescribeQuorumRequest, DescribeQuorumResponse, TopicName,
};
use sprawl_server_service::ServiceError;

use crate::cluster::NO_BROKER;
use crate::context::{RequestContext, signed, text};
use crate::error::{Scope, code};
use crate::service::brokers::broker_id;

/// Kafka's name for the metadata log.
const METADATA_TOPIC: &str = "__cluster_metadata";

pub(crate) async fn describe_quorum(
    ctx: &RequestContext<'_>,
    request: DescribeQuorumRequest,
) -> DescribeQuorumResponse {
    let response = DescribeQuorumResponse::default().with_error_message(None);
    if request.topics.iter().any(|topic| topic.topic_name.as_str() != METADATA_TOPIC) {
        return response.with_error_code(ResponseError::UnknownTopicOrPartition.code());
    }
    let topic = TopicData::default().with_topic_name(TopicName(text(METADATA_TOPIC)));
    match describe(ctx).await {
        Ok(quorum) => response.with_topics(vec![topic.with_partitions(vec![quorum])]),
        Err(error) => response.with_error_code(code(&error, Scope::Cluster)),
    }
}

/// A node's offset is the last change that it has applied.
async fn describe(ctx: &RequestContext<'_>) -> Result<PartitionData, ServiceError> {
    ctx.kafka.authorize_placement_read(ctx.caller)?;
    let raft = ctx.service.control_status().await?.raft;
    let versions = ctx.service.monitoring().view_versions().await;
    let mut quorum = PartitionData::default()
        .with_error_message(None)
        .with_leader_id(NO_BROKER)
        .with_leader_epoch(raft.term.try_into().unwrap_or(i32::MAX))
        .with_high_watermark(signed(versions.values().max().unwrap_or(&raft.applied).0));
    for (disk, node) in ctx.service.view().nodes.iter() {
        let id = BrokerId(broker_id(node));
        if raft.leader == Some(node.id) {
            quorum.leader_id = id;
        }
        let offset = versions.get(disk).map_or(-1, |version| signed(version.0));
        let list = if raft.voters.contains(&node.id) {
            &mut quorum.current_voters
        } else {
            &mut quorum.observers
        };
        list.push(ReplicaState::default().with_replica_id(id).with_log_end_offset(offset));
    }
    Ok(quorum)
}
