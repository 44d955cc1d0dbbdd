//! Redrive: moving dead letters back to their original topics.

use std::time::Duration;

use sprawl_core::broker::command::AppendBatch;
use sprawl_core::broker::log::{
    Body, Draft, Envelope, ExtendedMessage, PublishOptions, PublishRequest, Record,
};
use sprawl_core::broker::request::{FetchFrom, Request};
use sprawl_core::cluster::access::Action;
use sprawl_core::ids::{IdHash, MessageId, Offset, Source, TopicName};
use sprawl_server_formats::duration;

use crate::authorization::Need;
use crate::quotas::Write;
use crate::schemas::Incoming;
use crate::topics::topic_settings::is_dead_letter_topic;
use crate::{Caller, Service, ServiceError, response};

/// The maximum number of messages that one request redrives.
const REDRIVE_MAX: usize = 1_000;
/// The prefix of the headers that describe the origin of a dead letter.
const ORIGIN_PREFIX: &str = "Sprawl-Dead-";
/// The header with the original topic.
const ORIGIN_TOPIC: &str = "Sprawl-Dead-Topic";
/// The header with the original partition.
const ORIGIN_PARTITION: &str = "Sprawl-Dead-Partition";
/// The header with the original TTL, which restarts on redrive.
const ORIGIN_TTL: &str = "Sprawl-Dead-Ttl";
/// The dead-letter headers that a redriven message keeps, with their new names: the original id, by
/// which consumers can deduplicate; the subscription that failed; and the producer and sequence.
/// The last two stay headers, because publishing with them would make the message a duplicate.
const RENAMED_HEADERS: [(&str, &str); 4] = [
    ("Sprawl-Dead-Id", "Sprawl-Redriven-Id"),
    ("Sprawl-Dead-Subscription", "Sprawl-Redriven-Subscription"),
    ("Sprawl-Dead-Producer", "Sprawl-Redriven-Producer"),
    ("Sprawl-Dead-Sequence", "Sprawl-Redriven-Sequence"),
];

/// The result of a redrive.
#[derive(Default)]
pub struct RedriveOutcome {
    /// The number of messages that were moved.
    pub redriven: usize,
    /// The number of dead letters that remain.
    pub remaining: u64,
}

impl Service {
    /// Moves up to `max` of the oldest dead letters of `topic` back to their original topics.
    /// After an error, some may have been moved.
    pub async fn redrive(
        &self,
        caller: &Caller,
        topic: &TopicName,
        max: usize,
    ) -> Result<RedriveOutcome, ServiceError> {
        self.authorize(caller, Need::Topics(Action::Manage, topic.as_str()))?;
        crate::topics::check_not_internal(topic)?;
        if !(1..=REDRIVE_MAX).contains(&max) {
            let reason = format!("{max} is not from 1 to {REDRIVE_MAX}");
            return Err(ServiceError::invalid("max", reason));
        }
        let mut total = RedriveOutcome::default();
        for partition in 0..self.partition_count(topic) {
            let redrive = |max| self.redrive_partition(caller, topic, partition, max);
            let done = match redrive(max - total.redriven).await {
                // A rejection would claim that nothing was moved, so only count the rest.
                Err(ServiceError::QuotaExceeded { .. }) if total.redriven > 0 => redrive(0).await?,
                done => done?,
            };
            total.redriven += done.redriven;
            total.remaining += done.remaining;
        }
        Ok(total)
    }

    async fn redrive_partition(
        &self,
        caller: &Caller,
        topic: &TopicName,
        partition: u32,
        max: usize,
    ) -> Result<RedriveOutcome, ServiceError> {
        let (count_max, wait, from) = (max.max(1), Duration::ZERO, FetchFrom::Offset(Offset(0)));
        let request = Request::Fetch { topic: topic.clone(), partition, from, count_max, wait };
        let partition_id = || self.view().partition_number(topic, partition).map(|one| one.id);
        let read_from = partition_id();
        let page = response::fetched(self.request(request, wait).await)?;
        let records = &page.records[..page.records.len().min(max)];
        let mut items = Vec::with_capacity(records.len());
        for record in records {
            // The target comes from a header, which any publisher can write.
            let original = restore_original(caller.source, topic, partition, record);
            let authorize =
                |one: Original| self.authorize(caller, Need::Publish(one.topic())).map(|()| one);
            match original.and_then(authorize) {
                Ok(item) => items.push(item),
                Err(error) if items.is_empty() => return Err(error),
                // The messages before this one are still redriven.
                Err(_) => break,
            }
        }
        let checks = self.schema_checks(items.iter().map(Original::incoming).enumerate());
        match self.run_schema_checks(checks).await.into_iter().next() {
            Some((0, error)) => return Err(error),
            Some((at, _)) => items.truncate(at),
            None => {}
        }
        // Count only the stored prefix, so that every trimmed message has been republished.
        let mut redriven = 0;
        let charge = self.charge_writes(caller, items.iter().map(Original::write))?;
        let result = self.store_originals(items, &mut redriven).await;
        let errors = (0..records.len()).map(|at| result.as_ref().err().filter(|_| at >= redriven));
        self.settle_writes(charge, errors);
        if let Err(error) = result
            && redriven == 0
        {
            return Err(error);
        }
        let outcome = |start: Offset| RedriveOutcome {
            redriven,
            remaining: page.end.0.saturating_sub(start.0),
        };
        let below = match records.get(redriven) {
            Some(next) => next.header().offset,
            None if records.is_empty() => return Ok(outcome(page.start)),
            None => page.next,
        };
        if partition_id() != read_from {
            // The topic was re-created, and these offsets now belong to other dead letters.
            return Ok(RedriveOutcome { redriven, remaining: 0 });
        }
        self.trim(topic, partition, below).await.map(outcome)
    }

    /// Stores messages in order up to the first failure, and counts them in `stored`.
    async fn store_originals(
        &self,
        items: Vec<Original>,
        stored: &mut usize,
    ) -> Result<(), ServiceError> {
        let mut published = Vec::new();
        for item in items {
            match item {
                Original::Published(request) => published.push(request),
                Original::Appended(topic, partition, batch) => {
                    self.republish(std::mem::take(&mut published), stored).await?;
                    // The topic may have been created again with fewer partitions.
                    let partition = partition % self.partition_count(&topic);
                    self.submit_append(topic, partition, batch).await?;
                    *stored += 1;
                }
            }
        }
        self.republish(published, stored).await
    }

    async fn republish(
        &self,
        items: Vec<PublishRequest>,
        stored: &mut usize,
    ) -> Result<(), ServiceError> {
        for response in self.submit_batch(items).await {
            response::published(response)?;
            *stored += 1;
        }
        Ok(())
    }
}

/// The request that stores the original of a dead letter again.
enum Original {
    Published(PublishRequest),
    /// An extended message, which returns to its partition.
    Appended(TopicName, u32, AppendBatch),
}

impl Original {
    fn write(&self) -> Write {
        match self {
            Self::Published(request) => Write::publish(request),
            Self::Appended(topic, _, batch) => Write::atomic(topic, &batch.messages),
        }
    }

    fn incoming(&self) -> Incoming<'_> {
        match self {
            Self::Published(request) => Incoming::published(request),
            Self::Appended(topic, _, batch) => Incoming::appended(topic, &batch.messages[0]),
        }
    }

    fn topic(&self) -> &TopicName {
        match self {
            Self::Published(request) => &request.topic,
            Self::Appended(topic, ..) => topic,
        }
    }
}

/// Rebuilds the original message of a dead letter. The new id derives from the dead letter's
/// position, so a retried redrive is deduplicated.
fn restore_original(
    source: Source,
    topic: &TopicName,
    partition: u32,
    record: &Record,
) -> Result<Original, ServiceError> {
    let offset = record.header().offset;
    let not_dead = || {
        let detail = format!("the message at offset {offset} of '{topic}' is not a dead letter");
        ServiceError::Invalid(detail)
    };
    let mut message = record.message()?.ok_or_else(not_dead)?;
    let origin = header(&message, ORIGIN_TOPIC).and_then(|topic| topic.parse::<TopicName>().ok());
    // A client may have forged the header, which must not give it access to system topics.
    let origin = origin.filter(|topic| !topic.is_system() || is_dead_letter_topic(topic));
    let origin = origin.ok_or_else(not_dead)?;
    let position = format!("{topic} {partition} {offset} {}", record.header().time.0);
    let id = format!("redriven-{:032x}", IdHash::of(position.as_bytes()).0);
    let id: MessageId = id.parse().map_err(|_| not_dead())?;
    let Body::Message(Draft { mut envelope, payload }) = record.body()? else {
        let number = header(&message, ORIGIN_PARTITION).and_then(|number| number.parse().ok());
        let number = number.ok_or_else(not_dead)?;
        restore_headers(&mut message.headers);
        let messages = vec![ExtendedMessage { id: Some(id), ..message }];
        let (writer, expected_offset, leader_epoch) = (None, None, None);
        let batch = AppendBatch { source, messages, writer, expected_offset, leader_epoch };
        return Ok(Original::Appended(origin, number, batch));
    };
    let ttl = header(&message, ORIGIN_TTL).and_then(|ttl| duration::parse(ttl).ok());
    let terms = PublishOptions {
        ttl: ttl.filter(|ttl| ttl.as_millis() > 0),
        priority: record.header().timing.priority,
        ..PublishOptions::default()
    };
    restore_headers(&mut envelope.headers);
    let draft = Draft { envelope: Envelope { id, sequence: None, ..envelope }, payload };
    Ok(Original::Published(PublishRequest { source, topic: origin, draft, terms }))
}

/// The first header with this name, if its value is text.
fn header<'a>(message: &'a ExtendedMessage, name: &str) -> Option<&'a str> {
    let (_, value) = message.headers.iter().find(|(one, _)| one == name)?;
    std::str::from_utf8(value.as_deref()?).ok()
}

/// Renames the dead-letter headers that a redriven message keeps, and removes the others.
fn restore_headers<V>(headers: &mut Vec<(String, V)>) {
    headers.retain(|(name, _)| RENAMED_HEADERS.iter().all(|(_, new)| name != new));
    for (name, _) in &mut *headers {
        if let Some((_, new)) = RENAMED_HEADERS.iter().find(|(old, _)| name == old) {
            *name = (*new).to_owned();
        }
    }
    headers.retain(|(name, _)| !name.starts_with(ORIGIN_PREFIX));
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use sprawl_core::broker::log::{Header, Timing};
    use sprawl_core::ids::{EntryIndex, Epoch, PartitionId, Priority};
    use sprawl_core::time::WallTime;

    use super::*;

    #[test]
    fn a_redrive_restores_the_attributes_of_the_original() {
        let pairs = |all: &[(&str, &str)]| -> Vec<(String, String)> {
            all.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())).collect()
        };
        let envelope = Envelope {
            id: "dead-1".parse().expect("an id"),
            key: Some("k".to_owned()),
            sequence: None,
            content_type: Some("text/plain".to_owned()),
            headers: pairs(&[
                ("Region", "eu"),
                (ORIGIN_TOPIC, "mail"),
                (ORIGIN_TTL, "90000ms"),
                ("Sprawl-Dead-Sequence", "7"),
            ]),
        };
        let priority = Priority::new(9).expect("a priority");
        let timing = Timing { priority, ..Timing::default() };
        let (epoch, index, offset, time) = (Epoch(1), EntryIndex(1), Offset(0), WallTime(1));
        let header = Header { epoch, index, offset, time, is_message: true, timing };
        let draft = Draft { envelope: envelope.clone(), payload: Bytes::new() };
        let record = Record::seal(PartitionId(1), header, &Body::Message(draft));
        let topic = "_dead.mail".parse().expect("a name");
        let Ok(Original::Published(back)) = restore_original(Source(1), &topic, 0, &record) else {
            panic!("expected a publish");
        };
        let ttl = Some(Duration::from_secs(90));
        assert_eq!(back.terms, PublishOptions { ttl, priority, ..PublishOptions::default() });
        let headers = pairs(&[("Region", "eu"), ("Sprawl-Redriven-Sequence", "7")]);
        let id = back.draft.envelope.id.clone();
        assert_eq!(back.draft.envelope, Envelope { id, headers, ..envelope });
    }
}
