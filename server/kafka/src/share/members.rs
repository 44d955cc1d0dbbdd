//! `ShareGroupHeartbeat` and `ShareGroupDescribe`. Each member gets every partition of its topics.

use std::collections::BTreeSet;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::share_group_describe_response::{
    self as described, DescribedGroup, Member,
};
use kafka_protocol::messages::share_group_heartbeat_response::{Assignment, TopicPartitions};
use kafka_protocol::messages::{
    ShareGroupDescribeRequest, ShareGroupDescribeResponse, ShareGroupHeartbeatRequest,
    ShareGroupHeartbeatResponse,
};
use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::TopicName;
use sprawl_core::tasks::groups::{ConsumerHeartbeat, ConsumerMember, PartitionSet};

use crate::context::{RequestContext, millis, text, topic_name};
use crate::groups::{consumer_state, describe_if, member_error};
use crate::operations::authorized_on_group;
use crate::service::groups::AnyGroup;
use crate::topic_ids::topic_id;

pub(crate) async fn share_group_heartbeat(
    ctx: &RequestContext<'_>,
    request: ShareGroupHeartbeatRequest,
) -> ShareGroupHeartbeatResponse {
    let response = ShareGroupHeartbeatResponse::default();
    let mut beat = ConsumerHeartbeat::default();
    beat.member = request.member_id.to_string();
    beat.epoch = request.member_epoch;
    beat.is_shared = true;
    beat.owned = Some(PartitionSet::new());
    beat.client = ctx.client();
    beat.rack = request.rack_id.as_deref().map(str::to_owned);
    beat.topics = request
        .subscribed_topic_names
        .map(|all| all.iter().filter_map(|it| TopicName::parse_any(it).ok()).collect());
    if beat.member.is_empty() || beat.epoch < ConsumerHeartbeat::LEAVE {
        return response.with_error_code(ResponseError::InvalidRequest.code());
    }
    let (member, interval) =
        match ctx.kafka.consumer_heartbeat(ctx.caller, &request.group_id, beat).await {
            Ok(outcome) => outcome,
            Err(error) => return response.with_error_code(member_error(&error).code()),
        };
    let topics = assignment(&ctx.service.view(), &member).into_iter();
    let topics = topics.map(|it| {
        TopicPartitions::default().with_topic_id(it.topic_id).with_partitions(it.partitions)
    });
    response
        .with_member_id(Some(request.member_id))
        .with_member_epoch(member.epoch)
        .with_heartbeat_interval_ms(millis(interval))
        .with_assignment(
            (member.epoch > 0)
                .then(|| Assignment::default().with_topic_partitions(topics.collect())),
        )
}

pub(crate) async fn share_group_describe(
    ctx: &RequestContext<'_>,
    request: ShareGroupDescribeRequest,
) -> ShareGroupDescribeResponse {
    let mut groups = Vec::new();
    for id in BTreeSet::from_iter(request.group_ids) {
        let found = ctx.kafka.describe_kafka_group(ctx.caller, &id).await;
        let view = ctx.service.view();
        let operations = authorized_on_group(ctx, request.include_authorized_operations, &id);
        let group =
            DescribedGroup::default().with_group_id(id).with_authorized_operations(operations);
        if matches!(found, Ok(AnyGroup::UnjoinedShare)) {
            groups.push(group.with_group_state(text("Empty")).with_assignor_name(text("simple")));
            continue;
        }
        groups.push(match describe_if(ctx, found, true) {
            Ok(found) => group
                .with_group_state(text(consumer_state(&found)))
                .with_group_epoch(found.epoch)
                .with_assignment_epoch(found.epoch)
                .with_assignor_name(text("simple"))
                .with_members(
                    found
                        .members
                        .into_iter()
                        .map(|(id, one, _)| describe_member(&view, id, one))
                        .collect(),
                ),
            Err(error) => group.with_error_code(error.code()),
        });
    }
    ShareGroupDescribeResponse::default().with_groups(groups)
}

fn describe_member(view: &View, id: String, member: ConsumerMember) -> Member {
    Member::default()
        .with_member_id(text(id))
        .with_member_epoch(member.epoch)
        .with_assignment(
            described::Assignment::default().with_topic_partitions(assignment(view, &member)),
        )
        .with_subscribed_topic_names(member.topics.iter().map(topic_name).collect())
        .with_rack_id(member.rack.map(text))
        .with_client_id(text(member.client.0))
        .with_client_host(text(member.client.1))
}

fn assignment(view: &View, member: &ConsumerMember) -> Vec<described::TopicPartitions> {
    let topics = member
        .topics
        .iter()
        .filter(|name| !name.is_internal())
        .filter_map(|name| view.topics.get(name));
    let topics = topics.map(|topic| {
        described::TopicPartitions::default()
            .with_topic_id(topic_id(view, &topic.name))
            .with_topic_name(topic_name(&topic.name))
            .with_partitions((0..topic.partitions.len() as i32).collect())
    });
    topics.collect()
}
