//! The binary request and response bodies of POST /publish/batch.

use std::time::Duration;

use axum::http::StatusCode;
use axum::response::Response;
use bytes::Bytes;
use sprawl_core::ids::{MESSAGE_ID_BYTES_MAX, NAME_BYTES_MAX};
use sprawl_server_formats::binary_batch::{
    DecodeError, DecodeFault, PublishFailure, PublishItem, PublishReceipt, ResultsEncoder,
    decode_publish,
};
use sprawl_server_formats::duration::SPAN_MAX;
use sprawl_server_service::messages::admission::Permit;
use sprawl_server_service::messages::lanes::ClientLane;
use sprawl_server_service::messages::publish::{NewMessage, PreparedMessage};
use sprawl_server_service::{Caller, Service};

use super::publish::{Published, outcome};
use crate::api::codec::format::binary_response;
use crate::problem::{Kind, Problem, Stored};

/// The most bytes that are copied from a topic name. All items can share one name, so a huge one
/// must not be copied for each. Cut at a character boundary, the name is still too long.
const TOPIC_COPY_BYTES_MAX: usize = NAME_BYTES_MAX + 4;

/// Publishes the valid messages of a binary batch, and returns the outcome of every message.
///
/// # Errors
///
/// 400 if the body is malformed, and 413 if a count exceeds its limit. Nothing is stored then.
pub(super) async fn publish_all(
    service: &Service,
    caller: &Caller,
    permit: &Permit,
    lane: Option<&ClientLane>,
    body: &Bytes,
) -> Result<Vec<Result<Published, Problem>>, Problem> {
    let items = decode_publish(body).map_err(undecodable)?;
    let mut rejections = Vec::with_capacity(items.len());
    let mut messages = Vec::with_capacity(items.len());
    for (at, item) in items.into_iter().enumerate() {
        match prepare(service, caller, body, &item) {
            Ok(message) => {
                messages.push(message.in_lane(lane));
                rejections.push(None);
            }
            Err(problem) => {
                let id = item.id.filter(|id| id.len() <= MESSAGE_ID_BYTES_MAX);
                let id = id.map_or_else(|| service.generate_id(), str::to_owned);
                let problem = match problem.kind() {
                    Kind::Malformed => problem.about(&format!("message {}", at + 1)),
                    _ => problem,
                };
                rejections.push(Some(problem.of_publish(Some(id), Stored::No)));
            }
        }
    }
    let mut responses =
        service.messages().publish_batch(caller, permit, messages).await?.into_iter();
    let outcomes = rejections.into_iter().map(|rejection| match rejection {
        Some(problem) => Err(problem),
        None => outcome(responses.next().expect("every submitted message has a response")),
    });
    Ok(outcomes.collect())
}

/// Encodes the outcomes of a batch, whatever the format of its request.
pub(super) fn response(outcomes: &[Result<Published, Problem>]) -> Response {
    let mut encoder = ResultsEncoder::with_capacity(outcomes.len());
    let mut status = StatusCode::OK;
    for one in outcomes {
        match one {
            Ok(published) => encoder.push(&Ok(PublishReceipt {
                duplicate: published.duplicate,
                partition: published.partition,
                offset: published.offset,
                id: published.id.as_str(),
            })),
            Err(problem) => {
                status = StatusCode::MULTI_STATUS;
                let document = problem.document();
                encoder.push(&Err(PublishFailure {
                    status: document.status,
                    may_be_stored: document.stored == Some(Stored::Unknown),
                    id: document.id,
                    retry_after: document.retry_after,
                    problem_type: &document.kind,
                    title: document.title,
                    detail: document.detail,
                }));
            }
        }
    }
    binary_response(status, encoder.finish())
}

/// Validates an item that was decoded from `body`. The payload shares the buffer of `body`.
fn prepare(
    service: &Service,
    caller: &Caller,
    body: &Bytes,
    item: &PublishItem<'_>,
) -> Result<PreparedMessage, Problem> {
    let headers = item.headers.iter().map(|&(name, value)| (name.to_owned(), value.to_owned()));
    let message = NewMessage {
        topic: item.topic[..item.topic.floor_char_boundary(TOPIC_COPY_BYTES_MAX)].to_owned(),
        payload: body.slice_ref(item.payload),
        id: item.id.map(str::to_owned),
        key: item.key.map(str::to_owned),
        content_type: item.content_type.map(str::to_owned),
        headers: headers.collect(),
        ttl: item.ttl_ms.map(|millis| duration("ttl", millis)).transpose()?,
        delay: duration("delay", item.delay_ms.unwrap_or(0))?,
        priority: item.priority.map(u64::from),
        producer: item.sequence.map(|(producer, _)| producer.to_owned()),
        sequence: item.sequence.map(|(_, number)| number),
        expected_offset: item.expected_offset,
    };
    Ok(service.messages().prepare(caller, message)?)
}

/// Applies the limit that the JSON parser puts on durations.
fn duration(field: &str, millis: u64) -> Result<Duration, Problem> {
    let span = Duration::from_millis(millis);
    if span > SPAN_MAX {
        let detail = format!("{field}: invalid duration '{millis}ms': the maximum is 100 years");
        return Err(Problem::new(Kind::Malformed, detail));
    }
    Ok(span)
}

fn undecodable(error: DecodeError) -> Problem {
    let is_over_limit = matches!(error.fault, DecodeFault::TooMany { .. });
    Problem::new(if is_over_limit { Kind::TooLarge } else { Kind::Malformed }, error.to_string())
}
