//! GET /topics/{topic}/messages: reads messages by offset, time or id, without a subscription.

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use serde::Serialize;
use sprawl_core::broker::request::FetchFrom;
use sprawl_core::ids::{MessageId, Offset, TopicName};
use utoipa::ToSchema;

use crate::api::codec::query::{Named, Query};
use crate::api::codec::schema;
use crate::api::json;
use crate::duration;
use crate::duration::BadMoment;
use crate::message::Message;
use crate::problem::{Kind, Problem, ProblemDocument};
use crate::service::fetch::FetchRequest;
use crate::service::{Caller, Page, Service, ServiceError};

/// Messages of one partition, in offset order.
#[derive(Serialize, ToSchema)]
pub(crate) struct Messages {
    /// The messages. Empty if there are none at or after `offset`.
    messages: Vec<Message>,
    /// Partition number within the topic.
    partition: u32,
    /// Unique partition id. It changes when the topic is deleted and created again.
    partition_id: u64,
    /// Offset to pass in the next request.
    next_offset: u64,
    /// First offset that the partition retains.
    start_offset: u64,
    /// Offset that the next published message will get.
    end_offset: u64,
}

/// Reads messages from a partition, without a subscription.
#[utoipa::path(
    get, path = "/topics/{topic}/messages", tag = "messages",
    params(
        ("topic" = inline(schema::Name), Path, description = "The topic"),
        ("partition" = Option<u32>, Query, description = "Its number; 0 by default"),
        ("offset" = inline(Option<schema::Position>), Query,
            description = "The first offset wanted; 0 by default"),
        ("partition_id" = inline(Option<schema::Position>), Query,
            description = "From the previous response; 409 if the topic was created again since"),
        ("at" = Option<String>, Query, format = DateTime,
            description = "Instead of an offset: from the first message of this time or later"),
        ("id" = inline(Option<schema::Id>), Query,
            description = "The one message of this id, while its partition remembers it"),
        ("max" = Option<usize>, Query, minimum = 1, maximum = 1000,
            description = "How many, 1 to 1000; 100 by default"),
        ("wait" = inline(Option<schema::SpanText>), Query,
            description = "How long to wait for the first one, up to 30s; not at all by default"),
    ),
    responses(
        (status = 200, description = "What there is", body = Messages),
        (status = 409, description = "The offset is beyond the end, or the topic was created again",
            body = ProblemDocument),
        (status = "4XX", description = "Malformed, or no such topic", body = ProblemDocument),
        (status = 500, description = "Stored data is damaged", body = ProblemDocument),
        (status = 503, description = "Try again", body = ProblemDocument),
    )
)]
pub(crate) async fn fetch(
    State(service): State<Service>,
    caller: Caller,
    topic: Named,
    mut query: Query,
) -> Result<Response, Problem> {
    let topic: TopicName = topic.parse()?;
    if let Some(id) = query.take("id") {
        let partition = query.optional("partition")?;
        query.alone("id", "id, partition")?;
        let id: MessageId =
            id.parse().map_err(|error| Problem::new(Kind::Impossible, format!("id: {error}")))?;
        return page(&topic, &service.find_message(&caller, &topic, &id, partition).await?);
    }
    let partition = query.number("partition", 0)?;
    let from = match (query.take("at"), query.position("offset")?) {
        (Some(at), None) => {
            let moment = duration::moment(&at);
            let malformed =
                |error: BadMoment| Problem::new(Kind::Malformed, format!("at: {error}"));
            FetchFrom::Time(moment.map_err(malformed)?)
        }
        (None, offset) => FetchFrom::Offset(offset.unwrap_or(Offset(0))),
        (Some(_), Some(_)) => {
            let detail = "at and offset are both given; give one";
            return Err(Problem::new(Kind::Impossible, detail));
        }
    };
    let partition_id: Option<u64> = query.optional("partition_id")?;
    let (count_max, wait) = (query.max()?, query.wait()?);
    query.end("partition, offset, at, id, max, wait, partition_id")?;
    let request =
        FetchRequest { topic: topic.clone(), partition, from, partition_id, count_max, wait };
    page(&topic, &service.fetch(&caller, request).await?)
}

fn page(topic: &TopicName, page: &Page) -> Result<Response, Problem> {
    let messages = page.records.iter().map(|record| Message::of(topic, page.partition, record));
    let messages = messages.collect::<Result<_, _>>().map_err(damaged)?;
    let (next_offset, end_offset, start_offset) = (page.next.0, page.end.0, page.start.0);
    let (partition, partition_id) = (page.partition, page.partition_id.0);
    let shown =
        Messages { messages, partition, partition_id, next_offset, start_offset, end_offset };
    Ok(json(StatusCode::OK, &shown))
}

/// Returns the problem for an entry that has a valid checksum but does not decode as a message.
pub(crate) fn damaged(error: sprawl_core::broker::log::BadEntry) -> Problem {
    ServiceError::from(error).into()
}
