//! `JoinGroup`, `SyncGroup`, `Heartbeat` and `LeaveGroup`.

use kafka_protocol::ResponseError;
use kafka_protocol::messages::join_group_response::JoinGroupResponseMember;
use kafka_protocol::messages::leave_group_response::MemberResponse;
use kafka_protocol::messages::{
    HeartbeatRequest, HeartbeatResponse, JoinGroupRequest, JoinGroupResponse, LeaveGroupRequest,
    LeaveGroupResponse, SyncGroupRequest, SyncGroupResponse,
};
use kafka_protocol::protocol::StrBytes;
use sprawl_core::tasks::groups::{
    ClassicError, ClassicJoin, Committer, JoinKind, MemberAssignment, MemberProfile,
    parse_assignment, parse_subscription,
};

use super::error::{classic_error, member_error};
use crate::context::{RequestContext, duration, text};
use crate::service::groups::{CONSUMER_PROTOCOL, MembershipError};

/// The first version of `JoinGroup` in which a new member asks for its id before it joins.
const MEMBER_ID_REQUIRED_VERSION: i16 = 4;
/// The first version of `LeaveGroup` that has a list of members.
const LEAVE_BATCH_VERSION: i16 = 3;

/// Joins a group, and waits for its next generation.
pub(crate) async fn join_group(
    ctx: &RequestContext<'_>,
    request: JoinGroupRequest,
) -> JoinGroupResponse {
    let profile = profile_of(ctx, &request);
    let (member, kind) = if !request.member_id.is_empty() {
        (request.member_id.as_str().to_owned(), JoinKind::Known)
    } else if ctx.version >= MEMBER_ID_REQUIRED_VERSION && profile.instance.is_none() {
        (ctx.kafka.new_kafka_member_id(&profile), JoinKind::Reserve)
    } else {
        (ctx.kafka.new_kafka_member_id(&profile), JoinKind::New)
    };
    let response = JoinGroupResponse::default().with_member_id(text(member.as_str()));
    let join = ClassicJoin { member, kind, profile };
    let joined = ctx.kafka.join_kafka_group(ctx.caller, request.group_id.as_str(), join).await;
    let joined = match joined {
        Ok(joined) => joined,
        Err(MembershipError::Rejected(ClassicError::MemberIdRequired)) => {
            return response.with_error_code(ResponseError::MemberIdRequired.code());
        }
        Err(error) => {
            let code = member_error(&error).code();
            return response.with_member_id(request.member_id).with_error_code(code);
        }
    };
    let members = joined.members.into_iter().map(|(id, instance, metadata)| {
        JoinGroupResponseMember::default()
            .with_member_id(text(id))
            .with_group_instance_id(instance.map(text))
            .with_metadata(metadata)
    });
    response
        .with_generation_id(joined.generation)
        .with_protocol_type(Some(request.protocol_type))
        .with_protocol_name(Some(text(joined.protocol)))
        .with_leader(text(joined.leader))
        .with_members(members.collect())
}

/// Takes the leader's assignments, and returns the member's own.
pub(crate) async fn sync_group(
    ctx: &RequestContext<'_>,
    request: SyncGroupRequest,
) -> SyncGroupResponse {
    let (member, instance) = identity(&request.member_id, request.group_instance_id.as_ref());
    let from = Committer { generation: request.generation_id, member, instance };
    let mut assignments = Vec::new();
    for one in request.assignments {
        let partitions = parse_assignment(&one.assignment).unwrap_or_default();
        let assignment = MemberAssignment { data: one.assignment, partitions };
        assignments.push((one.member_id.as_str().to_owned(), assignment));
    }
    let group = request.group_id.as_str();
    match ctx.kafka.sync_kafka_group(ctx.caller, group, from, assignments).await {
        Ok(assignment) => SyncGroupResponse::default()
            .with_assignment(assignment)
            .with_protocol_type(request.protocol_type)
            .with_protocol_name(request.protocol_name),
        Err(error) => SyncGroupResponse::default().with_error_code(member_error(&error).code()),
    }
}

/// Renews a member's session, and tells it of a rebalance.
pub(crate) async fn heartbeat(
    ctx: &RequestContext<'_>,
    request: HeartbeatRequest,
) -> HeartbeatResponse {
    let (member, instance) = identity(&request.member_id, request.group_instance_id.as_ref());
    let from = Committer { generation: request.generation_id, member, instance };
    let result = ctx.kafka.kafka_heartbeat(ctx.caller, request.group_id.as_str(), from).await;
    let code = result.err().map_or(0, |error| member_error(&error).code());
    HeartbeatResponse::default().with_error_code(code)
}

/// Removes members from a group.
pub(crate) async fn leave_group(
    ctx: &RequestContext<'_>,
    request: LeaveGroupRequest,
) -> LeaveGroupResponse {
    let is_batch = ctx.version >= LEAVE_BATCH_VERSION;
    let mut members = Vec::new();
    for one in &request.members {
        members.push(identity(&one.member_id, one.group_instance_id.as_ref()));
    }
    if !is_batch {
        members.push(identity(&request.member_id, None));
    }
    let response = LeaveGroupResponse::default();
    let left = ctx.kafka.leave_kafka_group(ctx.caller, request.group_id.as_str(), members).await;
    let errors = match left {
        Ok(errors) => errors,
        Err(error) => return response.with_error_code(member_error(&error).code()),
    };
    let mut codes = errors.into_iter().map(|error| error.map_or(0, |it| classic_error(it).code()));
    if !is_batch {
        return response.with_error_code(codes.next().unwrap_or(0));
    }
    let members = request.members.into_iter().zip(codes).map(|(member, code)| {
        MemberResponse::default()
            .with_member_id(member.member_id)
            .with_group_instance_id(member.group_instance_id)
            .with_error_code(code)
    });
    response.with_members(members.collect())
}

fn profile_of(ctx: &RequestContext<'_>, request: &JoinGroupRequest) -> MemberProfile {
    let is_consumer = request.protocol_type.as_str() == CONSUMER_PROTOCOL;
    let subscription = if is_consumer { request.protocols.first() } else { None };
    let protocols = request.protocols.iter();
    let protocols = protocols.map(|one| (one.name.as_str().to_owned(), one.metadata.clone()));
    // Version 0 has no rebalance timeout.
    let rebalance_timeout_ms =
        if ctx.version == 0 { request.session_timeout_ms } else { request.rebalance_timeout_ms };
    MemberProfile {
        instance: identity(&request.member_id, request.group_instance_id.as_ref()).1,
        client_id: ctx.client_id.to_owned(),
        client_host: format!("/{}", ctx.caller.address.to_canonical()),
        session_timeout: duration(request.session_timeout_ms),
        rebalance_timeout: duration(rebalance_timeout_ms),
        protocol_type: request.protocol_type.as_str().to_owned(),
        protocols: protocols.collect(),
        topics: subscription.and_then(|one| parse_subscription(&one.metadata)).unwrap_or_default(),
    }
}

/// Converts a member id and an instance id. Some clients send an empty instance id for none.
fn identity(member: &StrBytes, instance: Option<&StrBytes>) -> (String, Option<String>) {
    let instance = instance.map(StrBytes::as_str).filter(|instance| !instance.is_empty());
    (member.as_str().to_owned(), instance.map(str::to_owned))
}
