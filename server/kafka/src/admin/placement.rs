//! The ElectLeaders, AlterPartitionReassignments and ListPartitionReassignments APIs.
//!
//! The controller places replicas and leaders itself, so these requests can change only the
//! replication factor of a topic.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::alter_partition_reassignments_request::{
    ReassignablePartition, ReassignableTopic,
};
use kafka_protocol::messages::alter_partition_reassignments_response::{
    ReassignablePartitionResponse, ReassignableTopicResponse,
};
use kafka_protocol::messages::elect_leaders_response::{PartitionResult, ReplicaElectionResult};
use kafka_protocol::messages::list_partition_reassignments_response::{
    OngoingPartitionReassignment, OngoingTopicReassignment,
};
use kafka_protocol::messages::{
    self, AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse, BrokerId,
    ElectLeadersRequest, ElectLeadersResponse, ListPartitionReassignmentsRequest,
    ListPartitionReassignmentsResponse,
};
use sprawl_core::cluster::metadata::{IsrMember, Partition, View};

use super::failure::{Failure, existing_topic, status};
use crate::context::{RequestContext, parse_partition, topic_name};
use crate::error::Scope;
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
        None => view.as_deref().map(|view| leaderless_partitions(ctx, view)).unwrap_or_default(),
    };
    let results = topics.into_iter().map(|(name, indexes)| {
        let partitions = indexes.into_iter().map(|index| {
            let found = find_partition(&view, name.0.as_str(), index);
            let result: Result<(), Failure> = found.and_then(|found| {
                let has_leader = view.as_deref().is_ok_and(|view| !view.is_leaderless(found));
                Err(election_outcome(has_leader, request.election_type))
            });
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

/// Changes the replication factor of each topic whose partitions all get the same new number of
/// replicas. Otherwise succeeds only for a partition that already has the requested replicas.
pub(crate) async fn alter_partition_reassignments(
    ctx: &RequestContext<'_>,
    request: AlterPartitionReassignmentsRequest,
) -> AlterPartitionReassignmentsResponse {
    let view = ctx.kafka.placement_view(ctx.caller).await.map_err(Failure::of_cluster);
    let mut responses = Vec::new();
    for topic in &request.topics {
        let changed = match new_factor(&view, topic) {
            Some(factor) if request.allow_replication_factor_change => {
                Some(change_factor(ctx, topic.name.0.as_str(), factor).await)
            }
            Some(_) => {
                let reason = "the request does not allow a change of the replication factor";
                Some(Err(Failure::new(ResponseError::InvalidReplicationFactor, reason)))
            }
            None => None,
        };
        let partitions = topic.partitions.iter().map(|partition| {
            let unchanged = || check_unchanged(&view, topic.name.0.as_str(), partition);
            let (code, message) = status(&changed.clone().unwrap_or_else(unchanged));
            ReassignablePartitionResponse::default()
                .with_partition_index(partition.partition_index)
                .with_error_code(code)
                .with_error_message(message)
        });
        let response = ReassignableTopicResponse::default().with_name(topic.name.clone());
        responses.push(response.with_partitions(partitions.collect()));
    }
    let (code, message) = status(&view);
    AlterPartitionReassignmentsResponse::default()
        .with_error_code(code)
        .with_error_message(message)
        .with_allow_replication_factor_change(request.allow_replication_factor_change)
        .with_responses(responses)
}

/// Lists the partitions that are gaining or losing replicas, whatever the cause.
pub(crate) async fn list_partition_reassignments(
    ctx: &RequestContext<'_>,
    request: ListPartitionReassignmentsRequest,
) -> ListPartitionReassignmentsResponse {
    let allowed = ctx.kafka.authorize_placement_read(ctx.caller);
    let (code, message) = status(&allowed.map_err(Failure::of_cluster));
    let response = ListPartitionReassignmentsResponse::default()
        .with_error_code(code)
        .with_error_message(message);
    if code != 0 {
        return response;
    }
    ctx.kafka.refresh_view(Vec::new()).await;
    let view = ctx.service.view();
    let mut wanted = BTreeSet::new();
    for topic in request.topics.iter().flatten() {
        wanted.extend(topic.partition_indexes.iter().map(|index| (topic.name.0.as_str(), *index)));
    }
    let mut topics = BTreeMap::<_, Vec<OngoingPartitionReassignment>>::new();
    for partition in view.partitions.values().filter(|it| !it.topic.is_internal()) {
        let index = partition.number as i32;
        let name = partition.topic.as_str();
        let is_wanted = request.topics.is_none() || wanted.contains(&(name, index));
        if is_wanted && is_moving(&view, partition) && ctx.may_see(name) {
            let replicas = replica_ids(&view, partition).into_iter().map(BrokerId).collect();
            let ongoing = OngoingPartitionReassignment::default()
                .with_partition_index(index)
                .with_replicas(replicas);
            topics.entry(topic_name(&partition.topic)).or_default().push(ongoing);
        }
    }
    let topics = topics.into_iter().map(|(name, partitions)| {
        OngoingTopicReassignment::default().with_name(name).with_partitions(partitions)
    });
    response.with_topics(topics.collect())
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

fn leaderless_partitions(
    ctx: &RequestContext<'_>,
    view: &View,
) -> Vec<(messages::TopicName, Vec<i32>)> {
    let mut topics = BTreeMap::<_, Vec<i32>>::new();
    for partition in view.partitions.values() {
        if view.is_leaderless(partition)
            && !partition.topic.is_internal()
            && ctx.may_see(partition.topic.as_str())
        {
            topics.entry(topic_name(&partition.topic)).or_default().push(partition.number as i32);
        }
    }
    topics.into_iter().collect()
}

fn election_outcome(has_leader: bool, election_type: i8) -> Failure {
    if has_leader {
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

/// Returns whether a partition has another number of replicas than its topic asks for, or a running
/// replica that is still copying.
fn is_moving(view: &View, partition: &Partition) -> bool {
    let mut running = partition.replicas.iter().filter(|disk| view.nodes.is_up(**disk));
    partition.replicas.len() != view.replicas_wanted(&partition.config)
        || running.any(|disk| !partition.in_sync.contains(&IsrMember::whole(*disk)))
}

fn replica_ids(view: &View, partition: &Partition) -> Vec<i32> {
    partition.replicas.iter().filter_map(|disk| broker_id_of(view, *disk)).collect()
}

/// Returns the number of distinct, known brokers that a request gives to every partition of a
/// topic, if that is not the topic's replication factor in effect.
fn new_factor(placement: &Placement, request: &ReassignableTopic) -> Option<usize> {
    let view = placement.as_ref().ok()?;
    let name = request.name.0.as_str();
    let first = find_partition(placement, name, 0).ok()?;
    let brokers: BTreeSet<i32> =
        view.nodes.keys().filter_map(|disk| broker_id_of(view, *disk)).collect();
    let factor = request.partitions.first()?.replicas.as_ref()?.len();
    let mut numbers = BTreeSet::new();
    for target in &request.partitions {
        numbers.insert(find_partition(placement, name, target.partition_index).ok()?.number);
        let replicas = target.replicas.as_ref()?;
        let distinct: BTreeSet<i32> = replicas.iter().map(|broker| broker.0).collect();
        if replicas.len() != factor || distinct.len() != factor || !distinct.is_subset(&brokers) {
            return None;
        }
    }
    let is_whole = numbers.len() == view.topics.get(&first.topic)?.partitions.len();
    (is_whole && factor != view.replicas_wanted(&first.config)).then_some(factor)
}

async fn change_factor(ctx: &RequestContext<'_>, name: &str, factor: usize) -> Result<(), Failure> {
    let topic = existing_topic(name)?;
    let changed = ctx.kafka.change_replication(ctx.caller, &topic, factor).await;
    changed.map_err(|error| Failure::of(error, Scope::Cluster))
}

fn check_unchanged(
    view: &Placement,
    topic: &str,
    target: &ReassignablePartition,
) -> Result<(), Failure> {
    let partition = find_partition(view, topic, target.partition_index)?;
    let view = view.as_ref().map_err(Failure::clone)?;
    let Some(wanted) = &target.replicas else {
        let reason = "the partition has no reassignment to cancel";
        return Err(Failure::new(ResponseError::NoReassignmentInProgress, reason));
    };
    let mut current = replica_ids(view, partition);
    let mut wanted: Vec<i32> = wanted.iter().map(|broker| broker.0).collect();
    current.sort_unstable();
    wanted.sort_unstable();
    // A client repeats a change of the factor if it has lost the response.
    let is_repeat =
        wanted.len() != current.len() && wanted.len() == view.replicas_wanted(&partition.config);
    if wanted != current && !is_repeat {
        let reason = "replicas are placed automatically; a reassignment can only give all \
                      partitions of a topic the same new number of distinct, known brokers";
        return Err(Failure::new(ResponseError::InvalidReplicaAssignment, reason));
    }
    Ok(())
}
