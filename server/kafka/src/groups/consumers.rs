//! `ConsumerGroupHeartbeat` and `ConsumerGroupDescribe` (KIP-848).

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::ResponseError;
use kafka_protocol::messages::consumer_group_describe_response::{
    self as described, DescribedGroup, Member,
};
use kafka_protocol::messages::consumer_group_heartbeat_response::{Assignment, TopicPartitions};
use kafka_protocol::messages::{
    ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse, ConsumerGroupHeartbeatRequest,
    ConsumerGroupHeartbeatResponse,
};
use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::TopicName;
use sprawl_core::tasks::groups::{
    Assignor, ConsumerDescription, ConsumerHeartbeat, ConsumerMember, PartitionSet,
};
use uuid::Uuid;

use super::error::{group_error, member_error};
use crate::context::{RequestContext, duration, millis, text, topic_name};
use crate::operations::authorized_on_group;
use crate::service::groups::{AnyGroup, MembershipError};
use crate::topic_ids::{first_partition, id_of, name_of};

/// The type of a member that uses the classic protocol.
const CLASSIC_MEMBER: i8 = 0;
/// The type of a member that uses this protocol.
const CONSUMER_MEMBER: i8 = 1;

/// Joins a group, stays in it or leaves it, and returns the member's partitions.
pub(crate) async fn consumer_group_heartbeat(
    ctx: &RequestContext<'_>,
    request: ConsumerGroupHeartbeatRequest,
) -> ConsumerGroupHeartbeatResponse {
    let failed = |error: ResponseError, message: Option<String>| {
        let response = ConsumerGroupHeartbeatResponse::default().with_error_code(error.code());
        response.with_error_message(message.map(text))
    };
    let beat = match parse_heartbeat(ctx, &request) {
        Ok(beat) => beat,
        Err((error, message)) => return failed(error, Some(message.to_owned())),
    };
    let id = text(beat.member.as_str());
    let (member, interval) =
        match ctx.kafka.consumer_heartbeat(ctx.caller, &request.group_id, beat).await {
            Ok(outcome) => outcome,
            Err(error @ MembershipError::Consumer(reason)) => {
                return failed(member_error(&error), Some(reason.to_string()));
            }
            Err(error) => return failed(member_error(&error), None),
        };
    // Every response has the assignment, because the one that first had it may have been lost.
    let topics = by_topic(&ctx.service.view(), &member.assigned).into_iter();
    let topics =
        topics.map(|(id, all)| TopicPartitions::default().with_topic_id(id).with_partitions(all));
    let assignment = Assignment::default().with_topic_partitions(topics.collect());
    ConsumerGroupHeartbeatResponse::default()
        .with_member_id(Some(id))
        .with_member_epoch(member.epoch)
        .with_heartbeat_interval_ms(millis(interval))
        .with_assignment((member.epoch > 0).then_some(assignment))
}

/// Describes groups, each once. After `GROUP_ID_NOT_FOUND`, clients try `DescribeGroups`.
pub(crate) async fn consumer_group_describe(
    ctx: &RequestContext<'_>,
    request: ConsumerGroupDescribeRequest,
) -> ConsumerGroupDescribeResponse {
    let mut groups = Vec::new();
    for id in BTreeSet::from_iter(request.group_ids) {
        let found = describe_group(ctx, &id).await;
        let group =
            found.unwrap_or_else(|error| DescribedGroup::default().with_error_code(error.code()));
        let operations = authorized_on_group(ctx, request.include_authorized_operations, &id);
        groups.push(group.with_group_id(id).with_authorized_operations(operations));
    }
    ConsumerGroupDescribeResponse::default().with_groups(groups)
}

pub(crate) fn consumer_state(group: &ConsumerDescription) -> &'static str {
    match (group.is_empty, group.is_stable) {
        (true, _) => "Empty",
        (false, true) => "Stable",
        (false, false) => "Reconciling",
    }
}

fn parse_heartbeat(
    ctx: &RequestContext<'_>,
    request: &ConsumerGroupHeartbeatRequest,
) -> Result<ConsumerHeartbeat, (ResponseError, &'static str)> {
    let mut beat = ConsumerHeartbeat::default();
    beat.member = request.member_id.to_string();
    beat.epoch = request.member_epoch;
    // Later versions choose their own id.
    if ctx.version == 0 && beat.member.is_empty() {
        beat.member =
            format!("{:016x}{:016x}", ctx.service.random_number(), ctx.service.random_number());
    }
    beat.instance = request.instance_id.as_deref().filter(|it| !it.is_empty()).map(str::to_owned);
    beat.rack = request.rack_id.as_deref().map(str::to_owned);
    beat.client = ctx.client();
    beat.rebalance_timeout = Some(request.rebalance_timeout_ms).filter(|it| *it >= 0).map(duration);
    let names = request.subscribed_topic_names.as_ref();
    beat.topics =
        names.map(|all| all.iter().filter_map(|name| TopicName::parse_any(name).ok()).collect());
    beat.regex =
        request.subscribed_topic_regex.as_ref().map(|it| (it.to_string(), BTreeSet::new()));
    beat.owned = request.topic_partitions.as_ref().map(|topics| {
        let all = topics.iter().flat_map(|topic| {
            topic
                .partitions
                .iter()
                .map(|index| (first_partition(topic.topic_id), index.cast_unsigned()))
        });
        all.collect()
    });
    beat.assignor = match request.server_assignor.as_deref() {
        None => None,
        Some("uniform") => Some(Assignor::Uniform),
        Some("range") => Some(Assignor::Range),
        Some(_) => {
            return Err((
                ResponseError::UnsupportedAssignor,
                "the assignors are uniform and range",
            ));
        }
    };
    let is_complete =
        beat.rebalance_timeout.is_some() && (beat.topics.is_some() || beat.regex.is_some());
    let reason = match beat.epoch {
        _ if beat.member.is_empty() => "the member id is empty",
        ..ConsumerHeartbeat::AWAY => "the member epoch is invalid",
        ConsumerHeartbeat::JOIN if !is_complete => {
            "a join needs a rebalance timeout and a subscription"
        }
        _ => return Ok(beat),
    };
    Err((ResponseError::InvalidRequest, reason))
}

/// Describes a group if it is of the wanted kind, and the caller may see all of its topics.
pub(crate) fn describe_if(
    ctx: &RequestContext<'_>,
    found: Result<AnyGroup, MembershipError>,
    is_shared: bool,
) -> Result<ConsumerDescription, ResponseError> {
    let group = match found {
        Ok(AnyGroup::Consumer(found)) if found.is_shared == is_shared => found,
        Ok(_) => return Err(ResponseError::GroupIdNotFound),
        Err(error) => return Err(group_error(&error)),
    };
    let view = ctx.service.view();
    let mut topics = BTreeSet::new();
    for (_, member, target) in &group.members {
        topics.extend(member.subscription());
        // A member keeps the partitions of a topic that it has left until it has revoked them.
        let assigned = member.assigned.union(target);
        let partitions = assigned.filter_map(|(first, _)| view.partitions.get(first));
        topics.extend(partitions.map(|partition| &partition.topic));
    }
    let is_visible = topics.into_iter().all(|topic| ctx.may_see(topic.as_str()));
    if is_visible { Ok(group) } else { Err(ResponseError::TopicAuthorizationFailed) }
}

async fn describe_group(
    ctx: &RequestContext<'_>,
    id: &str,
) -> Result<DescribedGroup, ResponseError> {
    let group = describe_if(ctx, ctx.kafka.describe_kafka_group(ctx.caller, id).await, false)?;
    let classic = match ctx.kafka.classic_members(ctx.caller, id).await {
        Ok(ids) => ids,
        // The group has just become a classic one.
        Err(MembershipError::Consumer(_)) => return Err(ResponseError::GroupIdNotFound),
        Err(error) => return Err(group_error(&error)),
    };
    let view = ctx.service.view();
    let state = consumer_state(&group);
    let members = group.members.into_iter().map(|(id, member, target)| {
        let kind = if classic.contains(&id) { CLASSIC_MEMBER } else { CONSUMER_MEMBER };
        describe_member(&view, id, member, target).with_member_type(kind)
    });
    Ok(DescribedGroup::default()
        .with_group_state(text(state))
        .with_group_epoch(group.epoch)
        .with_assignment_epoch(group.epoch)
        .with_assignor_name(text(if group.assignor == Assignor::Range {
            "range"
        } else {
            "uniform"
        }))
        .with_members(members.collect()))
}

fn describe_member(
    view: &View,
    id: String,
    member: ConsumerMember,
    target: PartitionSet,
) -> Member {
    let assignment = |partitions| {
        let topics = by_topic(view, partitions).into_iter().filter_map(|(id, all)| {
            let topic = described::TopicPartitions::default().with_topic_id(id);
            Some(topic.with_topic_name(topic_name(name_of(view, id).ok()?)).with_partitions(all))
        });
        described::Assignment::default().with_topic_partitions(topics.collect())
    };
    Member::default()
        .with_member_id(text(id))
        .with_member_epoch(member.epoch)
        .with_instance_id(member.instance.map(text))
        .with_rack_id(member.rack.map(text))
        .with_client_id(text(member.client.0))
        .with_client_host(text(member.client.1))
        .with_subscribed_topic_names(member.topics.iter().map(topic_name).collect())
        .with_subscribed_topic_regex(Some(text(member.regex.0)))
        .with_assignment(assignment(&member.assigned))
        .with_target_assignment(assignment(&target))
}

fn by_topic(view: &View, partitions: &PartitionSet) -> BTreeMap<Uuid, Vec<i32>> {
    let mut topics: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (first, number) in partitions {
        topics.entry(id_of(view, *first)).or_default().push(number.cast_signed());
    }
    topics
}
