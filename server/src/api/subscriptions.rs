//! The registry of subscriptions, and pulling from one.

use std::collections::BTreeSet;
use std::time::Duration;

use axum::extract::{Request as HttpRequest, State};
use axum::http::StatusCode;
use axum::response::Response;
use serde::Serialize;
use sprawl_core::cluster::metadata::{Partition, View};
use sprawl_core::cluster::subscription::{self, StartFrom};
use sprawl_core::ids::{PartitionId, SubscriptionId};
use sprawl_core::machine::{Backlog, ControlRequest, Refused, Request};
use utoipa::ToSchema;

use super::delivery_settings::SubscriptionPatch;
use super::filter::Filter;
use super::query::{Named, NoQuery, Query};
use super::topics::Held;
use super::{Face, answer, body, fetch, forms, json};
use crate::duration;
use crate::message::Message;
use crate::problem::{Problem, ProblemDocument};

/// A durable subscription.
#[derive(Serialize, ToSchema)]
pub(super) struct Subscription {
    /// Its id.
    id: String,
    /// What it receives.
    topics: Vec<String>,
    /// Where it began: `latest`, `earliest`, or an offset.
    from: String,
    /// How many seconds a delivered message may stay unacknowledged.
    ack_wait: f64,
    /// How often a message is delivered at most before it becomes a dead letter.
    max_deliver: u32,
    /// The pauses before repeats, in seconds.
    backoff: Vec<f64>,
    /// Which messages it receives; all where there is none.
    #[serde(skip_serializing_if = "Option::is_none")]
    filter: Option<Filter>,
    /// For how many seconds nobody may use it before it is removed; `null` is never.
    #[schema(required = true)]
    expires: Option<f64>,
    /// The topics that there are of what it names.
    matched: Vec<String>,
    /// How many messages it has yet to acknowledge, those among them that its filter does not want
    /// or that are not due; null while the leader of one of its partitions does not say.
    pending: Option<u64>,
    /// How many of them its consumers have now.
    in_flight: Option<u64>,
}

impl Subscription {
    fn of(view: &View, held: &Held, subscription: &subscription::Subscription) -> Self {
        let delivery = &subscription.delivery;
        let backlog = |partition: &Partition| {
            let leader = held.get(&partition.id).filter(|figures| figures.serving)?;
            // They are sorted by id.
            let at = leader.backlogs.binary_search_by(|one| one.subscription.cmp(&subscription.id));
            leader.backlogs.get(at.ok()?)
        };
        let sum = |part: fn(&Backlog) -> u64| {
            view.partitions_of(subscription).map(|one| backlog(one).map(part)).sum()
        };
        Self {
            id: subscription.id.to_string(),
            topics: subscription.topics.iter().map(ToString::to_string).collect(),
            from: match subscription.from {
                StartFrom::Latest => "latest".to_owned(),
                StartFrom::Earliest => "earliest".to_owned(),
                StartFrom::Offset(offset) => offset.to_string(),
                StartFrom::Time(time) => duration::rfc3339(time),
            },
            ack_wait: delivery.ack_wait.as_secs_f64(),
            max_deliver: delivery.max_deliver,
            backoff: delivery.backoff.iter().map(Duration::as_secs_f64).collect(),
            filter: Filter::of(&delivery.filter),
            expires: delivery.lifetime().map(|lifetime| lifetime.as_secs_f64()),
            matched: subscription.matched.iter().map(ToString::to_string).collect(),
            pending: sum(|one| one.pending),
            in_flight: sum(|one| one.in_flight),
        }
    }
}

/// All durable subscriptions.
#[derive(Serialize, ToSchema)]
pub(super) struct Subscriptions {
    /// How many there are.
    count: usize,
    /// Each, ascending by id.
    subscriptions: Vec<Subscription>,
}

/// Lists the durable subscriptions.
#[utoipa::path(
    get, path = "/subscriptions", tag = "subscriptions",
    responses(
        (status = 200, description = "All of them", body = Subscriptions),
        (status = 503, description = "Try again", body = ProblemDocument),
    )
)]
pub(super) async fn list(State(face): State<Face>, query: Query) -> Result<Response, Problem> {
    query.end("")?;
    let view = face.0.node.view();
    let all = || view.subscriptions.values();
    let partitions = all().flat_map(|one| view.partitions_of(one)).map(|partition| partition.id);
    let partitions: BTreeSet<PartitionId> = partitions.collect();
    let held = face.figures(partitions.into_iter().collect()).await?;
    let subscriptions: Vec<_> = all().map(|one| Subscription::of(&view, &held, one)).collect();
    let count = subscriptions.len();
    Ok(json(StatusCode::OK, &Subscriptions { count, subscriptions }))
}

/// Shows one durable subscription.
#[utoipa::path(
    get, path = "/subscriptions/{id}", tag = "subscriptions",
    params(("id" = inline(forms::Name), Path, description = "The subscription")),
    responses(
        (status = 200, description = "The subscription", body = Subscription),
        (status = 404, description = "There is none of this id", body = ProblemDocument),
        (status = 503, description = "Try again", body = ProblemDocument),
    )
)]
pub(super) async fn one(
    State(face): State<Face>,
    id: Named,
    _: NoQuery,
) -> Result<Response, Problem> {
    describe(&face, id.parse()?).await
}

async fn describe(face: &Face, id: SubscriptionId) -> Result<Response, Problem> {
    let view = face.0.node.view();
    let subscription = view.subscriptions.get(&id).ok_or(Refused::NoSubscription(id))?;
    let partitions = view.partitions_of(subscription).map(|partition| partition.id);
    let held = face.figures(partitions.collect()).await?;
    Ok(json(StatusCode::OK, &Subscription::of(&view, &held, subscription)))
}

/// Changes the delivery settings of a subscription, which keeps its position.
#[utoipa::path(
    patch, path = "/subscriptions/{id}", tag = "subscriptions",
    params(("id" = inline(forms::Name), Path, description = "The subscription")),
    request_body = SubscriptionPatch,
    responses(
        (status = 200, description = "The changed subscription", body = Subscription),
        (status = 404, description = "There is none of this id", body = ProblemDocument),
        (status = 409, description = "It was re-created meanwhile, or a node is not upgraded yet",
            body = ProblemDocument),
        (status = "4XX", description = "Nothing was changed", body = ProblemDocument),
        (status = 503, description = "Try again", body = ProblemDocument),
        (status = 504, description = "Not known; ask again", body = ProblemDocument),
    )
)]
pub(super) async fn update(
    State(face): State<Face>,
    id: Named,
    _: NoQuery,
    request: HttpRequest,
) -> Result<Response, Problem> {
    let id: SubscriptionId = id.parse()?;
    if !face.0.node.view().subscriptions.contains_key(&id) {
        return Err(Refused::NoSubscription(id).into());
    }
    let held = face.read_body(request).await?;
    let patch = body::parse::<SubscriptionPatch>(&held.bytes)?.checked()?;
    face.change(ControlRequest::UpdateSubscription { id: id.clone(), patch }).await?;
    describe(&face, id).await
}

/// Something is gone.
#[derive(Serialize, ToSchema)]
pub(super) struct Deleted {
    /// Always `deleted`.
    status: &'static str,
    /// What was deleted.
    id: String,
}

impl Deleted {
    pub(super) fn named(id: impl ToString) -> Self {
        Self { status: "deleted", id: id.to_string() }
    }
}

/// Removes a durable subscription: where it was is forgotten.
#[utoipa::path(
    delete, path = "/subscriptions/{id}", tag = "subscriptions",
    params(("id" = inline(forms::Name), Path, description = "The subscription")),
    responses(
        (status = 200, description = "It is gone", body = Deleted),
        (status = 404, description = "There is none of this id", body = ProblemDocument),
        (status = 409, description = "It was made anew meanwhile", body = ProblemDocument),
        (status = 503, description = "It is still there; try again", body = ProblemDocument),
        (status = 504, description = "Not known; ask again", body = ProblemDocument),
    )
)]
pub(super) async fn delete(
    State(face): State<Face>,
    id: Named,
    _: NoQuery,
) -> Result<Response, Problem> {
    let id: SubscriptionId = id.parse()?;
    face.change(ControlRequest::Unsubscribe { id: id.clone() }).await?;
    Ok(json(StatusCode::OK, &Deleted::named(id)))
}

/// Messages of a subscription.
#[derive(Serialize, ToSchema)]
pub(super) struct Pulled {
    /// The messages, each with `attempt` and `ack_token`; none when the wait ended without any.
    messages: Vec<Message>,
}

/// Takes messages of a subscription; each comes again unless it is acknowledged in time.
#[utoipa::path(
    get, path = "/subscriptions/{id}/messages", tag = "subscriptions",
    params(
        ("id" = inline(forms::Name), Path, description = "The subscription"),
        ("max" = Option<usize>, Query, minimum = 1, maximum = 1000,
            description = "How many, 1 to 1000; 100 by default"),
        ("wait" = inline(Option<forms::SpanText>), Query,
            description = "How long to wait for the first one, up to 30s; not at all by default"),
    ),
    responses(
        (status = 200, description = "What there is", body = Pulled),
        (status = "4XX", description = "Malformed, or no such subscription",
            body = ProblemDocument),
        (status = 500, description = "Stored data is damaged", body = ProblemDocument),
        (status = 503, description = "Try again", body = ProblemDocument),
    )
)]
pub(super) async fn pull(
    State(face): State<Face>,
    id: Named,
    mut query: Query,
) -> Result<Response, Problem> {
    let id: SubscriptionId = id.parse()?;
    let (count_max, wait) = (query.max()?, query.wait()?);
    query.end("max, wait")?;
    let request = |wait| Request::Pull { subscription: id.clone(), count_max, wait };
    // A node that stops leases nothing that it might not deliver any more.
    let wait = if face.0.stopping.is_given() { Duration::ZERO } else { wait };
    let stopping = face.0.stopping.clone();
    let messages = tokio::select! {
        biased;
        response = face.ask(request(wait), wait) => answer::pulled(response)?,
        () = stopping.given(), if !wait.is_zero() => Vec::new(),
    };
    let scope = super::verdicts::scope(&face, &id);
    let messages = messages.iter().map(|one| Message::delivered_in(one, scope));
    let messages = messages.collect::<Result<_, _>>().map_err(fetch::damaged)?;
    Ok(json(StatusCode::OK, &Pulled { messages }))
}
