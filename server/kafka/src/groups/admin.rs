//! `DescribeGroups`, `ListGroups` and `DeleteGroups`.

use std::collections::BTreeSet;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::delete_groups_response::DeletableGroupResult;
use kafka_protocol::messages::describe_groups_response::{DescribedGroup, DescribedGroupMember};
use kafka_protocol::messages::list_groups_response::ListedGroup;
use kafka_protocol::messages::{
    DeleteGroupsRequest, DeleteGroupsResponse, DescribeGroupsRequest, DescribeGroupsResponse,
    GroupId, ListGroupsRequest, ListGroupsResponse,
};
use kafka_protocol::protocol::StrBytes;
use sprawl_core::tasks::groups::{
    ClassicMember, ClassicState, MemberAssignment, encode_assignment, parse_subscription,
};

use super::consumers::consumer_state;
use super::error::group_error;
use crate::context::{RequestContext, text};
use crate::operations::authorized_on_group;
use crate::service::groups::{AnyGroup, CONSUMER_PROTOCOL};

/// The first version of DescribeGroups in which a missing group is an error.
const NOT_FOUND_VERSION: i16 = 6;

/// Describes classic groups, each once. Any other has the state `Dead`.
pub(crate) async fn describe_groups(
    ctx: &RequestContext<'_>,
    request: DescribeGroupsRequest,
) -> DescribeGroupsResponse {
    let mut groups = Vec::new();
    let mut seen = BTreeSet::new();
    for id in request.groups {
        if !seen.insert(id.clone()) {
            continue;
        }
        let found = ctx.kafka.describe_kafka_group(ctx.caller, id.as_str()).await;
        let operations = authorized_on_group(ctx, request.include_authorized_operations, &id);
        let group =
            DescribedGroup::default().with_group_id(id).with_authorized_operations(operations);
        groups.push(match found.map_err(|error| group_error(&error)) {
            Ok(AnyGroup::Classic(found)) => group
                .with_group_state(text(state_name(found.state)))
                .with_protocol_type(text(found.protocol_type))
                .with_protocol_data(text(found.protocol))
                .with_members(
                    found.members.into_iter().map(|one| described_member(ctx, one)).collect(),
                ),
            Ok(AnyGroup::Consumer(_) | AnyGroup::UnjoinedShare)
            | Err(ResponseError::GroupIdNotFound) => {
                let code = if ctx.version < NOT_FOUND_VERSION {
                    0
                } else {
                    ResponseError::GroupIdNotFound.code()
                };
                group.with_group_state(text("Dead")).with_error_code(code)
            }
            Err(error) => group.with_error_code(error.code()),
        });
    }
    DescribeGroupsResponse::default().with_groups(groups)
}

/// Lists the groups that this broker coordinates. Clients ask every broker.
pub(crate) async fn list_groups(
    ctx: &RequestContext<'_>,
    request: ListGroupsRequest,
) -> ListGroupsResponse {
    let response = ListGroupsResponse::default();
    let groups = match ctx.kafka.list_kafka_groups(ctx.caller).await {
        Ok(groups) => groups,
        Err(error) => return response.with_error_code(group_error(&error).code()),
    };
    let passes = |filter: &[StrBytes], own: &str| {
        filter.is_empty() || filter.iter().any(|one| one.trim().eq_ignore_ascii_case(own))
    };
    let groups = groups.into_iter().filter_map(|(id, group)| {
        let (kind, state, protocol_type) = match &group {
            AnyGroup::Classic(it) => ("classic", state_name(it.state), it.protocol_type.as_str()),
            AnyGroup::UnjoinedShare => ("share", "Empty", "share"),
            AnyGroup::Consumer(it) if it.is_shared => ("share", consumer_state(it), "share"),
            AnyGroup::Consumer(it) => ("consumer", consumer_state(it), CONSUMER_PROTOCOL),
        };
        let listed = ListedGroup::default()
            .with_group_id(GroupId(text(id)))
            .with_protocol_type(text(protocol_type))
            .with_group_state(text(state))
            .with_group_type(text(kind));
        (passes(&request.states_filter, state) && passes(&request.types_filter, kind))
            .then_some(listed)
    });
    response.with_groups(groups.collect())
}

/// Deletes groups that have no members.
pub(crate) async fn delete_groups(
    ctx: &RequestContext<'_>,
    request: DeleteGroupsRequest,
) -> DeleteGroupsResponse {
    let mut results = Vec::new();
    for id in request.groups_names {
        let result = ctx.kafka.delete_kafka_group(ctx.caller, id.as_str()).await;
        let code = result.err().map_or(0, |error| group_error(&error).code());
        results.push(DeletableGroupResult::default().with_group_id(id).with_error_code(code));
    }
    DeleteGroupsResponse::default().with_results(results)
}

/// Describes a member without the topics that the caller may not see.
fn described_member(ctx: &RequestContext<'_>, mut member: ClassicMember) -> DescribedGroupMember {
    let MemberAssignment { data, mut partitions } = member.assignment;
    let assigned = partitions.len();
    partitions.retain(|(topic, _)| ctx.may_see(topic.as_str()));
    let subscribed = parse_subscription(&member.metadata).unwrap_or_default();
    // The data of an assignor can repeat the names, so the client's encoding cannot be filtered.
    let has_hidden =
        partitions.len() < assigned || subscribed.iter().any(|topic| !ctx.may_see(topic.as_str()));
    if has_hidden {
        member.metadata.clear();
    }
    let is_encoded = !has_hidden && (!data.is_empty() || partitions.is_empty());
    DescribedGroupMember::default()
        .with_member_id(text(member.id))
        .with_group_instance_id(member.instance.map(text))
        .with_client_id(text(member.client_id))
        .with_client_host(text(member.client_host))
        .with_member_metadata(member.metadata)
        .with_member_assignment(if is_encoded { data } else { encode_assignment(&partitions) })
}

fn state_name(state: ClassicState) -> &'static str {
    match state {
        ClassicState::Empty => "Empty",
        ClassicState::PreparingRebalance => "PreparingRebalance",
        ClassicState::CompletingRebalance => "CompletingRebalance",
        ClassicState::Stable => "Stable",
    }
}
