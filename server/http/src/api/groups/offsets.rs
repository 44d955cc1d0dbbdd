//! /offsets and POST /subscriptions/{id}/seek: read, commit and reset the offsets of consumer
//! groups and plain subscriptions.

use std::fmt::Display;

use axum::extract::{FromRequestParts, RawPathParams, Request as HttpRequest, State};
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::response::Response;
use serde::{Deserialize, Serialize};
use sprawl_core::cluster::subscription::StartFrom;
use sprawl_core::ids::{Generation, Offset, SubscriptionId, TopicName};
use sprawl_server_formats::duration;
use sprawl_server_service::groups::offsets::{
    CursorFilter, CursorReport, OffsetCommit, OffsetListing, ResetPosition, lag_time,
};
use sprawl_server_service::{Caller, Service};
use utoipa::ToSchema;

use crate::api::codec::integer::JsonInteger;
use crate::api::codec::query::{PathParam, Query};
use crate::api::codec::{body, decode, integer, schema};
use crate::api::subscriptions::start_position::StartText;
use crate::api::{ApiState, json};
use crate::problem::{Kind, Problem};

/// The position of a group or subscription in one partition. If the partition's leader did not
/// respond, the values are `null`.
#[derive(Serialize, ToSchema)]
struct PartitionOffset {
    /// Topic name. Omitted if the path names it.
    #[serde(skip_serializing_if = "Option::is_none")]
    topic: Option<String>,
    /// Id of the group or subscription. Omitted together with `topic`.
    #[serde(skip_serializing_if = "Option::is_none")]
    group_id: Option<String>,
    /// Partition number.
    partition: u32,
    /// The committed offset: that of the first unacknowledged message.
    offset: Option<u64>,
    /// First retained offset.
    start_offset: Option<u64>,
    /// Offset of the next message to be published.
    end_offset: Option<u64>,
    /// Number of unacknowledged messages that a consumer could work on now.
    lag: Option<u64>,
    /// Seconds for which the first of them has waited; 0 without lag.
    lag_seconds: Option<f64>,
    /// Number of leased messages.
    in_flight: Option<u64>,
    /// The member that the partition is served to.
    member_id: Option<String>,
    /// The reason why the values are missing.
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

/// A list of offsets.
#[derive(Serialize, ToSchema)]
pub(crate) struct Offsets {
    /// The topic, if the query names a topic, a group and a partition.
    #[serde(skip_serializing_if = "Option::is_none")]
    topic: Option<String>,
    /// The group. Present together with `topic`.
    #[serde(skip_serializing_if = "Option::is_none")]
    group_id: Option<String>,
    /// The partition. Present together with `topic`.
    #[serde(skip_serializing_if = "Option::is_none")]
    partition: Option<u32>,
    /// The committed offset. Present together with `topic`.
    #[serde(skip_serializing_if = "Option::is_none")]
    offset: Option<u64>,
    /// The offsets, sorted by group, topic and partition.
    offsets: Vec<PartitionOffset>,
    /// `true` if only the first 10,000 offsets are listed. Omitted otherwise.
    #[serde(skip_serializing_if = "Option::is_none")]
    truncated: Option<bool>,
}

/// The offsets of a group or subscription in one topic.
#[derive(Serialize, ToSchema)]
pub(crate) struct TopicOffsets {
    /// Topic name.
    topic: String,
    /// Id of the group or subscription.
    group_id: String,
    /// Total lag of the listed partitions. `null` if one of them did not respond.
    lag: Option<u64>,
    /// Highest `lag_seconds` of the listed partitions. `null` together with `lag`.
    lag_seconds: Option<f64>,
    /// The partitions, sorted by number.
    partitions: Vec<PartitionOffset>,
}

/// A request to commit an offset.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct CommitOffset {
    /// Topic name.
    #[schema(value_type = schema::Name, inline)]
    topic: String,
    /// Id of the group or subscription.
    #[schema(value_type = schema::Name, inline)]
    group_id: String,
    /// Partition number.
    #[schema(value_type = u32, maximum = 4_294_967_295_u32)]
    partition: JsonInteger,
    /// The next offset to deliver. Acknowledges all earlier messages, or rewinds to this one.
    #[schema(value_type = schema::Position, inline)]
    offset: JsonInteger,
    /// If given, the commit is rejected unless this is the group's current generation.
    #[serde(default, deserialize_with = "integer::optional")]
    #[schema(value_type = Option<schema::Position>, inline)]
    generation: Option<u64>,
    /// If given, the commit is rejected unless this member owns the partition.
    #[schema(value_type = Option<schema::Member>, inline)]
    member_id: Option<String>,
}

/// A committed offset.
#[derive(Serialize, ToSchema)]
pub(crate) struct CommittedOffset {
    /// Topic name.
    topic: String,
    /// Id of the group or subscription.
    group_id: String,
    /// Partition number.
    partition: u32,
    /// The committed offset.
    offset: u64,
}

/// A request to restart delivery at a position. It needs one of `to`, `offset` and `time`.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ResetOffsets {
    /// The position: `earliest`, `latest`, an offset, or a past time (RFC 3339).
    #[serde(default)]
    #[schema(value_type = schema::Beginning, inline, required = false)]
    to: Option<StartText>,
    /// The position as an offset. A partition that ends earlier is reset to its end.
    #[serde(default, deserialize_with = "integer::optional")]
    #[schema(value_type = Option<schema::Position>, inline)]
    offset: Option<u64>,
    /// The position as a time (RFC 3339).
    time: Option<String>,
    /// Resets only this topic. It must match a topic in the path.
    #[schema(value_type = Option<schema::Name>, inline)]
    topic: Option<String>,
    /// Resets only this partition.
    #[serde(default, deserialize_with = "integer::optional")]
    #[schema(maximum = 4_294_967_295_u32)]
    partition: Option<u32>,
}

/// The path parameters of /offsets/{topic}/{group}.
pub(crate) struct TopicAndGroup(TopicName, SubscriptionId);

/// Lists the committed offsets and lag of consumer groups.
#[utoipa::path(
    get, path = "/offsets", tag = "groups",
    params(
        ("topic" = inline(Option<schema::Name>), Query, description = "Only this topic"),
        ("group_id" = inline(Option<schema::Name>), Query,
            description = "Only this group, or a plain subscription"),
        ("partition" = Option<u32>, Query, maximum = 4_294_967_295_u32,
            description = "Only this partition"),
    ),
    responses(
        (status = 200, description = "The offsets", body = Offsets),
        (status = 404, description = "The group, topic or partition does not exist"),
        (status = 503),
    )
)]
pub(crate) async fn list_offsets(
    State(service): State<Service>,
    caller: Caller,
    mut query: Query,
) -> Result<Response, Problem> {
    let topic = query
        .take("topic")
        .map(|name| field("topic", service.topics().topic_name(&caller, &name)))
        .transpose()?;
    let group = query.take("group_id").map(|name| field("group_id", name.parse())).transpose()?;
    let filter = CursorFilter { group, topic, partition: query.optional("partition")? };
    query.finish("topic, group_id, partition")?;
    let OffsetListing { cursors, is_truncated } =
        service.groups().read_offsets(&caller, &filter).await?;
    let mut list = Offsets { truncated: is_truncated.then_some(true), ..Offsets::of(&cursors) };
    if let CursorFilter { group: Some(group), topic: Some(topic), partition: Some(number) } = filter
        && let Some(only) = cursors.into_iter().next()
    {
        list.offset = Some(only.position?.committed.0);
        list.topic = Some(topic.into());
        list.group_id = Some(group.into());
        list.partition = Some(number);
    }
    Ok(json(StatusCode::OK, &list))
}

/// Commits the offset of a group or subscription in one partition.
#[utoipa::path(
    post, path = "/offsets", tag = "groups",
    request_body = CommitOffset,
    responses(
        (status = 200, description = "The offset is committed", body = CommittedOffset),
        (status = 404, description = "The group, topic or partition does not exist"),
        (status = 409, description = "The generation is not current, the member does not own the \
             partition, or the group has Kafka members"),
        (status = "4XX", description = "Nothing was committed"),
        (status = 503, description = "Nothing was committed; retry"),
    )
)]
pub(crate) async fn commit_offset(
    State(service): State<Service>,
    caller: Caller,
    request: HttpRequest,
) -> Result<Response, Problem> {
    let buffered = body::read(&service, request).await?;
    let CommitOffset { topic, group_id, partition, offset, generation, member_id } =
        decode::parse(&buffered.bytes)?;
    let member = member_id.as_deref().map(SubscriptionId::parse_consumer).transpose();
    let commit = OffsetCommit {
        group: field("group_id", group_id.parse())?,
        topic: field("topic", service.topics().topic_name(&caller, &topic))?,
        partition: field("partition", u32::try_from(partition.0))?,
        offset: field("offset", Offset::try_from(offset.0))?,
        generation: field("generation", generation.map(Generation::try_from).transpose())?,
        member: field("member_id", member)?,
    };
    let committed =
        CommittedOffset { topic, group_id, partition: commit.partition, offset: offset.0 };
    service.groups().commit_offset(&caller, commit).await?;
    Ok(json(StatusCode::OK, &committed))
}

/// Returns the offsets and lag of a group or subscription in each partition of a topic.
#[utoipa::path(
    get, path = "/offsets/{topic}/{group}", tag = "groups",
    responses(
        (status = 200, description = "The offsets", body = TopicOffsets),
        (status = 404, description = "The group does not exist, or does not consume the topic"),
    )
)]
pub(crate) async fn get_offsets(
    State(service): State<Service>,
    caller: Caller,
    path: TopicAndGroup,
) -> Result<Response, Problem> {
    let listing = service.groups().read_offsets(&caller, &path.filter()).await?;
    Ok(json(StatusCode::OK, &TopicOffsets::of(path, &listing.cursors)))
}

/// Resets the offsets of a group or subscription in a topic.
///
/// Members may keep running, unless they are Kafka clients. The ack tokens of earlier deliveries
/// expire.
#[utoipa::path(
    put, path = "/offsets/{topic}/{group}", tag = "groups",
    request_body = ResetOffsets,
    responses(
        (status = 200, description = "The offsets after the reset", body = TopicOffsets),
        (status = 409, description = "The group has Kafka members"),
        (status = "4XX", description = "Nothing was reset"),
        (status = 503, description = "Nothing was reset; retry"),
        (status = 504, description = "Some partitions may be reset; retry"),
    )
)]
pub(crate) async fn reset_offsets(
    State(service): State<Service>,
    caller: Caller,
    path: TopicAndGroup,
    request: HttpRequest,
) -> Result<Response, Problem> {
    let (to, filter) = read_reset(&service, &caller, path.filter(), request).await?;
    let mut cursors = service.groups().reset_offsets(&caller, &filter, to).await?;
    if filter.partition.is_some() {
        let all = service.groups().read_offsets(&caller, &path.filter()).await?.cursors;
        cursors.extend(all.into_iter().filter(|one| Some(one.key.partition) != filter.partition));
        cursors.sort_by_key(|one| one.key.partition);
    }
    Ok(json(StatusCode::OK, &TopicOffsets::of(path, &cursors)))
}

/// Moves a subscription or group to another position, in all of its topics or in one.
#[utoipa::path(
    post, path = "/subscriptions/{id}/seek", tag = "subscriptions",
    request_body = ResetOffsets,
    params(("id" = inline(schema::Name), Path, description = "Subscription or group id")),
    responses(
        (status = 200, description = "The offsets of the partitions that moved", body = Offsets),
        (status = 409, description = "The group has Kafka members"),
        (status = "4XX", description = "Nothing was moved"),
        (status = 503, description = "Nothing was moved; retry"),
        (status = 504, description = "Some partitions may be moved; retry"),
    )
)]
pub(crate) async fn seek(
    State(service): State<Service>,
    caller: Caller,
    id: PathParam,
    request: HttpRequest,
) -> Result<Response, Problem> {
    let filter = CursorFilter { group: Some(id.parse()?), topic: None, partition: None };
    let (to, filter) = read_reset(&service, &caller, filter, request).await?;
    let cursors = service.groups().reset_offsets(&caller, &filter, to).await?;
    Ok(json(StatusCode::OK, &Offsets::of(&cursors)))
}

/// Reads the body of a reset. Returns its position, and `filter` narrowed by its other fields.
async fn read_reset(
    service: &Service,
    caller: &Caller,
    filter: CursorFilter,
    request: HttpRequest,
) -> Result<(ResetPosition, CursorFilter), Problem> {
    service.groups().prepare_reset(caller, &filter).await?;
    let buffered = body::read(service, request).await?;
    let ResetOffsets { to, offset, time, topic, partition } = decode::parse(&buffered.bytes)?;
    let (name, to) = match (to, offset, time) {
        (Some(to), None, None) => ("to", to.parse_field("to")?),
        (None, Some(offset), None) => {
            ("offset", StartFrom::Offset(field("offset", offset.try_into())?))
        }
        (None, None, Some(time)) => {
            ("time", StartFrom::Time(field("time", duration::parse_time(&time))?))
        }
        _ => return field("to", Err("give exactly one of to, offset and time")),
    };
    let topic: Option<TopicName> =
        topic.map(|name| field("topic", service.topics().topic_name(caller, &name))).transpose()?;
    if topic.is_some() && filter.topic.is_some() && topic != filter.topic {
        return field("topic", Err("differs from the topic in the path"));
    }
    let position = ResetPosition { field: name, to };
    Ok((position, CursorFilter { group: filter.group, topic: filter.topic.or(topic), partition }))
}

/// Turns the error for an invalid value into a problem that names its field.
fn field<T>(name: &str, parsed: Result<T, impl Display>) -> Result<T, Problem> {
    parsed.map_err(|error| Problem::new(Kind::Impossible, format!("{name}: {error}")))
}

impl FromRequestParts<ApiState> for TopicAndGroup {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, state: &ApiState) -> Result<Self, Problem> {
        let topic = PathParam::from_request_parts(parts, state).await?;
        let params = RawPathParams::from_request_parts(parts, state).await.ok();
        let last = params.as_ref().and_then(|params| params.iter().last());
        let group = PathParam(last.map(|(_, value)| value.to_owned()).unwrap_or_default());
        let topic = topic.topic(&state.service, &crate::api::caller(&parts.extensions))?;
        Ok(Self(topic, group.parse()?))
    }
}

impl TopicAndGroup {
    fn filter(&self) -> CursorFilter {
        CursorFilter { group: Some(self.1.clone()), topic: Some(self.0.clone()), partition: None }
    }
}

impl PartitionOffset {
    fn of(CursorReport { key, position }: &CursorReport) -> Self {
        let at = position.as_ref().ok();
        Self {
            topic: None,
            group_id: None,
            partition: key.partition,
            offset: at.map(|at| at.committed.0),
            start_offset: at.map(|at| at.start.0),
            end_offset: at.map(|at| at.end.0),
            lag: at.map(|at| at.lag),
            lag_seconds: at.map(|at| lag_time(at).as_secs_f64()),
            in_flight: at.map(|at| at.in_flight),
            member_id: at.and_then(|at| at.owner).map(|one| key.subscription.id.member(one).into()),
            error: position.as_ref().err().map(ToString::to_string),
        }
    }
}

impl Offsets {
    fn of(cursors: &[CursorReport]) -> Self {
        let named = |report: &CursorReport| PartitionOffset {
            topic: Some(report.key.topic.to_string()),
            group_id: Some(report.key.subscription.id.to_string()),
            ..PartitionOffset::of(report)
        };
        let offsets = cursors.iter().map(named).collect();
        Self {
            topic: None,
            group_id: None,
            partition: None,
            offset: None,
            offsets,
            truncated: None,
        }
    }
}

impl TopicOffsets {
    fn of(TopicAndGroup(topic, group): TopicAndGroup, cursors: &[CursorReport]) -> Self {
        let partitions: Vec<_> = cursors.iter().map(PartitionOffset::of).collect();
        let mut seconds = partitions.iter().map(|one| one.lag_seconds);
        Self {
            topic: topic.into(),
            group_id: group.into(),
            lag: partitions.iter().map(|one| one.lag).sum(),
            lag_seconds: seconds.try_fold(0.0, |highest: f64, one| Some(highest.max(one?))),
            partitions,
        }
    }
}
