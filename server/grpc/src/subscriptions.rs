//! `SubscriptionService`: administration of subscriptions and offsets.

use sprawl_core::cluster::subscription::StartFrom;
use sprawl_proto::v1 as pb;
use sprawl_server_service::groups::offsets::{CursorFilter, CursorReport, ResetPosition};
use sprawl_server_service::messages::subscriptions::SubscriptionInfo;

use crate::audit::{AuditedAction, Detail, audited};
use crate::call::Call;
use crate::delivery_settings::{self, CLEARABLE, describe_position, parse_position};
use crate::error::{CallError, CallResult};
use crate::fields::{self, Cleared};

pub(crate) async fn create(
    call: &Call,
    request: pb::CreateSubscriptionRequest,
) -> CallResult<pb::CreateSubscriptionResponse> {
    let Call { service, caller, .. } = call;
    let action = AuditedAction::new("subscription.create", resource(&request.subscription));
    let create = async {
        let id = Some(request.subscription).filter(|id| !id.is_empty());
        let new = service.subscriptions().prepare(caller, id, &request.topics)?;
        let from = parse_position("start", request.start)?.unwrap_or(StartFrom::Latest);
        let settings = delivery_settings::parse(request.delivery, &Cleared::NONE)?;
        let outcome = service.subscriptions().subscribe(caller, new, from, settings).await?;
        let subscription = outcome.id.to_string();
        let topics = fields::texts(outcome.topics);
        Ok(pb::CreateSubscriptionResponse { subscription, topics })
    };
    audited(call, action, create, |new| {
        Some(Detail::Subscription { id: new.subscription.clone(), topics: new.topics.clone() })
    })
    .await
}

pub(crate) async fn update(
    call: &Call,
    request: pb::UpdateSubscriptionRequest,
) -> CallResult<pb::UpdateSubscriptionResponse> {
    let action = AuditedAction::new("subscription.update", resource(&request.subscription));
    let update = async {
        let id = fields::name("subscription", &request.subscription)?;
        let cleared = Cleared::new(&request.clear, &CLEARABLE)?;
        let settings = delivery_settings::parse(request.delivery, &cleared)?;
        let info = call.service.subscriptions().update(&call.caller, &id, settings).await?;
        Ok(pb::UpdateSubscriptionResponse { subscription: Some(describe(&info)) })
    };
    audited(call, action, update, |_| None).await
}

pub(crate) async fn get(
    call: &Call,
    request: pb::GetSubscriptionRequest,
) -> CallResult<pb::GetSubscriptionResponse> {
    let id = fields::name("subscription", &request.subscription)?;
    let info = call.service.subscriptions().describe(&call.caller, &id).await?;
    Ok(pb::GetSubscriptionResponse { subscription: Some(describe(&info)) })
}

pub(crate) async fn list(
    call: &Call,
    _: pb::ListSubscriptionsRequest,
) -> CallResult<pb::ListSubscriptionsResponse> {
    let all = call.service.subscriptions().list(&call.caller).await?;
    Ok(pb::ListSubscriptionsResponse { subscriptions: all.iter().map(describe).collect() })
}

pub(crate) async fn delete(
    call: &Call,
    request: pb::DeleteSubscriptionRequest,
) -> CallResult<pb::DeleteSubscriptionResponse> {
    let delete = async {
        let id = fields::name("subscription", &request.subscription)?;
        call.service.subscriptions().delete(&call.caller, &id).await?;
        Ok(pb::DeleteSubscriptionResponse {})
    };
    let action = AuditedAction::new("subscription.delete", resource(&request.subscription));
    audited(call, action, delete, |_| None).await
}

pub(crate) async fn list_offsets(
    call: &Call,
    request: pb::ListOffsetsRequest,
) -> CallResult<pb::ListOffsetsResponse> {
    let filter = select(&request.subscription, request.topic.as_deref(), None)?;
    let listing = call.service.groups().read_offsets(&call.caller, &filter).await?;
    let offsets = listing.cursors.into_iter().map(describe_offset).collect();
    Ok(pb::ListOffsetsResponse { offsets, truncated: listing.is_truncated })
}

pub(crate) async fn seek(call: &Call, request: pb::SeekRequest) -> CallResult<pb::SeekResponse> {
    let action = AuditedAction::new(
        "subscription.seek",
        format!("{}/seek", resource(&request.subscription)),
    );
    let seek = async {
        let filter = select(&request.subscription, request.topic.as_deref(), request.partition)?;
        let to = parse_position("to", request.to)?;
        let to = to.ok_or_else(|| CallError::invalid("to", "is required"))?;
        let position = ResetPosition { field: "to", to };
        let cursors = call.service.groups().reset_offsets(&call.caller, &filter, position).await?;
        Ok(pb::SeekResponse { offsets: cursors.into_iter().map(describe_offset).collect() })
    };
    audited(call, action, seek, |_| None).await
}

/// Returns the name of a subscription or member in the audit log.
pub(crate) fn resource(id: &str) -> String {
    format!("/subscriptions/{id}")
}

fn select(id: &str, topic: Option<&str>, partition: Option<u32>) -> CallResult<CursorFilter> {
    let topic = topic.map(|topic| fields::name("topic", topic)).transpose()?;
    Ok(CursorFilter { group: Some(fields::name("subscription", id)?), topic, partition })
}

fn describe(info: &SubscriptionInfo) -> pb::Subscription {
    let subscription = &info.subscription;
    pb::Subscription {
        id: subscription.id.to_string(),
        topics: fields::texts(&subscription.topics),
        start: Some(describe_position(subscription.from)),
        delivery: Some(delivery_settings::describe(&subscription.delivery)),
        is_group: info.is_group,
        pending: info.pending,
        in_flight: info.in_flight,
    }
}

fn describe_offset(CursorReport { key, position }: CursorReport) -> pb::PartitionOffset {
    let at = position.as_ref().map(|at| (at.committed.0, at.end.0, at.lag));
    let (offset, end_offset, lag) = at.unwrap_or_default();
    pb::PartitionOffset {
        topic: key.topic.to_string(),
        partition: key.partition,
        offset,
        end_offset,
        lag,
        error: position.err().map(|error| CallError::from(error).into()),
    }
}
