//! The binary responses to a fetch and to a pull.

use std::fmt::Write as _;

use axum::http::StatusCode;
use axum::response::Response;
use sprawl_core::broker::log::{BadEntry, Record};
use sprawl_core::broker::request::ClientToken;
use sprawl_core::ids::{MessageId, Priority, TopicName};
use sprawl_server_formats::binary_batch::{FetchPosition, MessagesEncoder, StoredMessage};
use sprawl_server_service::messages::consumer::Deliveries;
use sprawl_server_service::{Page, ServiceError};

use crate::api::codec::format::binary_response;
use crate::problem::Problem;

/// Approximate size that a message adds to its log entry, for preallocating the response.
const EXTRA_BYTES: usize = 128;

/// Encodes the result of a fetch.
///
/// # Errors
///
/// 500 if an entry is corrupt.
pub(super) fn fetch_response(topic: &TopicName, page: &Page) -> Result<Response, Problem> {
    let position = FetchPosition {
        partition: page.partition,
        partition_id: page.partition_id.0,
        next_offset: page.next.0,
        start_offset: page.start.0,
        end_offset: page.end.0,
    };
    let capacity = page.records.iter().map(|record| record.len() + EXTRA_BYTES).sum();
    let mut encoder = MessagesEncoder::fetch(position, capacity);
    for record in &page.records {
        push(&mut encoder, topic, page.partition, record, None).map_err(ServiceError::from)?;
    }
    Ok(binary_response(StatusCode::OK, encoder.finish()))
}

/// Encodes the result of a pull.
///
/// # Errors
///
/// 500 if an entry is corrupt.
pub(crate) fn pull_response(deliveries: &Deliveries) -> Result<Response, Problem> {
    let capacity = deliveries.messages.iter().map(|one| one.record.len() + EXTRA_BYTES).sum();
    let mut encoder = MessagesEncoder::pull(deliveries.generation.map(|known| known.0), capacity);
    let mut ack_token = String::new();
    for one in &deliveries.messages {
        let token = ClientToken { token: one.token, scope: deliveries.scope };
        ack_token.clear();
        write!(ack_token, "{token}").expect("writing to a string cannot fail");
        let delivery = Some((one.token.attempt_number(), ack_token.as_str()));
        push(&mut encoder, &one.topic, one.partition, &one.record, delivery)
            .map_err(ServiceError::from)?;
    }
    Ok(binary_response(StatusCode::OK, encoder.finish()))
}

/// Appends the message in a log entry. `delivery` is the attempt and the ack token of a pull.
fn push(
    encoder: &mut MessagesEncoder,
    topic: &TopicName,
    partition: u32,
    record: &Record,
    delivery: Option<(u32, &str)>,
) -> Result<(), BadEntry> {
    let header = record.header();
    let Some(message) = record.message()? else {
        return Err(BadEntry::Malformed("expected a message, found a control record".to_owned()));
    };
    let headers = message.headers.iter();
    let timing = header.timing;
    encoder.push(&StoredMessage {
        partition,
        offset: header.offset.0,
        timestamp: header.time.0,
        topic: topic.as_str(),
        deliver_at: (timing.due.0 > 0).then_some(timing.due.0),
        expires_at: timing.expires.map(|time| time.0),
        priority: (timing.priority != Priority::NORMAL).then_some(timing.priority.number()),
        delivery,
        id: message.id.as_ref().map(MessageId::as_str),
        key: message.key.as_deref(),
        content_type: message.content_type.as_deref(),
        headers: headers.map(|(name, value)| (name.as_str(), value.as_deref())).collect(),
        sequence: message.sequence.as_ref().map(|one| (one.producer.as_str(), one.number)),
        create_time: message.created.map(|time| time.0),
        payload: message.payload.as_deref(),
    });
    Ok(())
}
