//! Dead letters: an undeliverable message is published to another topic, and is acknowledged only
//! after that publish is committed.

use super::Partition;
use crate::broker::context::{Desk, Grave, Reading};
use crate::broker::delivery::Burial;
use crate::broker::log::{Body, Draft, Envelope, Found, Header, Record, Submission, Terms};
use crate::cluster::topic::dead_letters;
use crate::ids::{IdHash, MessageId, Source, TopicName};
use crate::zoo::{Bug, planted};

/// The maximum dead letters in flight per shard. Further ones wait.
pub(in crate::broker) const BURIALS_MAX: usize = 1_024;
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
    pub(in crate::broker) fn start_burials(&mut self, desk: &mut Desk<'_>) {
        while desk.may_write()
            && let Some(burial) = self.deliveries.next_burial()
        {
            if desk.bench.dead_letters.pending() >= BURIALS_MAX {
                self.deliveries.put_off(burial);
                desk.bench.dead_letters.defer(self.view.id);
                return;
            }
            match self.replica.read(burial.offset, 1, 0) {
                Found::Here(records) => self.bury(burial, records.into_iter().next(), desk),
                Found::Below => self.read(burial.offset, 1, Reading::Bury(burial), desk),
            }
        }
    }

    /// Queues a dead letter for publishing, or schedules a retry if `record` is not its original.
    pub(super) fn bury(&mut self, burial: Burial, record: Option<Record>, desk: &mut Desk<'_>) {
        let now = desk.now.since_start;
        let here = record.filter(|record| record.header().offset == burial.offset);
        let body = here.map(|record| (*record.header(), record.body()));
        let (Some((header, Ok(Body::Message(draft)))), Some(topic)) =
            (body, self.dead_letter_topic())
        else {
            return self.deliveries.buried(&burial, false, now);
        };
        let draft = self.dead_letter(&burial, &header, draft);
        if planted(Bug::BuriedAfterDone) {
            self.deliveries.buried(&burial, true, now);
        }
        let grave = Grave { partition: self.view.id, burial };
        let terms = Terms { priority: header.timing.priority, ..Terms::default() };
        let message = Submission { source: Source::NODE, topic, draft, terms };
        desk.bench.dead_letters.push(grave, message);
    }

    /// Builds the dead letter for a message. Its id is derived from its origin, so that retries are
    /// deduplicated.
    fn dead_letter(&self, burial: &Burial, header: &Header, draft: Draft) -> Draft {
        let Draft { envelope, payload } = draft;
        let reason = if burial.rejected { "rejected" } else { "max_deliver" };
        let values = [
            reason.to_owned(),
            self.view.topic.to_string(),
            self.view.number.to_string(),
            burial.offset.to_string(),
            envelope.id.to_string(),
            burial.subscription.to_string(),
            burial.attempts.to_string(),
        ];
        let sequence = envelope.sequence.as_ref();
        let attributes = [
            header.timing.expires.map(|at| format!("{}ms", at.0.saturating_sub(header.time.0))),
            sequence.map(|sequence| sequence.producer.as_str().to_owned()),
            sequence.map(|sequence| sequence.number.to_string()),
        ];
        let id = self.dead_id(burial, header, &envelope.id);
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

    /// Derives the id of a dead letter. Names can be reused, so the id covers the subscription's
    /// creation and the partition's id. Both start again in a cluster restored from an archive, so
    /// it also covers the original's id and time.
    fn dead_id(&self, burial: &Burial, header: &Header, original: &MessageId) -> MessageId {
        let Burial { subscription, created, offset, .. } = burial;
        let (created, partition, time) = (created.0, self.view.id, header.time.0);
        let mut place = format!("{subscription} {created} {partition} {offset} {time} {original}");
        if planted(Bug::DeadLettersRenamed) {
            place += &self.replica.last().to_string();
        }
        let hash = IdHash::of(place.as_bytes());
        format!("dead-{:032x}", hash.0).parse().expect("hexadecimal digits form a valid message id")
    }

    /// Handles the result of one attempt to store a dead letter.
    pub(in crate::broker) fn buried(&mut self, grave: &Grave, stored: bool, desk: &mut Desk<'_>) {
        desk.counters().dead_lettered += u64::from(stored);
        desk.counters().dead_letter_failures += u64::from(!stored);
        let now = desk.now.since_start;
        self.deliveries.buried(&grave.burial, stored, now);
    }
}
