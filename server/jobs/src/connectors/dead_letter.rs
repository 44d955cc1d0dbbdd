//! The dead letters of connectors.

use bytes::Bytes;
use sprawl_core::broker::log::Message;
use sprawl_core::broker::origin_headers::{REDRIVEN_FROM, is_copy_id};
use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::{Offset, TopicName};
use sprawl_core::tasks::connectors::{OutboxMessage, RejectedCommit};
use sprawl_server_service::schemas::required_subject;

use super::definition::Definition;
use super::interruption::Interruption;

/// The start of the names of the headers that describe a dead letter.
const HEADER_PREFIX: &str = "Sprawl-Dead-";
/// The maximum size of the key and headers that a dead letter keeps when it loses its payload.
const TRUNCATED_BYTES_MAX: usize = 64 << 10;

/// Builds the dead letter of a message. `origin` is the partition and offset of a sink's message.
///
/// A message that is too large for the dead-letter topic is stored without its payload, because it
/// would otherwise block the connector.
pub(super) fn dead_letter(
    definition: &Definition,
    mut message: Message,
    reason: &str,
    origin: Option<(u32, Offset)>,
    view: &View,
) -> Result<OutboxMessage, Interruption> {
    let topic = definition.settings.dead_letter_topic.clone();
    check_accepts_any_payload(view, &topic).map_err(Interruption::fatal)?;
    let mut headers = vec![header("Reason", reason), header("Connector", definition.name())];
    if let Some((partition, offset)) = origin {
        let topic = header("Topic", &definition.settings.topic);
        headers.extend([topic, header("Partition", partition), header("Offset", offset)]);
    }
    message.headers.retain(|(name, _)| !name.starts_with(HEADER_PREFIX));
    if !is_copy_id(message.id.as_ref()) {
        // The letter has no id, so a redrive could not tell that a client has set this header.
        message.headers.retain(|(name, _)| name != REDRIVEN_FROM);
    }
    message.headers.extend_from_slice(&headers);
    // The letter is appended, so only a null payload keeps it a tombstone for a redrive.
    let source = view.topics.get(&definition.settings.topic);
    if message.is_tombstone() && source.is_some_and(|found| found.config.compaction) {
        message.payload = None;
    }
    message.is_published = false;
    message.sequence = None;
    let mut letter = OutboxMessage { topic, message };
    if let Err(RejectedCommit::MessageTooLarge(..)) = letter.check(view) {
        // Not `None`, which would delete the key in a compacted topic.
        let payload = letter.message.payload.replace(Bytes::new());
        letter.message.content_type = None;
        if letter.bytes() > TRUNCATED_BYTES_MAX {
            letter.message.key = None;
            letter.message.headers = headers;
        }
        letter.message.headers.push(header("Truncated", payload.map_or(0, |bytes| bytes.len())));
    }
    Ok(letter)
}

/// Checks that a topic requires no schema. The outbox would bypass its validation.
pub(super) fn check_accepts_any_payload(view: &View, topic: &TopicName) -> Result<(), String> {
    let Some(subject) = required_subject(view, topic) else { return Ok(()) };
    Err(format!(
        "topic \"{topic}\" requires a schema of the subject \"{subject}\", so a connector cannot \
         publish to it"
    ))
}

fn header(name: &str, value: impl ToString) -> (String, Option<Bytes>) {
    (format!("{HEADER_PREFIX}{name}"), Some(value.to_string().into()))
}
