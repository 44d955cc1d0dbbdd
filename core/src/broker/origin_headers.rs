//! The headers that give the origin of a dead letter, and of its redriven copy.

use super::log::{ExtendedMessage, Record};
use crate::ids::{NUMBER_MAX, Offset, SubscriptionId, TopicName};

/// The header with `TOPIC/PARTITION/OFFSET` of the message that was first dead-lettered.
const REDRIVEN_FROM: &str = "Sprawl-Redriven-From";
/// The header with the connector that could not write the message.
pub const REDRIVEN_CONNECTOR: &str = "Sprawl-Redriven-Connector";
/// The header with the only subscription that receives a redriven message.
#[doc(hidden)]
pub const REDRIVEN_TO: &str = "Sprawl-Redriven-To";
/// The start of the id of every redriven message.
#[doc(hidden)]
pub const REDRIVEN_ID_PREFIX: &str = "redriven-";
/// The header with the subscription that could not process the message.
#[doc(hidden)]
pub const REDRIVEN_SUBSCRIPTION: &str = "Sprawl-Redriven-Subscription";
/// The prefix of the headers that describe the origin of a dead letter.
const ORIGIN_PREFIX: &str = "Sprawl-Dead-";
/// The header with the original topic.
pub const ORIGIN_TOPIC: &str = "Sprawl-Dead-Topic";
/// The header with the original partition.
pub const ORIGIN_PARTITION: &str = "Sprawl-Dead-Partition";
/// The header with the original offset.
const ORIGIN_OFFSET: &str = "Sprawl-Dead-Offset";
/// The header with the original TTL, which restarts on redrive.
pub const ORIGIN_TTL: &str = "Sprawl-Dead-Ttl";
/// The dead-letter headers that a redriven message keeps, with their new names: the original id, by
/// which consumers can deduplicate; the consumer that failed; and the producer and sequence.
/// The last two stay headers, because publishing with them would make the message a duplicate.
const RENAMED_HEADERS: [(&str, &str); 5] = [
    ("Sprawl-Dead-Id", "Sprawl-Redriven-Id"),
    ("Sprawl-Dead-Subscription", REDRIVEN_SUBSCRIPTION),
    ("Sprawl-Dead-Connector", REDRIVEN_CONNECTOR),
    ("Sprawl-Dead-Producer", "Sprawl-Redriven-Producer"),
    ("Sprawl-Dead-Sequence", "Sprawl-Redriven-Sequence"),
];

/// The partition and offset at which a message was first stored.
pub type Origin = (u32, Offset);

/// Returns the origin of a message of `topic`, if it was redriven.
#[must_use]
pub fn redriven_from(message: &ExtendedMessage, topic: &TopicName) -> Option<Origin> {
    let rest = header(message, REDRIVEN_FROM)?.strip_prefix(topic.as_str())?.strip_prefix('/')?;
    let (partition, offset) = rest.split_once('/')?;
    let offset = offset.parse::<u64>().ok().filter(|offset| *offset < NUMBER_MAX)?;
    Some((partition.parse().ok()?, Offset(offset)))
}

/// Returns the first header with this name, if its value is text.
#[must_use]
pub fn header<'a>(message: &'a ExtendedMessage, name: &str) -> Option<&'a str> {
    let (_, value) = message.headers.iter().find(|(one, _)| one == name)?;
    std::str::from_utf8(value.as_deref()?).ok()
}

/// Returns the value of `REDRIVEN_FROM`. A message that fails again keeps its first position.
#[must_use]
pub fn first_position(letter: &ExtendedMessage, topic: &TopicName) -> Option<String> {
    let (partition, offset) = redriven_from(letter, topic).or_else(|| failed_at(letter))?;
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

/// Whether a message was redriven to another subscription than `id` (rule S7b).
pub(super) fn is_for_other(record: &Record, id: &SubscriptionId) -> bool {
    // A consumer that publishes a result with the headers of its job gives it another id.
    if !record.may_have_id_prefix(REDRIVEN_ID_PREFIX) {
        return false;
    }
    let Ok(Some(message)) = record.message() else { return false };
    message.id.as_ref().is_some_and(|own| own.as_str().starts_with(REDRIVEN_ID_PREFIX))
        && header(&message, REDRIVEN_TO).is_some_and(|recipient| recipient != id.as_str())
}

fn failed_at(letter: &ExtendedMessage) -> Option<Origin> {
    let offset =
        header(letter, ORIGIN_OFFSET)?.parse::<u64>().ok().filter(|at| *at < NUMBER_MAX)?;
    Some((header(letter, ORIGIN_PARTITION)?.parse().ok()?, Offset(offset)))
}
