//! Dead letters: an undeliverable message is published to another topic, and is acknowledged only
//! after that publish is committed.

use std::sync::Arc;

use super::Partition;
use super::partition_log::PartitionLog;
use crate::broker::command::{CommandResponse, FailureReport};
use crate::broker::context::{Context, DeadLetterSource, ReadPurpose};
use crate::broker::delivery::{ConsumerId, DeadLetter, Deliveries};
use crate::broker::expansions::PageRequest;
use crate::broker::handler_errors::FailedMessage;
use crate::broker::log::{
    CacheRead, Header, Message, PublishOptions, PublishRequest, Record, Timing,
};
use crate::broker::request::{AckToken, ReplyTo, Response};
use crate::cluster::dead_letter_route::DeadLetterRoute;
use crate::cluster::topic::dead_letters;
use crate::ids::{IdHash, MessageId, Sequence, Source, TopicName};
use crate::marks::rare_branch;
use crate::small_limits::Limit;
use crate::zoo::is_planted;

/// The maximum dead letters in flight per shard. Further ones wait.
pub(in crate::broker) const DEAD_LETTERS_MAX: Limit<usize> =
    Limit::new(1_024, "dead-letters", &[2, 4]);
/// The headers that record the origin of a dead letter.
const HEADERS: [&str; 8] = [
    "Sprawl-Dead-Reason",
    "Sprawl-Dead-Topic",
    "Sprawl-Dead-Partition",
    "Sprawl-Dead-Offset",
    "Sprawl-Dead-Id",
    "Sprawl-Dead-Subscription",
    "Sprawl-Dead-Attempts",
    "Sprawl-Dead-Error",
];
/// The headers for attributes that must not apply to the dead letter itself: it would expire, or
/// count as a duplicate of its producer's message. Each is present if the original had it.
const ATTRIBUTES: [&str; 3] = ["Sprawl-Dead-Ttl", "Sprawl-Dead-Producer", "Sprawl-Dead-Sequence"];

impl Partition {
    /// Remembers a handler's error for the messages that its consumer still holds.
    pub(in crate::broker) fn on_failure_report(
        &self,
        reply: ReplyTo,
        report: &FailureReport,
        ctx: &mut Context<'_>,
    ) {
        if !self.log.replica.serving() {
            return ctx.refuse(reply, self.log.not_serving());
        }
        let consumer = ConsumerId::of(&report.consumer);
        let error: Arc<str> = FailureReport::shorten(&report.error).into();
        for &(offset, attempt) in &report.deliveries {
            let token = AckToken { partition: self.log.view.id, offset, attempt };
            if let Some(message) = self.deliveries.failed_message(&consumer, token) {
                ctx.resources.handler_errors.insert(message, error.clone());
            }
        }
        ctx.respond(reply, Response::Command(CommandResponse::Marked.into()));
    }

    /// Starts storing queued dead letters, up to `DEAD_LETTERS_MAX`.
    pub(in crate::broker) fn start_dead_letters(&mut self, ctx: &mut Context<'_>) {
        while ctx.may_write()
            && let Some(dead_letter) = self.deliveries.next_dead_letter()
        {
            if dead_letter_topic(&self.log).is_none() {
                // The message is already in a dead-letter topic, and stays there. A copy in another
                // one would return to a subscription to `_dead.>` without end.
                let source = DeadLetterSource { partition: self.log.view.id, dead_letter };
                self.on_dead_letter_done(&source, true, ctx);
                continue;
            }
            if DEAD_LETTERS_MAX.is_reached(ctx.resources.dead_letters.pending()) {
                self.deliveries.defer_dead_letter(dead_letter);
                ctx.resources.dead_letters.defer(self.log.view.id);
                return;
            }
            let gate = &mut ctx.resources.dead_letter_gate;
            let view = &ctx.resources.view;
            if !gate.admit(self.log.view.id, &self.log.view.topic, view, ctx.now.wall) {
                return self.deliveries.defer_dead_letter(dead_letter);
            }
            match self.log.read_cache(PageRequest::new(dead_letter.offset, 1, 0), ctx) {
                CacheRead::Hit(records) => publish_dead_letter(
                    dead_letter,
                    records.into_iter().next(),
                    &self.log,
                    &mut self.deliveries,
                    ctx,
                ),
                CacheRead::Miss => {
                    self.read(dead_letter.offset, 1, ReadPurpose::DeadLetter(dead_letter), ctx)
                }
            }
        }
    }

    /// Handles the result of one attempt to store a dead letter.
    pub(in crate::broker) fn on_dead_letter_done(
        &mut self,
        origin: &DeadLetterSource,
        stored: bool,
        ctx: &mut Context<'_>,
    ) {
        if stored {
            rare_branch("dead-letter-stored", Some(self.log.view.id));
        }
        ctx.counters().dead_lettered += u64::from(stored);
        ctx.counters().dead_letter_failures += u64::from(!stored);
        let now = ctx.now.since_start;
        self.deliveries.on_dead_letter_done(&origin.dead_letter, stored, now);
    }
}

/// The topic that receives this topic's dead letters, if there is one.
fn dead_letter_topic(log: &PartitionLog) -> Option<TopicName> {
    let own = dead_letters(&log.view.topic)?;
    Some(log.view.config.dead_letter_topic.clone().unwrap_or(own))
}

/// Queues a dead letter for publishing, or schedules a retry if the read did not return the
/// original message in `record`.
pub(super) fn publish_dead_letter(
    dead_letter: DeadLetter,
    record: Option<Record>,
    log: &PartitionLog,
    deliveries: &mut Deliveries,
    ctx: &mut Context<'_>,
) {
    let now = ctx.now.since_start;
    let original = record.filter(|record| record.header().offset == dead_letter.offset);
    if original.as_ref().is_some_and(|one| one.header().timing == Timing::of_removed()) {
        // Compaction or a salvage has removed the message.
        return deliveries.on_dead_letter_done(&dead_letter, true, now);
    }
    let Some(source) = original.as_ref().and_then(|one| confirm_route(one, log, ctx)) else {
        return deliveries.on_dead_letter_done(&dead_letter, false, now);
    };
    let original = original.and_then(|record| Some((*record.header(), record.message().ok()??)));
    let error = ctx.resources.handler_errors.get(&FailedMessage {
        partition: log.view.id,
        offset: dead_letter.offset,
        subscription: dead_letter.subscription.clone(),
        created: dead_letter.created,
        restarts: dead_letter.restarts,
    });
    let (Some((header, original)), Some(topic)) = (original, dead_letter_topic(log)) else {
        return deliveries.on_dead_letter_done(&dead_letter, false, now);
    };
    let message = dead_letter_of(&dead_letter, &header, original, error, log);
    if is_planted("buried-after-done") {
        deliveries.on_dead_letter_done(&dead_letter, true, now);
    }
    let origin = DeadLetterSource { partition: log.view.id, dead_letter };
    let options = PublishOptions { priority: header.timing.priority, ..PublishOptions::default() };
    let request = PublishRequest { source, topic, message, options };
    ctx.resources.dead_letters.push(origin, request);
}

/// Returns the source under which a dead letter is sent, unless its route is now paused.
fn confirm_route(original: &Record, log: &PartitionLog, ctx: &mut Context<'_>) -> Option<Source> {
    let gate = &mut ctx.resources.dead_letter_gate;
    let view = &ctx.resources.view;
    // While a view is being applied, this partition may still have the previous target.
    let current = view.topics.get(&log.view.topic).map(|one| &one.config.dead_letter_topic);
    if current.is_some_and(|target| *target != log.view.config.dead_letter_topic) {
        return None;
    }
    let Some(route) = DeadLetterRoute::of(view, &log.view.topic) else {
        return Some(Source::NODE);
    };
    let may_create = route.owner.is_none() || !view.topics.contains_key(&route.target);
    let source = if may_create { Source::NODE } else { Source::NODE.without_creation() };
    gate.confirm(&route, original.len(), view, ctx.now.wall).then_some(source)
}

/// Builds the dead letter for a message. Its id is derived from its origin, so that retries are
/// deduplicated.
fn dead_letter_of(
    dead_letter: &DeadLetter,
    header: &Header,
    mut message: Message,
    error: Option<&str>,
    log: &PartitionLog,
) -> Message {
    let sequence = message.sequence.take();
    let origin = origin_headers(dead_letter, header, message.id.as_ref(), sequence, error, log);
    add_origin(&mut message, origin);
    message.id = Some(dead_letter_id(dead_letter, header, message.id.as_ref(), log));
    message
}

/// The headers that describe the origin of a dead letter.
fn origin_headers(
    dead_letter: &DeadLetter,
    header: &Header,
    id: Option<&MessageId>,
    sequence: Option<Sequence>,
    error: Option<&str>,
    log: &PartitionLog,
) -> impl Iterator<Item = (String, String)> + use<> {
    let reason = if dead_letter.rejected { "rejected" } else { "max_deliver" };
    let values = [
        Some(reason.to_owned()),
        Some(log.view.topic.to_string()),
        Some(log.view.number.to_string()),
        Some(dead_letter.offset.to_string()),
        id.map(MessageId::to_string),
        Some(dead_letter.subscription.to_string()),
        Some(dead_letter.attempts.to_string()),
        error.map(str::to_owned),
    ];
    let attributes = [
        header.timing.expires.map(|at| format!("{}ms", at.0.saturating_sub(header.time.0))),
        sequence.as_ref().map(|sequence| sequence.producer.as_str().to_owned()),
        sequence.map(|sequence| sequence.number.to_string()),
    ];
    let all = HEADERS.into_iter().zip(values).chain(ATTRIBUTES.into_iter().zip(attributes));
    all.filter_map(|(name, value)| Some((name.to_owned(), value?)))
}

/// Derives the message id of a dead letter. Names can be reused, so the id covers the metadata
/// change that created the subscription, and the partition's id. These two can repeat in a
/// cluster restored from an archive, so the id also covers the original message's id and time.
fn dead_letter_id(
    dead_letter: &DeadLetter,
    header: &Header,
    original: Option<&MessageId>,
    log: &PartitionLog,
) -> MessageId {
    let original = original.map_or("", MessageId::as_str);
    let DeadLetter { subscription, created, offset, .. } = dead_letter;
    let created = created.0;
    let partition = log.view.id;
    let time = header.time.0;
    let mut origin = format!("{subscription} {created} {partition} {offset} {time} {original}");
    if dead_letter.restarts > 0 {
        // A message that fails again after a rewind is a new dead letter.
        origin += &format!(" {}", dead_letter.restarts);
    }
    if is_planted("dead-letters-renamed") {
        origin += &log.replica.last().to_string();
    }
    let hash = IdHash::of(origin.as_bytes());
    format!("dead-{:032x}", hash.0).parse().expect("hexadecimal digits form a valid message id")
}

/// Adds the origin headers. A message that is already a dead letter keeps those of its first
/// origin.
fn add_origin(message: &mut Message, origin: impl Iterator<Item = (String, String)>) {
    let headers = &mut message.headers;
    if !headers.iter().any(|(name, _)| name == HEADERS[1]) {
        headers.retain(|(name, _)| HEADERS.iter().chain(&ATTRIBUTES).all(|own| own != name));
        headers.extend(Message::text_headers(origin));
    }
}
