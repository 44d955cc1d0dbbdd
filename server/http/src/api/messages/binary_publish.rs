//! The binary request and response bodies of POST /publish/batch.

use std::time::Duration;

use axum::http::StatusCode;
use axum::response::Response;
use bytes::Bytes;
use sprawl_core::ids::MESSAGE_ID_BYTES_MAX;
use sprawl_server_formats::binary_batch::{
    DecodeError, DecodeFault, PublishFailure, PublishItem, PublishReceipt, ResultsEncoder,
    decode_publish,
};
use sprawl_server_formats::duration::SPAN_MAX;
use sprawl_server_service::messages::lanes::ClientLane;
use sprawl_server_service::messages::prepare::{NewMessage, PreparedMessage, Preparer};
use sprawl_server_service::{Caller, Service};

use super::prepared_batch::{Outcome, PreparedBatch};
use crate::api::codec::body::BufferedBody;
use crate::api::codec::format::binary_response;
use crate::problem::{Kind, Problem, Stored};

/// Validates the messages of a binary batch.
///
/// # Errors
///
/// 400 if the body is malformed, 413 if a count exceeds its limit, and 429 if the client has no
/// room for the decoded messages.
pub(super) fn prepare_all(
    service: &Service,
    caller: &Caller,
    lane: Option<ClientLane>,
    BufferedBody { bytes: body, reservation }: &mut BufferedBody,
) -> Result<PreparedBatch, Problem> {
    let items = decode_publish(body).map_err(undecodable)?;
    reservation.cover_messages(items.len())?;
    let mut preparer = service.messages().preparer(caller);
    let mut batch = PreparedBatch::with_capacity(items.len(), lane);
    for item in &items {
        batch.push(prepare(&mut preparer, body, item), || {
            let id = item.id.filter(|id| id.len() <= MESSAGE_ID_BYTES_MAX);
            Some(id.map_or_else(|| service.generate_id(), str::to_owned))
        });
    }
    Ok(batch)
}

/// Encodes the outcomes of a batch, whatever the format of its request.
pub(super) fn response(outcomes: &[Outcome]) -> Response {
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
    preparer: &mut Preparer<'_>,
    body: &Bytes,
    item: &PublishItem<'_>,
) -> Result<PreparedMessage, Problem> {
    let headers = item.headers.iter().map(|&(name, value)| (name.to_owned(), value.to_owned()));
    let message = NewMessage {
        topic: item.topic,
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
    Ok(preparer.prepare(message)?)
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
