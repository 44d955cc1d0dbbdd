//! GET /topics/{topic}/messages: reads messages by offset, time or id, without a subscription.

use axum::body::{Body, to_bytes};
use axum::extract::State;
use axum::http::StatusCode;
#[cfg(not(madsim))]
use axum::response::IntoResponse as _;
use axum::response::Response;
use serde::Serialize;
use sprawl_core::broker::request::FetchFrom;
use sprawl_core::ids::{MessageId, Offset, TopicName};
use sprawl_core::small_limits::Limit;
use sprawl_server_formats::duration;
use sprawl_server_formats::duration::InvalidTime;
use sprawl_server_service::access::budget::BudgetShare;
use sprawl_server_service::messages::fetch::FetchRequest;
use sprawl_server_service::schemas::decoding::{DecodedPayload, encoded_payloads};
use sprawl_server_service::{Caller, Page, Service, ServiceError};
use utoipa::ToSchema;

use super::binary_read;
use crate::api::codec::format::ResponseFormat;
use crate::api::codec::query::{PathParam, Query};
use crate::api::codec::schema;
#[cfg(not(madsim))]
use crate::api::compress::ChargedTo;
use crate::api::json;
use crate::message::Message;
use crate::problem::{Kind, Problem};

/// The size that the read budget assumes for a message that has not been read yet.
const MESSAGE_BYTES_ESTIMATE: usize = 1 << 10;
/// The maximum number of messages of a read for which the budget has no room.
const REDUCED_COUNT_MAX: Limit<usize> = Limit::new(64, "reduced-read-messages", &[2, 8]);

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
        ("partition" = Option<u32>, Query, description = "Partition number. Defaults to 0"),
        ("offset" = inline(Option<schema::Position>), Query,
            description = "First offset to read. Defaults to 0"),
        ("partition_id" = inline(Option<schema::Position>), Query,
            description = "The `partition_id` of the previous response. The request fails with \
                 409 if the topic has been re-created since"),
        ("at" = Option<String>, Query, format = DateTime,
            description = "Start at the first message stored at or after this time, instead of \
                 at an offset"),
        ("id" = inline(Option<schema::Id>), Query,
            description = "Return only the message with this id, if it is still in the partition's \
                 deduplication window"),
        ("max" = Option<usize>, Query, minimum = 1, maximum = 1000,
            description = "Maximum number of messages, from 1 to 1000. Defaults to 100"),
        ("wait" = inline(Option<schema::SpanText>), Query,
            description = "Time to wait for the first message, up to 30s. Defaults to no wait"),
        ("zone" = Option<String>, Query,
            description = "The client's zone. A read by offset is served by an in-sync replica in \
                 that zone if there is one, and otherwise by the leader"),
        ("decode" = Option<bool>, Query,
            description = "If `true`, also decode the payloads that have a schema id"),
    ),
    responses(
        (status = 200, description = "The available messages, possibly none", body = Messages),
        (status = 409, description = "The offset is beyond the end, or the topic was re-created"),
        (status = "4XX", description = "The request is invalid, or the topic does not exist"),
        (status = 500, description = "Stored data is corrupt"),
        (status = 503),
    )
)]
pub(crate) async fn fetch(
    State(service): State<Service>,
    caller: Caller,
    topic: PathParam,
    mut query: Query,
    format: ResponseFormat,
) -> Result<Response, Problem> {
    let topic: TopicName = topic.topic(&service, &caller)?;
    let decode = parse_decode(&mut query, format)?;
    if let Some(id) = query.take("id") {
        let partition = query.optional("partition")?;
        query.finish_exclusive("id", "id, partition, decode")?;
        let id: MessageId = id.parse().map_err(|error| Problem::invalid("id", error))?;
        let page = service.messages().find_message(&caller, &topic, &id, partition).await?;
        return page_response(&service, &caller, format, decode, &topic, &page).await;
    }
    let partition = query.number("partition", 0)?;
    let from = match (query.take("at"), query.offset("offset")?) {
        (Some(at), None) => {
            let moment = duration::parse_time(&at);
            let malformed =
                |error: InvalidTime| Problem::new(Kind::Malformed, format!("at: {error}"));
            FetchFrom::Time(moment.map_err(malformed)?)
        }
        (None, offset) => FetchFrom::offset(offset.unwrap_or(Offset(0))),
        (Some(_), Some(_)) => {
            let detail = "at and offset cannot be used together";
            return Err(Problem::new(Kind::Impossible, detail));
        }
    };
    let partition_id: Option<u64> = query.optional("partition_id")?;
    let count_max = query.max()?;
    let wait = query.wait()?;
    let zone = query.take("zone");
    query.finish("partition, offset, at, id, max, wait, partition_id, zone, decode")?;
    let budget = service.read_budget().clone();
    let client = caller.share_key();
    let mut expected = budget.share(client);
    let count_max = reserve_read(&mut expected, count_max);
    if !wait.is_zero() {
        // Idle long polls would use up the budget.
        expected.resize(0);
    }
    let request =
        FetchRequest { topic: topic.clone(), partition, from, partition_id, count_max, wait };
    let mut share = budget.share(client);
    let page = service
        .messages()
        .fetch_in_zone(&caller, request, zone.as_deref(), Some(&mut share))
        .await?;
    service.monitoring().count_fetched(page.partition_id, &page.records);
    drop(expected);
    let response = page_response(&service, &caller, format, decode, &topic, &page).await?;
    #[cfg(not(madsim))]
    let response = (axum::Extension(ChargedTo { budget, client }), response).into_response();
    hold_until_sent(response, share).await
}

/// Reserves the expected size of a read, and returns the number of messages to read. Many reads
/// that start together would otherwise all hold a full page before the first one is counted.
fn reserve_read(share: &mut BudgetShare, count_max: usize) -> usize {
    let wanted = count_max * MESSAGE_BYTES_ESTIMATE;
    let reduced_max = REDUCED_COUNT_MAX.get();
    if share.grow_up_to(wanted) < wanted { count_max.min(reduced_max) } else { count_max }
}

/// Counts a response towards the read budget until the connection has written all of it.
async fn hold_until_sent(response: Response, share: BudgetShare) -> Result<Response, Problem> {
    let (head, body) = response.into_parts();
    // The body is one buffer, so this neither waits nor copies.
    let body = to_bytes(body, usize::MAX).await;
    let body = body.map_err(|error| Problem::new(Kind::Damaged, error.to_string()))?;
    Ok(Response::from_parts(head, Body::from(share.attach_to(body))))
}

async fn page_response(
    service: &Service,
    caller: &Caller,
    format: ResponseFormat,
    decode: bool,
    topic: &TopicName,
    page: &Page,
) -> Result<Response, Problem> {
    if format == ResponseFormat::Binary {
        return binary_read::fetch_response(topic, page);
    }
    let mut messages = Vec::with_capacity(page.records.len());
    for record in &page.records {
        messages.push(Message::of(topic, page.partition, record).map_err(corrupt_entry)?);
    }
    if decode {
        add_decoded(
            &mut messages,
            service.schemas().decode_payloads(caller, encoded_payloads(topic, &page.records)).await,
        );
    }
    let next_offset = page.next.0;
    let end_offset = page.end.0;
    let start_offset = page.start.0;
    let shown = Messages {
        messages,
        partition: page.partition,
        partition_id: page.partition_id.0,
        next_offset,
        start_offset,
        end_offset,
    };
    Ok(json(StatusCode::OK, &shown))
}

/// Removes and parses the `decode` parameter, which a binary batch has no fields for.
pub(crate) fn parse_decode(query: &mut Query, format: ResponseFormat) -> Result<bool, Problem> {
    let decode = query.boolean("decode")?;
    if decode && format == ResponseFormat::Binary {
        let detail = "decode: a binary batch cannot hold decoded payloads; accept application/json";
        return Err(Problem::new(Kind::Impossible, detail));
    }
    Ok(decode)
}

/// Adds to each message the result of decoding its payload, if it has one.
pub(crate) fn add_decoded<'a>(
    messages: impl IntoIterator<Item = &'a mut Message>,
    decoded: impl IntoIterator<Item = Option<DecodedPayload>>,
) {
    for (message, decoded) in messages.into_iter().zip(decoded) {
        if let Some(DecodedPayload { schema_id, json }) = decoded {
            message.set_decoded(schema_id, json);
        }
    }
}

/// Returns the problem for an entry that has a valid checksum but does not decode as a message.
pub(crate) fn corrupt_entry(error: sprawl_core::broker::log::BadEntry) -> Problem {
    ServiceError::from(error).into()
}
