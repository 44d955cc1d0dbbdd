//! `GroupService`: administration of consumer groups, and their membership.

use sprawl_core::cluster::subscription::StartFrom;
use sprawl_core::ids::SubscriptionId;
use sprawl_core::tasks::groups::MemberDescription;
use sprawl_proto::v1 as pb;
use sprawl_server_service::groups::members::{JoinRequest, MemberInfo};
use sprawl_server_service::groups::{GroupInfo, GroupSettings};

use crate::audit::{AuditedAction, Detail, audited};
use crate::call::Call;
use crate::delivery_settings::{self, describe_position, parse_position};
use crate::error::CallResult;
use crate::fields::{self, Cleared, optional_duration, proto_duration};
use crate::subscriptions;

/// The settings that `PutGroup` can reset.
const CLEARABLE: [&str; 6] =
    ["ack_wait", "max_deliver", "backoff", "filter", "session_timeout", "metadata"];

pub(crate) async fn create(
    call: &Call,
    request: pb::CreateGroupRequest,
) -> CallResult<pb::CreateGroupResponse> {
    let action = AuditedAction::new("group.create", resource(&request.group));
    let create = async {
        let id = Some(request.group).filter(|id| !id.is_empty());
        let settings = parse_settings(request.settings, &Cleared::NONE)?;
        Ok(call.service.groups().create(&call.caller, id, settings).await?)
    };
    let info = audited(call, action, create, audit_detail).await?;
    Ok(pb::CreateGroupResponse { group: Some(describe(info)) })
}

pub(crate) async fn put(
    call: &Call,
    request: pb::PutGroupRequest,
) -> CallResult<pb::PutGroupResponse> {
    let action = AuditedAction::new("group.update", resource(&request.group));
    let change = async {
        let id = fields::name("group", &request.group)?;
        let cleared = Cleared::new(&request.clear, &CLEARABLE)?;
        let settings = parse_settings(request.settings, &cleared)?;
        Ok(call.service.groups().configure(&call.caller, &id, settings).await?)
    };
    let info = audited(call, action, change, audit_detail).await?;
    Ok(pb::PutGroupResponse { group: Some(describe(info)) })
}

pub(crate) async fn get(
    call: &Call,
    request: pb::GetGroupRequest,
) -> CallResult<pb::GetGroupResponse> {
    let id = fields::name("group", &request.group)?;
    let info = call.service.groups().describe(&call.caller, &id).await?;
    Ok(pb::GetGroupResponse { group: Some(describe(info)) })
}

pub(crate) async fn list(
    call: &Call,
    _: pb::ListGroupsRequest,
) -> CallResult<pb::ListGroupsResponse> {
    let all = call.service.groups().list(&call.caller).await?;
    Ok(pb::ListGroupsResponse { groups: all.into_iter().map(describe).collect() })
}

pub(crate) async fn delete(
    call: &Call,
    request: pb::DeleteGroupRequest,
) -> CallResult<pb::DeleteGroupResponse> {
    let delete = async {
        let id = fields::name("group", &request.group)?;
        call.service.groups().delete(&call.caller, &id).await?;
        Ok(pb::DeleteGroupResponse {})
    };
    let action = AuditedAction::new("group.delete", resource(&request.group));
    audited(call, action, delete, |_| None).await
}

pub(crate) async fn join(
    call: &Call,
    request: pb::JoinGroupRequest,
) -> CallResult<pb::JoinGroupResponse> {
    let action = AuditedAction::new("subscription.create", subscriptions::resource(&request.group));
    let join = async {
        let join = JoinRequest {
            group: request.group,
            instance: request.instance_id,
            session_timeout: optional_duration("session_timeout", request.session_timeout)?,
            settings: parse_settings(request.settings, &Cleared::NONE)?,
        };
        Ok(call.service.groups().join(&call.caller, join).await?)
    };
    let detail = |(info, _): &(MemberInfo, Vec<&str>)| {
        Some(Detail::Subscription {
            id: info.id().into(),
            topics: fields::texts(&info.group.topics),
        })
    };
    let (MemberInfo { group, generation, member }, ignored) =
        audited(call, action, join, detail).await?;
    let member = Some(describe_member(&group.id, member));
    Ok(pb::JoinGroupResponse { member, generation: generation.0, ignored: fields::texts(ignored) })
}

pub(crate) async fn heartbeat(
    call: &Call,
    request: pb::HeartbeatRequest,
) -> CallResult<pb::HeartbeatResponse> {
    let id = fields::consumer("member", &request.member)?;
    let MemberInfo { group, generation, member } =
        call.service.groups().heartbeat(&call.caller, &id).await?;
    let member = Some(describe_member(&group.id, member));
    Ok(pb::HeartbeatResponse { member, generation: generation.0 })
}

pub(crate) async fn leave(
    call: &Call,
    request: pb::LeaveGroupRequest,
) -> CallResult<pb::LeaveGroupResponse> {
    let leave = async {
        let id = fields::consumer("member", &request.member)?;
        call.service.groups().leave(&call.caller, &id).await?;
        Ok(pb::LeaveGroupResponse {})
    };
    let action =
        AuditedAction::new("subscription.delete", subscriptions::resource(&request.member));
    audited(call, action, leave, |_| None).await
}

fn resource(group: &str) -> String {
    format!("/consumer-groups/{group}")
}

fn audit_detail(info: &GroupInfo) -> Option<Detail> {
    let group = &info.backlog.subscription;
    Some(Detail::Subscription { id: group.id.to_string(), topics: fields::texts(&group.topics) })
}

fn parse_settings(
    given: Option<pb::GroupSettings>,
    cleared: &Cleared<'_>,
) -> CallResult<GroupSettings> {
    let given = given.unwrap_or_default();
    let session_timeout = optional_duration("session_timeout", given.session_timeout)?;
    let metadata = Some(given.metadata).filter(|labels| !labels.is_empty());
    Ok(GroupSettings {
        topics: Some(given.topics).filter(|topics| !topics.is_empty()),
        from: parse_position("start", given.start)?.unwrap_or(StartFrom::Latest),
        delivery: delivery_settings::parse(given.delivery, cleared)?,
        session_timeout: cleared.patch("session_timeout", session_timeout)?,
        metadata: cleared.patch("metadata", metadata)?.map(Option::unwrap_or_default),
    })
}

fn describe(info: GroupInfo) -> pb::Group {
    let group = &info.backlog.subscription;
    let settings = pb::GroupSettings {
        topics: fields::texts(&group.topics),
        start: Some(describe_position(group.from)),
        delivery: Some(delivery_settings::describe(&group.delivery)),
        session_timeout: Some(proto_duration(info.config.session_timeout)),
        metadata: info.config.metadata,
    };
    let generation = info.membership.as_ref().map(|found| found.generation.0);
    let rebalancing = info.membership.as_ref().is_some_and(|found| found.is_rebalancing);
    let members = info.membership.into_iter().flat_map(|found| found.members);
    pb::Group {
        id: group.id.to_string(),
        settings: Some(settings),
        pending: info.backlog.pending,
        in_flight: info.backlog.in_flight,
        generation,
        members: members.map(|member| describe_member(&group.id, member)).collect(),
        rebalancing,
        coordinator: info.coordinator,
    }
}

fn describe_member(group: &SubscriptionId, member: MemberDescription) -> pb::Member {
    let partitions = member.partitions.into_iter();
    pb::Member {
        id: group.member(member.id).to_string(),
        instance_id: member.instance.map(String::from),
        session_timeout: Some(proto_duration(member.session_timeout)),
        partitions: partitions
            .map(|(topic, partition)| pb::TopicPartition { topic: topic.into(), partition })
            .collect(),
    }
}
