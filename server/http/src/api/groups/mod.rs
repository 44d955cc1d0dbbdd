//! /consumer-groups: creates, lists, describes, configures and deletes consumer groups.

pub(super) mod offsets;
mod settings;

use std::collections::BTreeMap;
use std::time::Duration;

use axum::extract::{Request as HttpRequest, State};
use axum::http::StatusCode;
use axum::response::Response;
use serde::Serialize;
use sprawl_core::ids::SubscriptionId;
use sprawl_core::tasks::groups::MemberDescription;
use sprawl_server_service::groups::GroupInfo;
use sprawl_server_service::{Caller, Service};
use utoipa::ToSchema;

use super::codec::query::PathParam;
use super::codec::schema::Deleted;
use super::codec::{body, decode};
use super::json;
use super::subscriptions::filter::Filter;
use super::subscriptions::member::AssignedPartition;
use super::subscriptions::start_position;
use crate::problem::{Kind, Problem};
use settings::ConsumerGroupSettings;

/// A consumer group.
#[derive(Serialize, ToSchema)]
pub(super) struct ConsumerGroup {
    /// Group id.
    id: String,
    protocol: GroupProtocol,
    /// The topic names and patterns that the group consumes. A Kafka group may have none.
    topics: Vec<String>,
    /// Member ids, in the order in which they joined.
    members: Vec<String>,
    /// Rises with every change of the members or their partitions. `null` while `state` is
    /// `unavailable`.
    #[schema(required = true)]
    generation: Option<u64>,
    /// The longest-standing member. It has no special duties.
    #[schema(required = true)]
    leader: Option<String>,
    /// Labels for the group's users.
    metadata: BTreeMap<String, String>,
    state: GroupState,
    /// Session timeout in seconds, for members that do not set their own.
    session_timeout: f64,
    /// Name of the node that tracks the members.
    #[schema(required = true)]
    coordinator: Option<String>,
    /// Number of unacknowledged messages that members could work on now. `null` while a
    /// partition's leader is unavailable.
    #[schema(required = true)]
    lag: Option<u64>,
    /// The position at which the group started.
    from: String,
    /// Seconds within which a member must acknowledge a message.
    ack_wait: f64,
    /// Number of deliveries after which a message is dead-lettered.
    max_deliver: u32,
    /// Seconds before each redelivery.
    backoff: Vec<f64>,
    /// Omitted if the group receives all messages.
    #[serde(skip_serializing_if = "Option::is_none")]
    filter: Option<Filter>,
    /// Idle seconds after which the group is deleted. `null` means never.
    #[schema(required = true)]
    expires: Option<f64>,
    /// Existing topics that match `topics`.
    matched: Vec<String>,
    /// The ids of the subscriptions that hold a Kafka share group's positions, by topic. Omitted
    /// for other groups.
    #[serde(skip_serializing_if = "Option::is_none")]
    share_subscriptions: Option<BTreeMap<String, String>>,
    /// The partitions of each member.
    assignments: Vec<GroupMember>,
}

/// The protocol of the client that created a consumer group.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
enum GroupProtocol {
    /// The HTTP API.
    Http,
    /// Kafka's protocol.
    Kafka,
}

/// The state of a consumer group.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
enum GroupState {
    /// The group has no members.
    Empty,
    /// Every partition is served to the member that it is assigned to.
    Stable,
    /// Some partition waits for its previous owner's messages to be settled.
    Rebalancing,
    /// The coordinator did not respond. Members keep consuming.
    Unavailable,
}

/// A member of a consumer group.
#[derive(Serialize, ToSchema)]
struct GroupMember {
    /// Member id.
    member_id: String,
    /// Name of a static member.
    #[schema(required = true)]
    instance_id: Option<String>,
    /// Seconds since the last heartbeat.
    idle: f64,
    /// IP address of the member. Omitted if it is unknown, and in the list of all groups.
    #[serde(skip_serializing_if = "Option::is_none")]
    host: Option<String>,
    /// The assigned partitions.
    partitions: Vec<AssignedPartition>,
}

/// A list of consumer groups.
#[derive(Serialize, ToSchema)]
pub(super) struct ConsumerGroups {
    /// Number of groups.
    count: usize,
    /// The groups, sorted by id.
    groups: Vec<ConsumerGroup>,
}

impl From<GroupInfo> for ConsumerGroup {
    fn from(info: GroupInfo) -> Self {
        let GroupInfo { backlog, lag, config, is_kafka, shares, coordinator, membership } = info;
        let shares: BTreeMap<_, _> =
            shares.iter().map(|(topic, id)| (topic.to_string(), id.to_string())).collect();
        let group = &backlog.subscription;
        let delivery = &backlog.subscription.delivery;
        let all = membership.iter().flat_map(|found| &found.members);
        let assignments: Vec<_> = all.map(|member| GroupMember::of(&group.id, member)).collect();
        let members: Vec<_> = assignments.iter().map(|one| one.member_id.clone()).collect();
        Self {
            id: group.id.to_string(),
            protocol: if is_kafka { GroupProtocol::Kafka } else { GroupProtocol::Http },
            topics: group.topics.iter().map(ToString::to_string).collect(),
            leader: members.first().cloned(),
            members,
            generation: membership.as_ref().map(|found| found.generation.0),
            metadata: config.metadata,
            state: match &membership {
                None => GroupState::Unavailable,
                Some(found) if found.members.is_empty() => GroupState::Empty,
                Some(found) if found.is_rebalancing => GroupState::Rebalancing,
                Some(_) => GroupState::Stable,
            },
            session_timeout: config.session_timeout.as_secs_f64(),
            coordinator,
            lag,
            from: start_position::format(group.from),
            ack_wait: delivery.ack_wait.as_secs_f64(),
            max_deliver: delivery.max_deliver,
            backoff: delivery.backoff.iter().map(Duration::as_secs_f64).collect(),
            filter: Filter::of(&delivery.filter),
            expires: delivery.lifetime().as_ref().map(Duration::as_secs_f64),
            matched: group.matched.iter().map(ToString::to_string).collect(),
            share_subscriptions: (!shares.is_empty()).then_some(shares),
            assignments,
        }
    }
}

impl GroupMember {
    fn of(group: &SubscriptionId, member: &MemberDescription) -> Self {
        Self {
            member_id: group.member(member.id).into(),
            instance_id: member.instance.as_ref().map(ToString::to_string),
            idle: member.idle.as_millis() as f64 / 1_000.0,
            host: None,
            partitions: AssignedPartition::all_of(member),
        }
    }
}

/// Lists all consumer groups.
#[utoipa::path(
    get, path = "/consumer-groups", tag = "groups",
    responses((status = 200, description = "The groups", body = ConsumerGroups), (status = 503))
)]
pub(super) async fn list_groups(
    State(service): State<Service>,
    caller: Caller,
) -> Result<Response, Problem> {
    let groups: Vec<_> =
        service.groups().list(&caller).await?.into_iter().map(Into::into).collect();
    Ok(json(StatusCode::OK, &ConsumerGroups { count: groups.len(), groups }))
}

/// Creates a consumer group without members.
#[utoipa::path(
    post, path = "/consumer-groups", tag = "groups",
    request_body = ConsumerGroupSettings,
    responses(
        (status = 201, description = "The group exists, and its start position is fixed",
            body = ConsumerGroup),
        (status = 409, description = "The id is in use, or a limit is reached"),
        (status = "4XX", description = "No group was created"),
    )
)]
pub(super) async fn create_group(
    State(service): State<Service>,
    caller: Caller,
    request: HttpRequest,
) -> Result<Response, Problem> {
    let buffered = body::read(&service, request).await?;
    let mut settings: ConsumerGroupSettings = decode::parse(&buffered.bytes)?;
    let info = service.groups().create(&caller, settings.id.take(), settings.try_into()?).await?;
    Ok(json(StatusCode::CREATED, &ConsumerGroup::from(info)))
}

/// Returns the settings, members and lag of a consumer group.
#[utoipa::path(
    get, path = "/consumer-groups/{id}", tag = "groups",
    responses(
        (status = 200, description = "The group", body = ConsumerGroup),
        (status = 503),
    )
)]
pub(super) async fn get_group(
    State(service): State<Service>,
    caller: Caller,
    id: PathParam,
) -> Result<Response, Problem> {
    let info = service.groups().describe(&caller, &id.parse()?).await?;
    let mut hosts = service.member_hosts(&info).await;
    let mut group = ConsumerGroup::from(info);
    for member in &mut group.assignments {
        member.host = hosts.remove(&member.member_id);
    }
    Ok(json(StatusCode::OK, &group))
}

/// Changes the topics and settings of a consumer group, which keeps its members and offsets.
#[utoipa::path(
    put, path = "/consumer-groups/{id}", tag = "groups",
    request_body = ConsumerGroupSettings,
    responses(
        (status = 200, description = "The updated group", body = ConsumerGroup),
        (status = "4XX", description = "The group was not changed"),
    )
)]
pub(super) async fn put_group(
    State(service): State<Service>,
    caller: Caller,
    id: PathParam,
    request: HttpRequest,
) -> Result<Response, Problem> {
    let id: SubscriptionId = id.parse()?;
    service.groups().prepare_group_update(&caller, &id).await?;
    let buffered = body::read(&service, request).await?;
    let settings: ConsumerGroupSettings = decode::parse(&buffered.bytes)?;
    if let Some(other) = settings.id.as_ref().filter(|given| *given != id.as_str()) {
        let detail = format!("id: '{other}' differs from '{id}' in the path; a group keeps its id");
        return Err(Problem::new(Kind::Impossible, detail));
    }
    let info = service.groups().configure(&caller, &id, settings.try_into()?).await?;
    Ok(json(StatusCode::OK, &ConsumerGroup::from(info)))
}

/// Deletes a consumer group with its offsets and members, unless those are Kafka clients.
#[utoipa::path(
    delete, path = "/consumer-groups/{id}", tag = "groups",
    responses(
        (status = 200, description = "The group was deleted", body = Deleted),
        (status = 409, description = "The group has Kafka members"),
        (status = 503, description = "The group was not deleted; retry"),
    )
)]
pub(super) async fn delete_group(
    State(service): State<Service>,
    caller: Caller,
    id: PathParam,
) -> Result<Response, Problem> {
    let id: SubscriptionId = id.parse()?;
    service.groups().delete(&caller, &id).await?;
    Ok(json(StatusCode::OK, &Deleted::named(id)))
}
