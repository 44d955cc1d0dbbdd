//! POST /subscribe: creates a durable subscription, or joins a consumer group. The start
//! position is fixed before the response is sent.

use axum::extract::{Request as HttpRequest, State};
use axum::http::StatusCode;
use axum::http::header::IF_NONE_MATCH;
use axum::response::Response;
use serde::{Deserialize, Serialize};
use sprawl_core::cluster::pattern::TopicPattern;
use sprawl_core::cluster::subscription::{SUBSCRIPTION_TOPICS_MAX, StartFrom};
use sprawl_core::ids::SubscriptionId;
use sprawl_server_formats::duration::Span;
use sprawl_server_service::groups::GroupSettings;
use sprawl_server_service::groups::members::JoinRequest;
use sprawl_server_service::{Caller, Service};
use utoipa::openapi::schema::{AllOfBuilder, AnyOfBuilder, ObjectBuilder, Schema};
use utoipa::openapi::{OpenApi, Type};
use utoipa::{Modify, ToSchema};

use super::delivery_settings::{Backoff, SubscriptionPatch};
use super::filter::Filter;
use super::member::AssignedPartition;
use super::start_position::StartText;
use crate::api::codec::bounded_list::BoundedList;
use crate::api::codec::schema::given;
use crate::api::codec::{body, decode, integer, schema};
use crate::api::json;
use crate::problem::{Kind, Problem};

/// A request to create a subscription, or to join a consumer group.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Subscribe {
    /// Topic names and patterns. `*` matches one level, and a final `>` matches all remaining
    /// levels. Named topics are created if they are missing, unless auto-creation is disabled.
    /// Patterns also match topics that are created later. Required, except to join an existing
    /// group.
    #[schema(value_type = Option<Vec<schema::Pattern>>, inline, min_items = 1, max_items = 1000)]
    topics: Option<BoundedList<String, SUBSCRIPTION_TOPICS_MAX>>,
    /// Subscription id. Repeating a request with the same id returns the existing subscription.
    /// Generated if omitted. With `group`, an alias of `instance_id`.
    #[schema(value_type = Option<schema::Name>, inline)]
    id: Option<String>,
    /// Start position: `latest` (default), `earliest`, an offset up to the end, or a past time (RFC
    /// 3339).
    #[serde(default)]
    #[schema(value_type = schema::Beginning, inline, required = false)]
    from: Option<StartText>,
    /// Time within which a delivered message must be acknowledged, or it is redelivered. Defaults
    /// to 30s.
    #[schema(value_type = Option<schema::Span>, inline)]
    ack_wait: Option<Span>,
    /// Maximum number of deliveries before a message is dead-lettered. Defaults to 5.
    #[serde(default, deserialize_with = "integer::optional")]
    #[schema(minimum = 1, maximum = 10_000)]
    max_deliver: Option<u64>,
    /// Delays before the second delivery, the third, and so on. The last delay repeats. Defaults to
    /// no delay.
    #[schema(value_type = Option<Vec<schema::Span>>, inline)]
    backoff: Option<Backoff>,
    /// Delivers only the messages that match. Defaults to all messages.
    filter: Option<Filter>,
    /// Idle time after which the subscription is deleted. `null` means never, which is the default
    /// unless the node generates the id: then it is 7d.
    #[serde(default, deserialize_with = "given")]
    #[schema(value_type = Option<schema::Span>, inline)]
    expires: Option<Option<Span>>,
    /// Consumer group to join. A missing group is created with this request's topics, start
    /// position and delivery settings; an existing group keeps its own.
    #[schema(value_type = Option<schema::Name>, inline)]
    group: Option<String>,
    /// Name of a static member. It replaces the member of that name, and keeps its partitions.
    #[schema(value_type = Option<schema::Name>, inline)]
    instance_id: Option<String>,
    /// Time without a request after which the member is removed, from 1s to 1h. Defaults to the
    /// group's.
    #[schema(value_type = Option<schema::Span>, inline)]
    session_timeout: Option<Span>,
}

/// The result of a successful subscribe request.
#[derive(Serialize, ToSchema)]
pub(crate) struct Subscribed {
    /// Always `subscribed`.
    status: &'static str,
    /// Subscription id, or the new member's id.
    id: String,
    /// Name of the responding node.
    node_id: String,
    /// The subscribed topic names and patterns.
    topics: Vec<String>,
    /// The group that was joined.
    #[serde(skip_serializing_if = "Option::is_none")]
    group: Option<String>,
    /// The group's generation after the join.
    #[serde(skip_serializing_if = "Option::is_none")]
    generation: Option<u64>,
    /// Seconds without a request after which the member is removed.
    #[serde(skip_serializing_if = "Option::is_none")]
    session_timeout: Option<f64>,
    /// The partitions that are assigned to the member.
    #[serde(skip_serializing_if = "Option::is_none")]
    partitions: Option<Vec<AssignedPartition>>,
    /// The given delivery settings that differ from those of the existing group, which keeps its
    /// own. Omitted if there are none.
    #[serde(skip_serializing_if = "Option::is_none")]
    ignored: Option<Vec<&'static str>>,
}

/// Adds the rule to the schema of [`Subscribe`] that it needs `topics` or `group`.
pub(crate) struct RequireTopicsOrGroup;

impl Modify for RequireTopicsOrGroup {
    fn modify(&self, document: &mut OpenApi) {
        let schemas = document.components.as_mut().map(|components| &mut components.schemas);
        let Some(schema) = schemas.and_then(|schemas| schemas.get_mut("Subscribe")) else { return };
        let with = |field: &str, kind: Type| {
            let value = ObjectBuilder::new().schema_type(kind);
            ObjectBuilder::new().property(field, value).required(field)
        };
        let either =
            AnyOfBuilder::new().item(with("topics", Type::Array)).item(with("group", Type::String));
        let both = AllOfBuilder::new().item(schema.clone()).item(Schema::AnyOf(either.build()));
        *schema = Schema::AllOf(both.build()).into();
    }
}

/// Creates a durable subscription, or returns the existing one with the same id.
///
/// With `group`, joins a consumer group as a new member.
#[utoipa::path(
    post, path = "/subscribe", tag = "subscriptions",
    params(
        ("If-None-Match" = Option<String>, Header,
            description = "With `*`, the request only creates a subscription. Not for `group`"),
    ),
    request_body = Subscribe,
    responses(
        (status = 412, description = "The subscription exists, and `If-None-Match` is `*`"),
        (status = 200, description = "The subscription exists, and its start position is fixed",
            body = Subscribed),
        (status = 409, description = "A subscription with this id has different settings, the \
             group has different topics, or a limit is reached"),
        (status = "4XX", description = "Nothing was created"),
        (status = 503, description = "Nothing was created; retry"),
        (status = 504, description = "The outcome is unknown; subscribe again with the same id"),
    )
)]
pub(crate) async fn subscribe(
    State(service): State<Service>,
    caller: Caller,
    request: HttpRequest,
) -> Result<Response, Problem> {
    // Subscriptions have no entity tags, so no other value can match.
    let only_creates = request.headers().get(IF_NONE_MATCH).is_some_and(|value| value == "*");
    let buffered = body::read(&service, request).await?;
    let mut params: Subscribe = decode::parse(&buffered.bytes)?;
    let subscribed = match params.group.take() {
        Some(group) => join(&service, &caller, group, params).await?,
        None => create(&service, &caller, params, only_creates).await?,
    };
    Ok(json(StatusCode::OK, &subscribed))
}

async fn create(
    service: &Service,
    caller: &Caller,
    mut params: Subscribe,
    only_creates: bool,
) -> Result<Subscribed, Problem> {
    let Some(BoundedList(topics)) = params.topics.take() else {
        let detail = "the JSON does not have the expected form: missing field `topics`";
        return Err(Problem::new(Kind::Malformed, detail));
    };
    if params.instance_id.is_some() || params.session_timeout.is_some() {
        let detail = "group: required with instance_id or session_timeout";
        return Err(Problem::new(Kind::Impossible, detail));
    }
    let subscription = service.subscriptions().prepare(caller, params.id.take(), &topics)?;
    if only_creates && let Some(found) = service.subscriptions().find_existing(&subscription).await
    {
        let detail = format!("subscription '{}' already exists", found.id);
        return Err(Problem::precondition_failed(detail));
    }
    let (from, settings) = params.into_settings()?;
    let outcome =
        service.subscriptions().subscribe(caller, subscription, from, settings.try_into()?).await?;
    Ok(Subscribed::new(service, outcome.id, &outcome.topics))
}

async fn join(
    service: &Service,
    caller: &Caller,
    group: String,
    mut params: Subscribe,
) -> Result<Subscribed, Problem> {
    let instance = match (params.instance_id.take(), params.id.take()) {
        (Some(instance), Some(alias)) if instance != alias => {
            let detail = "id: with group, it is an alias of instance_id; send only one of them";
            return Err(Problem::new(Kind::Impossible, detail));
        }
        (instance, alias) => instance.or(alias),
    };
    let topics = params.topics.take().map(|topics| topics.0);
    let session_timeout = params.session_timeout.take().map(|span| span.0);
    let (from, delivery) = params.into_settings()?;
    let delivery = delivery.try_into()?;
    let settings = GroupSettings { topics, from, delivery, session_timeout: None, metadata: None };
    let request = JoinRequest { group, instance, session_timeout, settings };
    let (info, ignored) = service.groups().join(caller, request).await?;
    Ok(Subscribed {
        group: Some(info.group.id.to_string()),
        generation: Some(info.generation.0),
        session_timeout: Some(info.member.session_timeout.as_secs_f64()),
        partitions: Some(AssignedPartition::all_of(&info.member)),
        ignored: Some(ignored).filter(|names| !names.is_empty()),
        ..Subscribed::new(service, info.id(), &info.group.topics)
    })
}

impl Subscribe {
    fn into_settings(self) -> Result<(StartFrom, SubscriptionPatch), Problem> {
        let from = self.from.map_or(Ok(StartFrom::Latest), StartText::parse)?;
        // Here `null` is the same as omitting a field, except for `expires`.
        let settings = SubscriptionPatch {
            ack_wait: self.ack_wait.map(Some),
            max_deliver: self.max_deliver.map(Some),
            backoff: self.backoff.map(Some),
            filter: self.filter.map(Some),
            expires: self.expires,
        };
        Ok((from, settings))
    }
}

impl Subscribed {
    fn new(service: &Service, id: SubscriptionId, topics: &[TopicPattern]) -> Self {
        Self {
            status: "subscribed",
            id: id.into(),
            node_id: service.node_id().to_owned(),
            topics: topics.iter().map(ToString::to_string).collect(),
            group: None,
            generation: None,
            session_timeout: None,
            partitions: None,
            ignored: None,
        }
    }
}
