//! POST /subscribe: a durable subscription, whose beginning is fixed before the answer.

use axum::extract::{Request as HttpRequest, State};
use axum::http::StatusCode;
use axum::response::Response;
use serde::{Deserialize, Serialize};
use sprawl_core::cluster::metadata::View;
use sprawl_core::cluster::pattern::TopicPattern;
use sprawl_core::cluster::subscription::{SUBSCRIPTION_TOPICS_MAX, StartFrom};
use sprawl_core::cluster::topic::DEAD_LETTERS;
use sprawl_core::ids::SubscriptionId;
use sprawl_core::machine::{ControlRequest, ControlResponse};
use utoipa::ToSchema;

use super::bounded_list::BoundedList;
use super::configuration::given;
use super::delivery_settings::{Backoff, SubscriptionPatch, impossible};
use super::filter::Filter;
use super::query::NoQuery;
use super::start_position::{self, StartText};
use super::{ANSWER_WAIT_MAX, Face, body, forms, json, whole};
use crate::duration::Span;
use crate::problem::{Kind, Problem, ProblemDocument};

/// A subscription to make.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Subscribe {
    /// Names and patterns of topics: `*` stands for one level, a last `>` for the rest. Plainly
    /// named topics that do not exist are made; those that a pattern means are received when they
    /// come.
    #[schema(value_type = Vec<forms::Pattern>, inline, min_items = 1, max_items = 1000)]
    topics: BoundedList<String, SUBSCRIPTION_TOPICS_MAX>,
    /// Names the subscription; the same id again is the same one. The node makes one if none.
    #[serde(default)]
    #[schema(value_type = Option<forms::Name>, inline)]
    id: Option<String>,
    /// `latest` (by default), `earliest`, an offset up to the end, or a past time as RFC 3339.
    #[serde(default)]
    #[schema(value_type = forms::Beginning, inline, required = false)]
    from: Option<StartText>,
    /// How long a delivered message may stay unacknowledged before it comes again; 30s by default.
    #[serde(default)]
    #[schema(value_type = Option<forms::Span>, inline)]
    ack_wait: Option<Span>,
    /// How often a message is delivered at most before it becomes a dead letter; 5 by default.
    #[serde(default, deserialize_with = "whole::whole")]
    #[schema(minimum = 1, maximum = 10_000)]
    max_deliver: Option<u64>,
    /// The pauses before the second delivery, the third, and so on; the last one stays. None by
    /// default.
    #[serde(default)]
    #[schema(value_type = Option<Vec<forms::Span>>, inline)]
    backoff: Option<Backoff>,
    /// Which messages it receives; all by default.
    #[serde(default)]
    filter: Option<Filter>,
    /// For how long nobody may use it before it is removed; 7d by default, `null` is never.
    #[serde(default, deserialize_with = "given")]
    #[schema(value_type = Option<forms::Span>, inline)]
    expires: Option<Option<Span>>,
}

/// The subscription exists.
#[derive(Serialize, ToSchema)]
pub(super) struct Subscribed {
    /// Always `subscribed`.
    status: &'static str,
    /// The subscription's id.
    id: String,
    /// The node that answered.
    node_id: String,
    /// What it receives.
    topics: Vec<String>,
}

/// Makes a durable subscription, or finds it again.
#[utoipa::path(
    post, path = "/subscribe", tag = "subscriptions", request_body = Subscribe,
    responses(
        (status = 200, description = "It exists, and its beginning is fixed", body = Subscribed),
        (status = 409, description = "It differs from the existing one, or a limit is reached",
            body = ProblemDocument),
        (status = "4XX", description = "Nothing was made", body = ProblemDocument),
        (status = 503, description = "Nothing was made; try again", body = ProblemDocument),
        (status = 504, description = "Not known; subscribe again under the same id",
            body = ProblemDocument),
    )
)]
pub(super) async fn subscribe(
    State(face): State<Face>,
    _: NoQuery,
    request: HttpRequest,
) -> Result<Response, Problem> {
    let held = face.read_body(request).await?;
    let asked: Subscribe = body::parse(&held.bytes)?;
    let id: SubscriptionId = asked
        .id
        .unwrap_or_else(|| face.0.mint.id())
        .parse()
        .map_err(|error| impossible("id", &error))?;
    let topics = topics(&face, &asked.topics.0)?;
    let from = asked.from.map_or(Ok(StartFrom::Latest), StartText::parse)?;
    // Here `null` is the same as omitting a field, except for `expires`.
    let settings = SubscriptionPatch {
        ack_wait: asked.ack_wait.map(Some),
        max_deliver: asked.max_deliver.map(Some),
        backoff: asked.backoff.map(Some),
        filter: asked.filter.map(Some),
        expires: asked.expires,
    };
    let delivery = settings.checked()?;
    if !face.0.node.view().subscriptions.contains_key(&id) {
        start_position::check(&face, from, &topics).await?;
    }
    let request = ControlRequest::Subscribe { id: id.clone(), topics, from, delivery };
    let answered = tokio::time::timeout(ANSWER_WAIT_MAX, face.0.node.control(request)).await;
    match answered.unwrap_or(ControlResponse::Unknown) {
        ControlResponse::Subscribed { topics } => {
            let subscribed = Subscribed {
                status: "subscribed",
                id: id.into(),
                node_id: face.node_id().to_owned(),
                topics: topics.into_iter().map(String::from).collect(),
            };
            Ok(json(StatusCode::OK, &subscribed))
        }
        ControlResponse::Done | ControlResponse::Status(_) => {
            panic!("a subscription was answered in another kind")
        }
        ControlResponse::Refused(refused) => Err(refused.into()),
        ControlResponse::Unknown => Err(not_started(&face.0.node.view(), &id)),
    }
}

/// The error for a timeout. It names the partition if one without a leader is the cause.
fn not_started(view: &View, id: &SubscriptionId) -> Problem {
    let mut partitions =
        view.subscriptions.get(id).into_iter().flat_map(|one| view.partitions_of(one));
    let Some(down) = partitions.find(|partition| view.is_leaderless(partition)) else {
        return Problem::outcome_unknown();
    };
    let detail = format!(
        "subscription '{id}' exists and can be pulled from, but its start in partition {} of topic \
         '{}' is not fixed until that partition has a leader; subscribe again under the same id",
        down.number, down.topic
    );
    Problem::new(Kind::OutcomeUnknown, detail)
}

fn topics(face: &Face, names: &[String]) -> Result<Vec<TopicPattern>, Problem> {
    if !(1..=SUBSCRIPTION_TOPICS_MAX).contains(&names.len()) {
        let why = format!("a subscription names 1 to {SUBSCRIPTION_TOPICS_MAX} of them");
        return Err(impossible("topics", &why));
    }
    let view = face.0.node.view();
    let pattern = |name: &String| {
        let pattern: TopicPattern =
            name.parse().map_err(|error| impossible("topics", &format!("'{name}': {error}")))?;
        // Nobody but the system makes its topics; those for dead letters may be awaited.
        let others = pattern.plain().is_some_and(|topic| {
            let awaited = topic.as_str().split('.').next() == Some(DEAD_LETTERS);
            topic.is_system() && !awaited && !view.topics.contains_key(&topic)
        });
        if others {
            let why = format!("'{name}': names that begin with '_' are the system's own");
            return Err(impossible("topics", &why));
        }
        Ok(pattern)
    };
    names.iter().map(pattern).collect()
}
