//! The outbox: messages that commit with a task's state, and are then appended to other partitions
//! exactly once (rule J7).
//!
//! A message's key holds its destination, its *chunk* and its sequence number. A chunk is the unit
//! of an append, and is named by its first sequence number. Chunks are fixed when they are written,
//! so every leader sends the same appends.
//!
//! Each destination has one chunk in flight, which is deleted once its append succeeds. If a
//! failover loses that deletion, the next leader sends the chunk again, and the destination
//! recognizes it by its sequence number.
//!
//! # J8. A task may abandon messages that are rejected for good
//!
//! If a destination has rejected a message for the task's `outbox_patience`, the host deletes it,
//! starts a new writer epoch, and tells the task.
//!
//! *Without it:* one oversized message blocks its destination, and the outbox fills the table.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::journal::{BatchNumber, Journal, LimitExceeded};
use super::port::{Outgoing, Purpose, Retry, TopicPartition};
use super::table::Section;
use crate::broker::command::AppendBatch;
use crate::broker::log::{Message, WriterSequence};
use crate::broker::request::Response;
use crate::error::{AppendError, Refused};
use crate::ids::{ProducerId, Source};
use crate::small_limits::Limit;
use crate::time::Time;
use crate::wire;

/// The number of messages from which a chunk takes no further rows.
const CHUNK_MESSAGES_MAX: Limit<u64> = Limit::new(1_024, "outbox-chunk", &[1, 3]);
/// The time after which a rejection is not just the effect of a view that lags.
const REJECTION_REPORT_DELAY: Duration = Duration::from_secs(5);

/// The destinations that have messages in the outbox.
#[derive(Debug)]
pub(super) struct Outbox {
    /// The writer id for new destinations. It is unique to the task's log.
    writer: ProducerId,
    /// Whether its messages are MQTT messages, which have their own time to live.
    is_mqtt: bool,
    destinations: BTreeMap<TopicPartition, Destination>,
}

/// The messages that an outbox held at some time, as the key of the newest for each destination.
#[derive(Debug)]
pub(in crate::tasks) struct OutboxMark(pub(super) Vec<Bytes>);

#[derive(Debug, Default)]
struct Destination {
    /// The newest chunk, and the batch that holds it.
    newest: Option<(u64, BatchNumber)>,
    /// The batch that must commit before the next append.
    awaited: BatchNumber,
    retry: Retry,
    /// The time of the first permanent rejection since the latest success.
    rejected_since: Option<Time>,
    /// The latest such rejection.
    rejection: Option<Refused>,
}

/// The stored state of the writer for one destination.
#[derive(Debug, Serialize, Deserialize)]
struct WriterRow {
    id: ProducerId,
    epoch: u64,
    /// The message that has sequence number 0 in this epoch.
    base: u64,
    /// The number of messages so far.
    count: u64,
}

impl Outbox {
    pub(super) fn load(writer: ProducerId, is_mqtt: bool, journal: &Journal) -> Self {
        let rows = journal.staged.scan(Section::Destination.key(&[]));
        let names = rows.filter_map(|(key, _)| TopicPartition::decode(&key[1..]));
        let destinations = names.map(|name| (name, Destination::default())).collect();
        Self { writer, is_mqtt, destinations }
    }

    /// Whether every stored destination, with its writer and its messages, can be decoded.
    pub(super) fn is_decodable(journal: &Journal) -> bool {
        journal.staged.scan(Section::Destination.key(&[])).all(|(key, _)| {
            let Some(to) = TopicPartition::decode(&key[1..]) else { return false };
            let prefix = message_key(&to, &[]);
            let chunk_end = prefix.len() + size_of::<u64>();
            WriterRow::read(&to, journal).is_some()
                && journal.staged.scan(prefix).all(|(key, row)| {
                    key.get(chunk_end..).and_then(|suffix| decode_row(suffix, row)).is_some()
                })
        })
    }

    /// Stages a message for a destination.
    pub(super) fn push(
        &mut self,
        to: &TopicPartition,
        message: &Message,
        journal: &mut Journal,
    ) -> Result<(), LimitExceeded> {
        let (writer, chunk) = self.next_position(to, journal);
        let key = message_key(to, &[chunk, writer.count]);
        let value = wire::encode(message);
        journal.check_put(&key, &value)?;
        journal.write(key, Some(value.into()));
        self.advance(to, writer, chunk, 1, journal);
        Ok(())
    }

    /// Stages one row that holds an encoded list of `count` messages. Its key ends with that count.
    pub(super) fn push_pack(
        &mut self,
        to: &TopicPartition,
        count: u64,
        pack: Bytes,
        journal: &mut Journal,
    ) {
        let (writer, chunk) = self.next_position(to, journal);
        journal.write(message_key(to, &[chunk, writer.count, count]), Some(pack));
        self.advance(to, writer, chunk, count, journal);
    }

    /// The writer for a destination, and the chunk of its next message.
    fn next_position(&self, to: &TopicPartition, journal: &Journal) -> (WriterRow, u64) {
        let new_writer = || WriterRow { id: self.writer.clone(), epoch: 0, base: 0, count: 0 };
        let writer = WriterRow::read(to, journal).unwrap_or_else(new_writer);
        let newest = self.destinations.get(to).and_then(|destination| destination.newest);

        // A chunk grows only within one batch. Once that commits, the chunk may have been sent.
        let open = newest.filter(|&(chunk, chunk_batch)| {
            chunk_batch == journal.open_batch()
                && !CHUNK_MESSAGES_MAX.is_reached(writer.count - chunk)
        });
        let chunk = open.map_or(writer.count, |(chunk, _)| chunk);
        (writer, chunk)
    }

    fn advance(
        &mut self,
        to: &TopicPartition,
        writer: WriterRow,
        chunk: u64,
        count: u64,
        journal: &mut Journal,
    ) {
        WriterRow { count: writer.count + count, ..writer }.write(to, journal);
        self.destinations.entry(to.clone()).or_default().newest =
            Some((chunk, journal.open_batch()));
    }

    /// Appends each destination's oldest chunk, if it is committed and an attempt is due.
    pub(super) fn poll(&mut self, journal: &Journal, now: Time, outgoing: &mut Outgoing) {
        self.destinations.retain(|to, destination| {
            if destination.wakeup(journal).is_none_or(|at| at > now) {
                return true;
            }
            let Some((chunk, writer)) = oldest_chunk(to, journal).zip(WriterRow::read(to, journal))
            else {
                return false;
            };

            // A chunk that left before its commit could be undone by a failover. The next leader
            // would then use its sequence numbers for other messages.
            let prefix = message_key(to, &[chunk]);
            let first = journal.staged.scan(prefix.clone()).next();
            destination.awaited = first.map_or(0, |(key, _)| journal.batch_of(key));
            if destination.awaited <= journal.committed_batch && destination.retry.try_begin(now) {
                let rows = journal.staged.scan(prefix.clone());
                let rows = rows.map(|(key, row)| decode_row(&key[prefix.len()..], row));
                let Some(rows) = rows.collect::<Option<Vec<_>>>() else {
                    // The append of a part would delete the whole chunk.
                    destination.retry.on_failure(now);
                    return true;
                };
                let mut batch =
                    AppendBatch::new(Source::TASKS, rows.into_iter().flatten().collect());
                if self.is_mqtt {
                    batch.restore_mqtt_ttls();
                }
                let sequence = chunk.saturating_sub(writer.base);
                batch.writer =
                    Some(WriterSequence { id: writer.id, epoch: writer.epoch, sequence });
                outgoing.push((Purpose::Forward(to.clone()), to.append(batch)));
            }
            true
        });
    }

    /// Handles the response to the append of a destination's oldest chunk.
    pub(super) fn on_response(
        &mut self,
        to: &TopicPartition,
        response: &Response,
        journal: &mut Journal,
        now: Time,
    ) {
        let Some(destination) = self.destinations.get_mut(to) else { return };
        let Some(chunk) = oldest_chunk(to, journal) else { return destination.retry.on_success() };
        let error = if let Response::Refused(Refused::Append(error)) = response {
            Some(error)
        } else {
            None
        };

        // A destination that is past this sequence number has the chunk from an earlier attempt.
        let is_passed = matches!(error, Some(AppendError::SequencePassed { .. }));
        if is_passed || matches!(response, Response::Command(_)) {
            let rows = journal.staged.scan(message_key(to, &[chunk]));
            let keys: Vec<Bytes> = rows.map(|(key, _)| key.clone()).collect();
            for key in keys {
                journal.write(key, None);
            }
            destination.rejected_since = None;
            return destination.retry.on_success();
        }

        if matches!(error, Some(AppendError::UnknownWriter | AppendError::OutOfSequence { .. }))
            && let Some(writer) = WriterRow::read(to, journal)
        {
            // The destination was re-created, or lost its newest messages. Start a new epoch there.
            WriterRow { epoch: writer.epoch + 1, base: chunk, ..writer }.write(to, journal);
            destination.awaited = journal.last_batch();
        }

        // A read-only topic is reported, but its messages are kept: it may be promoted.
        let is_read_only = matches!(error, Some(AppendError::ReadOnly));
        if let Response::Refused(error) = response
            && (is_permanent(error) || is_read_only)
        {
            destination.rejected_since.get_or_insert(now);
            destination.rejection = Some(error.clone());
        }
        destination.retry.on_failure(now);
    }

    pub(super) fn mark(&self, journal: &Journal) -> OutboxMark {
        let newest = |to| Some(journal.staged.scan(message_key(to, &[])).last()?.0.clone());
        OutboxMark(self.destinations.keys().filter_map(newest).collect())
    }

    /// The number of messages that were ever staged for a destination.
    pub(super) fn count(to: &TopicPartition, journal: &Journal) -> u64 {
        WriterRow::read(to, journal).map_or(0, |writer| writer.count)
    }

    /// Whether the first `count` messages for a destination have left the outbox.
    pub(super) fn has_forwarded(to: &TopicPartition, count: u64, journal: &Journal) -> bool {
        oldest_chunk(to, journal).is_none_or(|first| first >= count)
    }

    /// A destination whose appends keep failing.
    pub(super) fn stuck(&self, now: Time) -> Option<&TopicPartition> {
        self.destinations.iter().find(|(_, it)| it.retry.is_stuck(now)).map(|(to, _)| to)
    }

    pub(super) fn lasting_rejection(&self, now: Time) -> Option<String> {
        self.destinations.iter().find_map(|(to, destination)| {
            let since = destination.rejected_since?;
            let error = destination.rejection.as_ref()?;
            if now.since(since) < REJECTION_REPORT_DELAY {
                return None;
            }
            Some(format!("results wait because \"{}\" rejects them: {error}", to.topic))
        })
    }

    /// Deletes the messages that a response rejects, if the destination has rejected messages for
    /// longer than `patience` (rule J8). Returns their number.
    pub(super) fn abandon(
        &mut self,
        to: &TopicPartition,
        response: &Response,
        patience: Option<Duration>,
        journal: &mut Journal,
        now: Time,
    ) -> u64 {
        let (Response::Refused(error), Some(patience)) = (response, patience) else { return 0 };
        let Some(destination) = self.destinations.get_mut(to) else { return 0 };
        let Some(chunk) = oldest_chunk(to, journal) else { return 0 };
        if !is_permanent(error) {
            return 0;
        }
        if now.since(*destination.rejected_since.get_or_insert(now)) < patience {
            return 0;
        }
        let rows = journal.staged.scan(message_key(to, &[chunk]));
        let rejected = rows.filter(|(_, row)| is_cause(error, row));
        let keys: Vec<Bytes> = rejected.map(|(key, _)| key.clone()).collect();
        let Some(writer) = WriterRow::read(to, journal) else { return 0 };
        if keys.is_empty() {
            return 0;
        }
        for key in &keys {
            journal.write(key.clone(), None);
        }

        // The sequence numbers of the old epoch no longer match the messages.
        let base = oldest_chunk(to, journal).unwrap_or(writer.count);
        WriterRow { epoch: writer.epoch + 1, base, ..writer }.write(to, journal);
        destination.awaited = journal.last_batch();
        keys.len() as u64
    }

    /// The time of the next append.
    pub(super) fn wakeup(&self, journal: &Journal) -> Option<Time> {
        self.destinations.values().filter_map(|destination| destination.wakeup(journal)).min()
    }
}

impl Destination {
    fn wakeup(&self, journal: &Journal) -> Option<Time> {
        if self.awaited <= journal.committed_batch { self.retry.wakeup() } else { None }
    }
}

impl WriterRow {
    fn read(to: &TopicPartition, journal: &Journal) -> Option<Self> {
        wire::decode(journal.staged.get(&Section::Destination.key(&to.encode()))?).ok()
    }

    fn write(&self, to: &TopicPartition, journal: &mut Journal) {
        journal.write(Section::Destination.key(&to.encode()), Some(wire::encode(self).into()));
    }
}

/// Decodes the messages of a row. `suffix` is the part of its key after the chunk.
fn decode_row(suffix: &[u8], row: &[u8]) -> Option<Vec<Message>> {
    // The key of a pack has a count after its sequence number.
    if suffix.len() > size_of::<u64>() {
        return wire::decode(row).ok();
    }
    let message: Message = wire::decode(row).ok()?;
    Some(vec![message])
}

/// Whether an append fails in the same way until an operator changes the destination.
fn is_permanent(error: &Refused) -> bool {
    matches!(
        error,
        Refused::NoTopic(_)
            | Refused::NoPartition(..)
            | Refused::AutoCreateDisabled(_)
            | Refused::PayloadTooLarge(..)
            | Refused::Append(
                AppendError::TooLarge(_)
                    | AppendError::OutOfRange
                    | AppendError::RepeatedId(_)
                    | AppendError::DuplicateId(..)
                    | AppendError::TooManyWriters(_)
            )
    )
}

/// Whether a permanent error concerns this message of a chunk. Most errors concern all of them.
fn is_cause(error: &Refused, row: &[u8]) -> bool {
    let Refused::PayloadTooLarge(_, max) = error else { return true };
    let payload = wire::decode(row).ok().and_then(|message: Message| message.payload);
    payload.is_some_and(|payload| payload.len() > *max as usize)
}

/// The key of a message, given its chunk and sequence number, or a prefix of such keys.
fn message_key(to: &TopicPartition, numbers: &[u64]) -> Bytes {
    let mut name = to.encode();
    name.extend(numbers.iter().flat_map(|number| number.to_be_bytes()));
    Section::Outbox.key(&name)
}

fn oldest_chunk(to: &TopicPartition, journal: &Journal) -> Option<u64> {
    let prefix = message_key(to, &[]);
    let (key, _) = journal.staged.scan(prefix.clone()).next()?;
    key[prefix.len()..].first_chunk().copied().map(u64::from_be_bytes)
}
