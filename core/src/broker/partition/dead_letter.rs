//! Dead letters: an undeliverable message is published to another topic, and is acknowledged only
//! after that publish is committed.

use super::Partition;
use crate::broker::context::{Context, DeadLetterSource, ReadPurpose};
use crate::broker::delivery::DeadLetter;
use crate::broker::log::{
    Body, CacheRead, Draft, Envelope, Header, PublishOptions, PublishRequest, Record,
};
use crate::cluster::topic::dead_letters;
use crate::ids::{IdHash, MessageId, Source, TopicName};
use crate::zoo::{Bug, planted};

/// The maximum dead letters in flight per shard. Further ones wait.
pub(in crate::broker) const DEAD_LETTERS_MAX: usize = 1_024;
/// The headers that record the origin of a dead letter.
const HEADERS: [&str; 7] = [
    "Sprawl-Dead-Reason",
    "Sprawl-Dead-Topic",
    "Sprawl-Dead-Partition",
    "Sprawl-Dead-Offset",
    "Sprawl-Dead-Id",
    "Sprawl-Dead-Subscription",
    "Sprawl-Dead-Attempts",
];
/// The headers for attributes that must not apply to the dead letter itself: it would expire, or
/// count as a duplicate of its producer's message. Each is present if the original had it.
const ATTRIBUTES: [&str; 3] = ["Sprawl-Dead-Ttl", "Sprawl-Dead-Producer", "Sprawl-Dead-Sequence"];

impl Partition {
    /// The topic that receives this topic's dead letters, if there is one.
    pub(super) fn dead_letter_topic(&self) -> Option<TopicName> {
        let own = dead_letters(&self.view.topic)?;
        Some(self.view.config.dead_letter_topic.clone().unwrap_or(own))
    }

    /// Starts storing queued dead letters, up to `DEAD_LETTERS_MAX`.
    pub(in crate::broker) fn start_dead_letters(&mut self, ctx: &mut Context<'_>) {
        while ctx.may_write()
            && let Some(dead_letter) = self.deliveries.next_dead_letter()
        {
            if ctx.resources.dead_letters.pending() >= DEAD_LETTERS_MAX {
                self.deliveries.defer_dead_letter(dead_letter);
                ctx.resources.dead_letters.defer(self.view.id);
                return;
            }
            match self.replica.read(dead_letter.offset, 1, 0) {
                CacheRead::Hit(records) => {
                    self.publish_dead_letter(dead_letter, records.into_iter().next(), ctx)
                }
                CacheRead::Miss => {
                    self.read(dead_letter.offset, 1, ReadPurpose::DeadLetter(dead_letter), ctx)
                }
            }
        }
    }

    /// Queues a dead letter for publishing, or schedules a retry if the read did not return the
    /// original message in `record`.
    pub(super) fn publish_dead_letter(
        &mut self,
        dead_letter: DeadLetter,
        record: Option<Record>,
        ctx: &mut Context<'_>,
    ) {
        let now = ctx.now.since_start;
        let original = record.filter(|record| record.header().offset == dead_letter.offset);
        let body = original.map(|record| (*record.header(), record.body()));
        let (Some((header, Ok(Body::Message(draft)))), Some(topic)) =
            (body, self.dead_letter_topic())
        else {
            return self.deliveries.on_dead_letter_done(&dead_letter, false, now);
        };
        let draft = self.dead_letter_draft(&dead_letter, &header, draft);
        if planted(Bug::BuriedAfterDone) {
            self.deliveries.on_dead_letter_done(&dead_letter, true, now);
        }
        let origin = DeadLetterSource { partition: self.view.id, dead_letter };
        let options =
            PublishOptions { priority: header.timing.priority, ..PublishOptions::default() };
        let message = PublishRequest { source: Source::NODE, topic, draft, terms: options };
        ctx.resources.dead_letters.push(origin, message);
    }

    /// Builds the dead letter for a message. Its id is derived from its origin, so that retries are
    /// deduplicated.
    fn dead_letter_draft(&self, dead_letter: &DeadLetter, header: &Header, draft: Draft) -> Draft {
        let Draft { envelope, payload } = draft;
        let reason = if dead_letter.rejected { "rejected" } else { "max_deliver" };
        let values = [
            reason.to_owned(),
            self.view.topic.to_string(),
            self.view.number.to_string(),
            dead_letter.offset.to_string(),
            envelope.id.to_string(),
            dead_letter.subscription.to_string(),
            dead_letter.attempts.to_string(),
        ];
        let sequence = envelope.sequence.as_ref();
        let attributes = [
            header.timing.expires.map(|at| format!("{}ms", at.0.saturating_sub(header.time.0))),
            sequence.map(|sequence| sequence.producer.as_str().to_owned()),
            sequence.map(|sequence| sequence.number.to_string()),
        ];
        let id = self.dead_letter_id(dead_letter, header, &envelope.id);
        let mut headers = envelope.headers;
        // A message that is already a dead letter keeps the headers of its first origin.
        if !headers.iter().any(|(name, _)| name == HEADERS[1]) {
            headers.retain(|(name, _)| HEADERS.iter().chain(&ATTRIBUTES).all(|own| own != name));
            headers.extend(HEADERS.map(str::to_owned).into_iter().zip(values));
            let attributes = ATTRIBUTES.into_iter().zip(attributes);
            headers.extend(attributes.filter_map(|(name, value)| Some((name.to_owned(), value?))));
        }
        Draft { envelope: Envelope { id, headers, sequence: None, ..envelope }, payload }
    }

    /// Derives the message id of a dead letter. Names can be reused, so the id covers the metadata
    /// change that created the subscription, and the partition's id. These two can repeat in a
    /// cluster restored from an archive, so the id also covers the original message's id and time.
    fn dead_letter_id(
        &self,
        dead_letter: &DeadLetter,
        header: &Header,
        original: &MessageId,
    ) -> MessageId {
        let DeadLetter { subscription, created, offset, .. } = dead_letter;
        let (created, partition, time) = (created.0, self.view.id, header.time.0);
        let mut origin = format!("{subscription} {created} {partition} {offset} {time} {original}");
        if planted(Bug::DeadLettersRenamed) {
            origin += &self.replica.last().to_string();
        }
        let hash = IdHash::of(origin.as_bytes());
        format!("dead-{:032x}", hash.0).parse().expect("hexadecimal digits form a valid message id")
    }

    /// Handles the result of one attempt to store a dead letter.
    pub(in crate::broker) fn on_dead_letter_done(
        &mut self,
        origin: &DeadLetterSource,
        stored: bool,
        ctx: &mut Context<'_>,
    ) {
        ctx.counters().dead_lettered += u64::from(stored);
        ctx.counters().dead_letter_failures += u64::from(!stored);
        let now = ctx.now.since_start;
        self.deliveries.on_dead_letter_done(&origin.dead_letter, stored, now);
    }
}
