//! The gRPC representation of a stored message.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message as _;
use sprawl_core::broker::log::{self, Record};
use sprawl_core::broker::request::{ClientToken, Delivered};
use sprawl_core::ids::TopicName;
use sprawl_proto::v1 as pb;
use sprawl_server_service::ServiceError;
use sprawl_server_service::messages::consumer::Deliveries;

use crate::fields::timestamp;

/// The size of the messages in one response, unless the first alone is larger. Clients accept 4 MiB
/// by default.
const RESPONSE_BYTES_MAX: usize = (4 << 20) - (64 << 10);

/// Converts a log entry that was fetched without a subscription.
pub(crate) fn fetched(
    topic: &TopicName,
    partition: u32,
    record: &Record,
) -> Result<pb::Message, ServiceError> {
    let Some(message) = record.message()? else {
        let detail = "stored data is corrupt: expected a message, found a control record";
        return Err(ServiceError::Corrupt(detail.to_owned()));
    };
    let header = record.header();
    let timing = header.timing;
    Ok(pb::Message {
        topic: topic.to_string(),
        partition,
        offset: header.offset.0,
        timestamp: Some(timestamp(header.time)),
        deliver_at: (timing.due.0 > 0).then(|| timestamp(timing.due)),
        expires_at: timing.expires.map(timestamp),
        priority: timing.priority.number().into(),
        ..content(message)
    })
}

/// Converts leased messages, in order.
pub(crate) fn delivered(deliveries: &Deliveries) -> Result<Vec<pb::Message>, ServiceError> {
    let convert = |Delivered { topic, partition, record, token }: &Delivered| {
        let ack_token = ClientToken { token: *token, scope: deliveries.scope }.to_string();
        let message = fetched(topic, *partition, record)?;
        Ok(pb::Message { attempt: token.attempt_number(), ack_token, ..message })
    };
    deliveries.messages.iter().map(convert).collect()
}

/// Returns the number of leading messages that fit into one response: at least one, if any.
pub(crate) fn count_fitting(messages: &[pb::Message]) -> usize {
    let mut bytes = 0;
    let beyond = messages.iter().position(|message| {
        bytes += message.encoded_len();
        bytes > RESPONSE_BYTES_MAX
    });
    beyond.map_or(messages.len(), |at| at.max(1))
}

fn content(message: log::Message) -> pb::Message {
    let (key, binary_key) = match message.key.map(|key| String::from_utf8(key.into())) {
        Some(Ok(key)) => (Some(key), None),
        Some(Err(error)) => (None, Some(Bytes::from(error.into_bytes()))),
        None => (None, None),
    };
    pb::Message {
        id: message.id.map(|id| id.to_string()).unwrap_or_default(),
        null_payload: message.payload.is_none(),
        payload: message.payload.unwrap_or_default(),
        key,
        binary_key,
        content_type: message.content_type,
        create_time: message.created.map(timestamp),
        sequence: message.sequence.as_ref().map(|sequence| sequence.number),
        producer: message.sequence.map(|sequence| sequence.producer.into()),
        ..with_headers(message.headers)
    }
}

fn with_headers(all: Vec<(String, Option<Bytes>)>) -> pb::Message {
    let texts = all.iter().filter_map(|(name, value)| Some((name.clone(), text(value.as_ref()?)?)));
    let headers: BTreeMap<_, _> = texts.collect();
    let listed = if headers.len() < all.len() { all } else { Vec::new() };
    let header_list = listed.into_iter().map(|(name, value)| pb::Header { name, value }).collect();
    pb::Message { headers, header_list, ..pb::Message::default() }
}

fn text(bytes: &Bytes) -> Option<String> {
    std::str::from_utf8(bytes).ok().map(str::to_owned)
}
