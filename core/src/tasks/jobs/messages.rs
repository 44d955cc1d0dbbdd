//! The messages that a job writes to its output and errors topics.
//!
//! # F2g. Only an errors topic below `_dead` gets the content of rows
//!
//! Reading such a topic takes a grant that spells out `_dead`. Any other errors topic gets a row's
//! reason and position, but not its message or the text of its error, which may quote values.
//!
//! *Without it:* a reader of `public.>` gets the columns that a job leaves out of
//! `public.people`, from `public.people.errors`.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::definition::JobDefinition;
use crate::broker::log::Message;
use crate::broker::origin_headers::SOURCE_TOPIC;
use crate::cluster::layout::KeyOwners;
use crate::cluster::metadata::View;
use crate::ids::{IdHash, TopicName};
use crate::mqtt_topic::RETAIN;
use crate::streams::{Output, RESULT_BYTES_MAX, Rejected, ResultRow};
use crate::tasks::runtime::TopicPartition;
use crate::time::WallTime;
use crate::zoo::is_planted;

const JSON: &str = "application/json";
/// The maximum length of the text of an error, in characters.
const ERROR_CHARS_MAX: usize = 300;
/// The text that stands for an error outside `_dead`.
const WITHHELD_ERROR: &str = "the row and its error are left out; to get them, give the job an \
                              errors_topic that starts with _dead.";

/// Returns the size of the largest payload that a job writes to a topic.
pub(super) fn payload_bytes_max(view: &View, topic: &TopicName) -> usize {
    let limit = view.topics.get(topic).and_then(|topic| topic.config.message_bytes_max);
    limit.map_or(RESULT_BYTES_MAX, |limit| RESULT_BYTES_MAX.min(limit as usize))
}

/// Returns the messages of a step for each destination, in order.
pub(super) fn by_destination(
    output: Output,
    definition: &JobDefinition,
    routes: Option<&KeyOwners>,
    view: &View,
) -> Vec<(TopicPartition, Vec<Message>)> {
    let results = output.results.into_iter().map(result_message);
    let bytes_max = payload_bytes_max(view, &definition.errors);
    let copies_rows = definition.copies_rejected_rows() || is_planted("job-errors-show-rows");
    let errors = output.rejected.into_iter().map(|row| error_message(row, copies_rows, bytes_max));
    let mut all = route_output(results, definition, routes, view);
    all.extend(route(errors, &definition.errors, None, view));
    all
}

/// Returns the messages that delete keys from a job's topic.
pub(super) fn tombstones(
    keys: Vec<Bytes>,
    definition: &JobDefinition,
    routes: Option<&KeyOwners>,
    view: &View,
) -> Vec<(TopicPartition, Vec<Message>)> {
    let tombstone = |key| (Message { key: Some(key), ..Default::default() }, 0);
    route_output(keys.into_iter().map(tombstone), definition, routes, view)
}

/// Returns the creation time that a result takes over from its input.
pub(super) fn created(row: &ResultRow) -> Option<WallTime> {
    WallTime::try_from(u64::try_from(row.timestamp?).ok()?).ok()
}

/// Like [`route`], for a job's output topic. With the retain flag, a tombstone also deletes the
/// retained message of its key.
fn route_output(
    messages: impl Iterator<Item = (Message, u32)>,
    definition: &JobDefinition,
    routes: Option<&KeyOwners>,
    view: &View,
) -> Vec<(TopicPartition, Vec<Message>)> {
    let is_retained = definition.plan.retains_for_mqtt;
    let flagged = messages.map(|(mut message, input_partition)| {
        if is_retained {
            message.headers.push((RETAIN.to_owned(), Some(Bytes::from_static(b"1"))));
        }
        (message, input_partition)
    });
    route(flagged, &definition.output, routes, view)
}

/// Sends each message to the owner of its key in `routes`, or else in the view. Messages without a
/// key follow the number of their input partition.
fn route(
    messages: impl Iterator<Item = (Message, u32)>,
    topic: &TopicName,
    routes: Option<&KeyOwners>,
    view: &View,
) -> Vec<(TopicPartition, Vec<Message>)> {
    let count = view.topics.get(topic).map_or(1, |topic| topic.partitions.len() as u32);
    let mut partitions: BTreeMap<u32, Vec<Message>> = BTreeMap::new();
    for (message, input_partition) in messages {
        let owner = message.key.as_deref().and_then(|key| {
            if count <= 1 {
                return None;
            }
            let slot = || IdHash::of(key).slot();
            match routes {
                Some(routes) => routes.owner(key),
                None => {
                    Some(view.partitions.get(&view.partition_for(topic, Some(key), slot)?)?.number)
                }
            }
        });
        let number = owner.unwrap_or(input_partition % count);
        partitions.entry(number).or_default().push(message);
    }
    let address = |(number, messages)| (TopicPartition { topic: topic.clone(), number }, messages);
    partitions.into_iter().map(address).collect()
}

fn result_message(row: ResultRow) -> (Message, u32) {
    // A payload in a registered format starts with a zero byte.
    let content_type =
        row.json.as_ref().filter(|it| !it.starts_with(&[0])).map(|_| JSON.to_owned());
    let key = row.message_key();
    let created = created(&row);
    let ResultRow { json: payload, headers, .. } = row;
    let message = Message { key, content_type, created, payload, headers, ..Default::default() };
    (message, row.input_partition)
}

/// Returns the original message with headers that give its position and the reason. One that is too
/// large, or that may not be copied, keeps only those headers.
fn error_message(row: Rejected, copies_row: bool, bytes_max: usize) -> (Message, u32) {
    let is_plain = |letter: char| if letter.is_control() { ' ' } else { letter };
    let error = if copies_row { row.error.as_str() } else { WITHHELD_ERROR };
    let error: String = error.chars().map(is_plain).take(ERROR_CHARS_MAX).collect();
    let mut headers =
        vec![("sprawl-error-reason", row.reason.name().to_owned()), ("sprawl-error", error)];
    let (mut message, partition) = match row.input {
        Some(input) => {
            headers.push((SOURCE_TOPIC, input.topic.to_string()));
            headers.push(("sprawl-source-partition", input.partition.to_string()));
            headers.push(("sprawl-source-offset", input.offset.0.to_string()));
            // The id could be in the errors topic already, from another source.
            (Message { id: None, ..input.message }, input.partition)
        }
        None => {
            let content_type = Some(JSON.to_owned());
            (Message { content_type, payload: row.values, ..Default::default() }, 0)
        }
    };
    if !copies_row || message.bytes() > bytes_max {
        message = Message { payload: Some(Bytes::new()), ..Default::default() };
        headers.push(("sprawl-payload-omitted", "true".to_owned()));
    }
    message.headers.retain(|(name, _)| headers.iter().all(|(own, _)| own != name));
    message
        .headers
        .extend(headers.into_iter().map(|(name, value)| (name.into(), Some(value.into()))));
    (message, partition)
}
