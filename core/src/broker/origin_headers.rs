//! The headers that give the origin of a dead letter, and of its redriven copy.
//!
//! The headers of a redrive count only on a message whose id has the exact form of [`copy_id`].
//! A client may reuse such an id, as when it forwards a copy to another topic, but its message then
//! loses those headers. Kafka messages have no id.

use super::log::{Body, Message, REDRIVEN_ID_PREFIX, Record, is_copy_id_text, recipient_in};
pub use super::log::{REDRIVEN_TO, copy_id, is_copy_id};
use super::tombstone_copies::is_redundant_copy;
use crate::ids::{MessageId, NUMBER_MAX, Offset, PartitionId, TopicName};
use crate::zoo::is_planted;

/// The header with `TOPIC/PARTITION/OFFSET` of the message that was first dead-lettered.
pub const REDRIVEN_FROM: &str = "Sprawl-Redriven-From";
/// The headers that carry the conditions of a copy between nodes at feature level 10.
pub(crate) const REDRIVEN_INTO: &str = "Sprawl-Redriven-Into";
pub(crate) const REDRIVEN_DURING: &str = "Sprawl-Redriven-During";
/// The header with the connector that could not write the message.
pub const REDRIVEN_CONNECTOR: &str = "Sprawl-Redriven-Connector";
/// The header with the subscription that could not process the message.
pub const REDRIVEN_SUBSCRIPTION: &str = "Sprawl-Redriven-Subscription";
/// The prefix of the headers that describe the origin of a dead letter.
const ORIGIN_PREFIX: &str = "Sprawl-Dead-";
/// The header with the original topic.
pub const ORIGIN_TOPIC: &str = "Sprawl-Dead-Topic";
/// The header with the topic of a row that a job has rejected.
pub(crate) const SOURCE_TOPIC: &str = "sprawl-source-topic";
/// The header with the original partition.
pub const ORIGIN_PARTITION: &str = "Sprawl-Dead-Partition";
/// The header with the original offset.
const ORIGIN_OFFSET: &str = "Sprawl-Dead-Offset";
/// The header with the original id.
const ORIGIN_ID: &str = "Sprawl-Dead-Id";
/// The header with the connector that stored the dead letter.
const ORIGIN_CONNECTOR: &str = "Sprawl-Dead-Connector";
/// The header with the original TTL, which restarts on redrive.
pub const ORIGIN_TTL: &str = "Sprawl-Dead-Ttl";
/// The dead-letter headers that a redriven message keeps, with their new names: the original id, by
/// which consumers can deduplicate; the consumer that failed; and the producer and sequence.
/// The last two stay headers, because publishing with them would make the message a duplicate.
const RENAMED_HEADERS: [(&str, &str); 5] = [
    (ORIGIN_ID, "Sprawl-Redriven-Id"),
    ("Sprawl-Dead-Subscription", REDRIVEN_SUBSCRIPTION),
    (ORIGIN_CONNECTOR, REDRIVEN_CONNECTOR),
    ("Sprawl-Dead-Producer", "Sprawl-Redriven-Producer"),
    ("Sprawl-Dead-Sequence", "Sprawl-Redriven-Sequence"),
];

/// The partition and offset at which a message was first stored.
pub type Origin = (u32, Offset);

/// Returns the origin of a message of `topic`, if it was redriven.
#[must_use]
pub fn redriven_from(message: &Message, topic: &TopicName) -> Option<Origin> {
    if is_copy_id(message.id.as_ref()) { parse_redriven_from(message, topic) } else { None }
}

/// Removes the headers by which a client's message would pass for the copy of a dead letter.
pub fn remove_redrive_headers<V>(id: Option<&MessageId>, headers: &mut Vec<(String, V)>) {
    if is_copy_id(id) {
        let reserved = [REDRIVEN_TO, REDRIVEN_FROM, REDRIVEN_INTO, REDRIVEN_DURING];
        headers.retain(|(name, _)| !reserved.contains(&name.as_str()));
    }
}

/// Returns the first header with this name, if its value is text.
#[must_use]
pub fn header<'a>(message: &'a Message, name: &str) -> Option<&'a str> {
    let (_, value) = message.headers.iter().find(|(one, _)| one == name)?;
    std::str::from_utf8(value.as_deref()?).ok()
}

/// Returns the topics from which the headers say that a message was copied: as a dead letter, as a
/// row that a job has rejected, or by a redrive. A client can set these headers too.
pub fn origin_topics(message: &Message) -> impl Iterator<Item = TopicName> + '_ {
    let values = [ORIGIN_TOPIC, SOURCE_TOPIC, REDRIVEN_FROM].map(|name| header(message, name));
    let names = values.into_iter().flatten().filter_map(|value| value.split('/').next());
    names.filter_map(|name| TopicName::parse_any(name).ok())
}

/// Returns the value of `REDRIVEN_FROM`. A message that fails again keeps its first position.
#[must_use]
pub fn first_position(letter: &Message, topic: &TopicName) -> Option<String> {
    // A connector's letter has no id of its original, and has the header only if that was a copy.
    let was_copy = header(letter, ORIGIN_ID).is_some_and(is_copy_id_text)
        || header(letter, ORIGIN_CONNECTOR).is_some();
    let earlier = if was_copy { parse_redriven_from(letter, topic) } else { None };
    let (partition, offset) = earlier.or_else(|| failed_at(letter))?;
    Some(format!("{topic}/{partition}/{offset}"))
}

/// Renames the dead-letter headers that a redriven message keeps, and removes the others.
pub fn restore_headers<V>(headers: &mut Vec<(String, V)>, from: Option<V>) {
    headers.retain(|(name, _)| name != REDRIVEN_TO);
    headers.retain(|(name, _)| RENAMED_HEADERS.iter().all(|(_, new)| name != new));
    for (name, _) in &mut *headers {
        if let Some((_, new)) = RENAMED_HEADERS.iter().find(|(old, _)| name == old) {
            *name = (*new).to_owned();
        }
    }
    headers.retain(|(name, _)| !name.starts_with(ORIGIN_PREFIX) && name != REDRIVEN_FROM);
    headers.extend(from.map(|position| (REDRIVEN_FROM.to_owned(), position)));
}

/// Returns the value of [`REDRIVEN_TO`] for a connector. No subscription can have it as its id.
#[must_use]
pub fn connector_recipient(name: &str) -> String {
    format!("connectors/{name}")
}

/// Whether a message is a copy for another consumer than `reader` (rule S7b). A reader that stores
/// no dead letters, such as a job, has no name.
#[must_use]
pub fn is_for_other(record: &Record, reader: Option<&str>) -> bool {
    // The redundant copy of a tombstone is for no such reader (rule V13).
    if is_redundant_copy(record) {
        return true;
    }
    recipient(record).is_some_and(|recipient| Some(recipient.as_str()) != reader)
        && !is_planted("copy-reaches-every-consumer")
}

/// Returns the only consumer for which a message is meant, if it is such a copy.
pub(super) fn recipient(record: &Record) -> Option<String> {
    if !record.may_have_id_prefix(REDRIVEN_ID_PREFIX) {
        return None;
    }
    recipient_in(&record.message().ok()??).map(str::to_owned)
}

/// Returns the topic to which a copy was redriven. Release 0.3.0 stored a copy with its headers
/// when a client forwarded it, so this can be another topic than the one that has the message.
pub(super) fn redriven_topic(copy: &Record) -> Option<TopicName> {
    let message = copy.message().ok()??;
    let (topic, _position) = header(&message, REDRIVEN_FROM)?.split_once('/')?;
    TopicName::parse_any(topic).ok()
}

/// Returns a copy of `partition` as one that is meant for every consumer.
pub(super) fn without_recipient(record: &Record, partition: PartitionId) -> Record {
    let Ok(Some(mut message)) = record.message() else { return record.clone() };
    message.headers.retain(|(name, _)| name != REDRIVEN_TO);
    Record::seal(partition, *record.header(), &Body::Message(message))
}

fn parse_redriven_from(message: &Message, topic: &TopicName) -> Option<Origin> {
    let rest = header(message, REDRIVEN_FROM)?.strip_prefix(topic.as_str())?.strip_prefix('/')?;
    let (partition, offset) = rest.split_once('/')?;
    let offset = offset.parse::<u64>().ok().filter(|offset| *offset < NUMBER_MAX)?;
    Some((partition.parse().ok()?, Offset(offset)))
}

fn failed_at(letter: &Message) -> Option<Origin> {
    let offset =
        header(letter, ORIGIN_OFFSET)?.parse::<u64>().ok().filter(|at| *at < NUMBER_MAX)?;
    Some((header(letter, ORIGIN_PARTITION)?.parse().ok()?, Offset(offset)))
}
