//! The ElectLeaders, AlterPartitionReassignments and ListPartitionReassignments APIs.
//!
//! The controller places replicas and leaders itself, so these requests change nothing.

use std::collections::BTreeMap;
use std::sync::Arc;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::alter_partition_reassignments_request::ReassignablePartition;
use kafka_protocol::messages::alter_partition_reassignments_response::{
    ReassignablePartitionResponse, ReassignableTopicResponse,
};
use kafka_protocol::messages::elect_leaders_response::{PartitionResult, ReplicaElectionResult};
use kafka_protocol::messages::{
    self, AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse,
    ElectLeadersRequest, ElectLeadersResponse, ListPartitionReassignmentsRequest,
    ListPartitionReassignmentsResponse,
};
use sprawl_core::cluster::metadata::{Partition, View};

use super::failure::{Failure, status};
use crate::context::{RequestContext, parse_partition, topic_name};
use crate::service::brokers::broker_id_of;

/// The type of an election of the preferred leader.
const PREFERRED: i8 = 0;

/// The metadata, or the reason why the caller may not use it.
type Placement = Result<Arc<View>, Failure>;

pub(crate) async fn elect_leaders(
    ctx: &RequestContext<'_>,
    request: ElectLeadersRequest,
) -> ElectLeadersResponse {
    let view = ctx.kafka.placement_view(ctx.caller).await.map_err(Failure::of_cluster);
    let topics: Vec<(messages::TopicName, Vec<i32>)> = match request.topic_partitions {
        Some(topics) => topics.into_iter().map(|one| (one.topic, one.partitions)).collect(),
        None => view.as_deref().map(leaderless_partitions).unwrap_or_default(),
    };
    let results = topics.into_iter().map(|(name, indexes)| {
        let partitions = indexes.into_iter().map(|index| {
            let found = find_partition(&view, name.0.as_str(), index);
            let result: Result<(), Failure> =
                found.and_then(|found| Err(election_outcome(found, request.election_type)));
            let (code, message) = status(&result);
            let result = PartitionResult::default().with_partition_id(index);
            result.with_error_code(code).with_error_message(message)
        });
        let partitions = partitions.collect();
        ReplicaElectionResult::default().with_topic(name).with_partition_result(partitions)
    });
    let code = if ctx.version > 0 { status(&view).0 } else { 0 };
    ElectLeadersResponse::default()
        .with_error_code(code)
        .with_replica_election_results(results.collect())
}

/// Succeeds for a partition that already has the requested replicas.
pub(crate) async fn alter_partition_reassignments(
    ctx: &RequestContext<'_>,
    request: AlterPartitionReassignmentsRequest,
) -> AlterPartitionReassignmentsResponse {
    let view = ctx.kafka.placement_view(ctx.caller).await.map_err(Failure::of_cluster);
    let responses = request.topics.iter().map(|topic| {
        let partitions = topic.partitions.iter().map(|partition| {
            let (code, message) = status(&reassign(&view, topic.name.0.as_str(), partition));
            ReassignablePartitionResponse::default()
                .with_partition_index(partition.partition_index)
                .with_error_code(code)
                .with_error_message(message)
        });
        let response = ReassignableTopicResponse::default().with_name(topic.name.clone());
        response.with_partitions(partitions.collect())
    });
    let (code, message) = status(&view);
    AlterPartitionReassignmentsResponse::default()
        .with_error_code(code)
        .with_error_message(message)
        .with_responses(responses.collect())
}

/// Lists no reassignments, because clients cannot start any.
pub(crate) async fn list_partition_reassignments(
    ctx: &RequestContext<'_>,
    _request: ListPartitionReassignmentsRequest,
) -> ListPartitionReassignmentsResponse {
    let allowed = ctx.kafka.authorize_placement_read(ctx.caller);
    let (code, message) = status(&allowed.map_err(Failure::of_cluster));
    ListPartitionReassignmentsResponse::default().with_error_code(code).with_error_message(message)
}

/// Finds a partition of a topic that is not internal.
pub(super) fn find_partition<'a>(
    view: &'a Placement,
    topic: &str,
    index: i32,
) -> Result<&'a Partition, Failure> {
    let view = view.as_ref().map_err(Failure::clone)?;
    let parsed = parse_partition(topic, index).ok().filter(|(topic, _)| !topic.is_internal());
    match parsed.and_then(|(topic, number)| view.partition_number(&topic, number)) {
        Some(partition) => Ok(&**partition),
        None => Err(Failure::new(ResponseError::UnknownTopicOrPartition, "no such partition")),
    }
}

fn leaderless_partitions(view: &View) -> Vec<(messages::TopicName, Vec<i32>)> {
    let mut topics = BTreeMap::<_, Vec<i32>>::new();
    for partition in view.partitions.values() {
        if partition.led_by().is_none() && !partition.topic.is_internal() {
            topics.entry(topic_name(&partition.topic)).or_default().push(partition.number as i32);
        }
    }
    topics.into_iter().collect()
}

fn election_outcome(partition: &Partition, election_type: i8) -> Failure {
    if partition.led_by().is_some() {
        return Failure::new(
            ResponseError::ElectionNotNeeded,
            "leaders are balanced automatically",
        );
    }
    let error = match election_type {
        PREFERRED => ResponseError::PreferredLeaderNotAvailable,
        _ => ResponseError::EligibleLeadersNotAvailable,
    };
    Failure::new(error, "a leader is elected automatically once a replica is eligible")
}

fn reassign(view: &Placement, topic: &str, target: &ReassignablePartition) -> Result<(), Failure> {
    let partition = find_partition(view, topic, target.partition_index)?;
    let view = view.as_ref().map_err(Failure::clone)?;
    let Some(wanted) = &target.replicas else {
        let reason = "the partition has no reassignment to cancel";
        return Err(Failure::new(ResponseError::NoReassignmentInProgress, reason));
    };
    let current = partition.replicas.iter().filter_map(|disk| broker_id_of(view, *disk));
    let mut current: Vec<i32> = current.collect();
    let mut wanted: Vec<i32> = wanted.iter().map(|broker| broker.0).collect();
    current.sort_unstable();
    wanted.sort_unstable();
    if wanted != current {
        let reason = "replicas are placed automatically, and cannot be reassigned";
        return Err(Failure::new(ResponseError::InvalidReplicaAssignment, reason));
    }
    Ok(())
}
