//! The leader's publish path: validates and deduplicates messages, appends them, and responds once
//! they reach the topic's durability level.
//!
//! 1. `accept` checks each message, and gives a new one the next offset.
//! 2. `publish` turns the accepted messages into entries, and passes them to replication.
//! 3. `complete_publishes` responds when an entry is committed, or earlier if the topic allows it.
//!
//! A duplicate appends nothing. It waits for the commit of its original, which may still be lost.
//!
//! Once a message is appended, it is rejected only if its entry can never commit. If this node
//! cannot tell, as after a timeout, it responds that the outcome is unknown. The client can then
//! retry with the same id.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::Partition;
use super::origin_sequences::origin_of;
use super::partition_log::PartitionLog;
use super::redrive::{check_period, pass_other_keys};
use super::transfer::{SlotFilter, check_slot, find_moved};
use crate::broker::command::{Appended, CommandResponse};
use crate::broker::context::Context;
use crate::broker::log::{
    DELAYED_MAX, DedupStatus, Draft, Header, Original, Packing, PublishOptions, PublishRequest,
    Record, Run,
};
use crate::broker::replication::message::EntryId;
use crate::broker::request::{ReplyTo, Response, slot};
use crate::cluster::metadata::WriteMode;
use crate::cluster::topic::Durability;
use crate::error::{AppendError, Refused};
use crate::ids::{EntryIndex, IdHash, Offset, Source};
use crate::small_limits::Limit;
use crate::time::Time;
use crate::zoo::is_planted;

/// The longest wait for a commit. After it, the client is told that the outcome is unknown.
pub(in crate::broker) const PUBLISH_WAIT: Duration = Duration::from_secs(10);
/// The maximum duplicates per partition that wait for their original to commit.
pub(in crate::broker) const DUPLICATES_MAX: Limit<usize> =
    Limit::new(4_096, "waiting-duplicates", &[2, 8]);

/// A publish that waits for the commit of its offset.
#[derive(Clone, Copy, Debug)]
struct PendingPublish {
    reply: ReplyTo,
    /// The offset of the message, or of the last message of an atomic batch.
    offset: Offset,
    /// The number of messages, if the request is an atomic batch.
    batch: Option<u64>,
    /// The time at which to respond that the outcome is unknown.
    deadline: Time,
    /// Whether an earlier request appended the messages.
    duplicate: bool,
}

impl PendingPublish {
    /// Responds that the messages are stored.
    fn complete(self, partition: u32, ctx: &mut Context<'_>) {
        let Self { reply, offset, batch, duplicate, .. } = self;
        let counters = ctx.counters();
        if duplicate {
            counters.duplicates += batch.unwrap_or(1);
        } else {
            counters.appended_batches += u64::from(batch.is_some());
        }
        let response = match batch {
            None => Response::Published { partition, offset, duplicate },
            Some(count) => {
                let first = Offset(offset.0 + 1 - count);
                Response::Command(CommandResponse::Appended(Appended { first, duplicate }).into())
            }
        };
        ctx.respond(reply, response);
    }
}

/// The accepted messages of one request.
struct Accepted {
    packing: Packing,
    /// The messages that have no entry yet.
    run: Run,
    records: Vec<Record>,
    /// The receiver of each message's response.
    replies: Vec<ReplyTo>,
    payload_bytes: usize,
}

/// The publishes of a partition that wait for a response.
#[derive(Debug, Default)]
pub(super) struct PendingPublishes {
    /// Publishes that appended an entry, in log order and therefore in deadline order. They outlive
    /// their leader epoch: this node still responds if the next leader commits the entry.
    originals: VecDeque<(EntryId, PendingPublish)>,
    /// Duplicates, by the offset of their original, which their response reports. New batches that
    /// must wait for their commit are here too.
    duplicates: BTreeMap<Offset, Vec<PendingPublish>>,
    duplicates_len: usize,
    /// The next check for expired duplicates; never later than their earliest deadline.
    duplicates_check_at: Option<Time>,
}

impl Partition {
    /// Appends the messages that are not duplicates. Each message gets its own response.
    pub(in crate::broker) fn publish(
        &mut self,
        messages: Vec<(ReplyTo, PublishRequest)>,
        ctx: &mut Context<'_>,
    ) {
        let packing = Packing::of(&ctx.resources.view, &self.log.view);
        let run = Run::default();
        let replies = Vec::with_capacity(messages.len());
        let mut accepted =
            Accepted { packing, run, records: Vec::new(), replies, payload_bytes: 0 };
        let filter = self.transfers.slot_filter(&ctx.resources.view, &self.log);
        let ids: Vec<IdHash> =
            messages.iter().map(|(_, one)| one.draft.envelope.id.hash()).collect();
        self.log.replica.state.dedup.prefetch(ids.iter().copied());

        for ((reply, submission), id) in messages.into_iter().zip(ids) {
            match self.accept(reply, submission, id, filter.as_ref(), &mut accepted, ctx) {
                Ok(()) => {}
                // The client may know the log of a newer leader, so this one must first confirm
                // that it still leads (rule R9).
                Err(refused @ Refused::OffsetMoved { expected, end }) if expected > end => {
                    self.fenced.respond(reply, Response::Refused(refused), &self.log, ctx);
                }
                Err(refused) => ctx.refuse(reply, refused),
            }
        }

        let Accepted { mut run, mut records, replies, payload_bytes, .. } = accepted;
        self.log.replica.append_run(&mut run, packing, ctx.cluster_time, &mut records);
        let Some(first) = records.first() else { return };
        self.log.fail_truncated_publishes(first.header().index, ctx);

        // Replies are paired with offsets by position, so a miscount would confirm wrong offsets.
        let appended: u64 = records.iter().map(Record::count).sum();
        assert_eq!(appended, replies.len() as u64, "each accepted message must have one offset");
        self.log.uncounted.push(&records, replies.len() as u64, payload_bytes);
        let places = records.iter().flat_map(|record| {
            let Header { index, epoch, offset, .. } = *record.header();
            (offset.0..record.end().0).map(move |at| (EntryId { epoch, index }, Offset(at)))
        });
        let deadline = ctx.now.since_start + PUBLISH_WAIT;
        for ((entry, offset), reply) in places.zip(replies) {
            let pending = PendingPublish { reply, offset, batch: None, deadline, duplicate: false };
            self.log.publishes.originals.push_back((entry, pending));
        }

        // The publishes must be waiting by now: under `leader` durability, this call responds to
        // them.
        self.log.write(records, ctx);
    }

    /// Gives a message its offset, unless it is a duplicate.
    fn accept(
        &mut self,
        reply: ReplyTo,
        submission: PublishRequest,
        id: IdHash,
        filter: Option<&SlotFilter>,
        accepted: &mut Accepted,
        ctx: &mut Context<'_>,
    ) -> Result<(), Refused> {
        self.log.check_leading()?;
        let PublishRequest { source, draft, mut options, .. } = submission;

        // If key ranges have moved, the key may belong elsewhere, or the original of a retry may be
        // in the partition that had the key before.
        if let Some(filter) = filter {
            let key = draft.envelope.key.as_deref().map(str::as_bytes);
            check_slot(filter, key, slot(&draft.envelope), &ctx.resources.view, &self.log)?;
            if let Some(Original { partition, offset }) =
                find_moved(id, &draft.envelope, &self.log)?
            {
                let original = PendingPublish {
                    reply,
                    offset,
                    batch: None,
                    deadline: Time(0),
                    duplicate: true,
                };
                original.complete(partition.into(), ctx);
                return Ok(());
            }
        }

        // The origin is the partition that had the key before any move. Sequence numbers are also
        // compared by origin, because they arrive in order only within each (rule V4).
        let origin = filter
            .and_then(|_| origin_of(&ctx.resources.view, &self.log.view.topic, &draft.envelope));

        // Duplicates are found before the checks for new messages. The retry of a stored message
        // must succeed even if its expected offset has passed, or the disk is now full.
        match self.find_duplicate(id, &draft, origin)? {
            DedupStatus::Committed(_) if is_planted("repeat-answered-with-last") => {
                ctx.respond(
                    reply,
                    self.log.published(Offset(self.log.replica.state.end.0 - 1), true),
                );
                Ok(())
            }
            DedupStatus::Uncommitted(offset) if is_planted("repeat-answered-early") => {
                ctx.respond(reply, self.log.published(offset, true));
                Ok(())
            }
            DedupStatus::Committed(offset) | DedupStatus::Uncommitted(offset) => {
                self.log.await_duplicate(reply, offset, None, ctx);
                Ok(())
            }
            DedupStatus::New => {
                let Accepted { packing, run, records, replies, payload_bytes } = accepted;
                let conditions = options.redrive.as_deref().copied().unwrap_or_default();
                // A redriven dead letter conflicts only with later messages of its own key, so its
                // expected offset may pass over those of other keys.
                if let Some(partition) = conditions.searched_partition
                    && let Some(expected) = &mut options.expected
                    && let Some(key) = &draft.envelope.key
                {
                    // Staged messages are not in the cache yet.
                    self.log.replica.append_run(run, *packing, ctx.cluster_time, records);
                    pass_other_keys(partition, key.as_bytes(), expected, &self.log)?;
                }
                self.validate_publish(source, draft.payload.len(), &options, ctx)?;
                if let Some(period) = conditions.period {
                    check_period(period, ctx)?;
                    ctx.resources.queue_counters.redriven += 1;
                }

                *payload_bytes += draft.payload.len();
                let ttl = self.log.view.config.ttl;
                let now = ctx.cluster_time;
                self.transfers.late_sequences.record(&draft.envelope, ctx.now.since_start);
                if let Some((sequence, origin)) = draft.envelope.sequence.as_ref().zip(origin) {
                    let latest = self.log.replica.latest_number(&sequence.producer);
                    self.transfers.origin_sequences.record(sequence, origin, latest);
                }

                let timing = self.log.replica.timing(&options, ttl, now);
                if run.ends_before(timing, draft.estimated_size()) {
                    self.log.replica.append_run(run, *packing, now, records);
                }
                self.log.replica.stage(run, draft, id, timing);
                replies.push(reply);
                Ok(())
            }
        }
    }

    /// Looks for an earlier copy of a message: by id, and then by producer sequence number.
    /// `origin` is set in a topic whose ranges have moved.
    fn find_duplicate(
        &self,
        id: IdHash,
        draft: &Draft,
        origin: Option<u32>,
    ) -> Result<DedupStatus, Refused> {
        let is_overtaken = |sequence| {
            self.transfers.late_sequences.is_new(&draft.envelope)
                || origin.is_some_and(|at| self.transfers.origin_sequences.is_new(sequence, at))
        };
        match (self.log.replica.find(id), &draft.envelope.sequence) {
            (DedupStatus::New, Some(sequence)) => match self.log.replica.find_sequence(sequence) {
                Ok(status) => Ok(status),
                Err(_) if is_overtaken(sequence) => Ok(DedupStatus::New),
                Err(newest) => Err(Refused::NumberPassed { number: sequence.number, newest }),
            },
            (known, _) => Ok(known),
        }
    }

    /// Checks whether a new message may be appended.
    pub(super) fn validate_publish(
        &self,
        source: Source,
        bytes: usize,
        options: &PublishOptions,
        ctx: &Context<'_>,
    ) -> Result<(), Refused> {
        if self.log.write_mode(ctx) != WriteMode::Writable && !is_planted("mirror-accepts-publish")
        {
            return Err(Refused::Append(AppendError::ReadOnly));
        }
        self.validate_append(source, bytes, options, ctx)
    }

    /// The checks of [`Self::validate_publish`] that also apply to a mirror's copies.
    pub(super) fn validate_append(
        &self,
        source: Source,
        bytes: usize,
        options: &PublishOptions,
        ctx: &Context<'_>,
    ) -> Result<(), Refused> {
        // Only clients are limited: an oversized dead letter would otherwise block its original
        // forever.
        if let Some(max) = self.log.view.config.message_bytes_max
            && bytes > max as usize
            && source.client() != Source::NODE
        {
            return Err(Refused::PayloadTooLarge(self.log.view.topic.clone(), max));
        }

        // The expected offset is compared with an end that includes uncommitted messages. Otherwise
        // two concurrent publishes could both meet the same condition.
        let end = if is_planted("expected-by-commit") {
            self.log.replica.state.end
        } else {
            self.log.replica.log_end()
        };
        let lifetime = [options.ttl.or(self.log.view.config.ttl), self.log.view.config.retention];
        if lifetime.into_iter().flatten().any(|lifetime| lifetime <= options.delay)
            && !options.delay.is_zero()
        {
            return Err(Refused::ExpiresBeforeDue);
        }
        if let Some(expected) = options.expected
            && expected != end
        {
            return Err(Refused::OffsetMoved { expected, end });
        }

        if self.log.view.frozen {
            // The entry could not commit, and the client would get an unknown outcome.
            return Err(Refused::Frozen);
        }
        self.check_reservation(ctx)?;
        if !ctx.may_append_to(&self.log.view.topic) {
            return Err(Refused::DiskFull);
        }
        if self.is_replication_backlog_full(ctx) {
            return Err(Refused::Overloaded(
                "too many bytes wait for replication to the partition's followers; retry later",
            ));
        }
        if self.log.replica.is_state_full() {
            let why = "the partition's delivery state exceeds 256 MiB; acknowledge or purge \
                       messages, or delete subscriptions";
            return Err(Refused::Overloaded(why));
        }
        if !options.delay.is_zero() && DELAYED_MAX.is_reached(self.log.replica.state.delayed.len())
        {
            return Err(Refused::Overloaded(
                "the partition already holds the maximum of 1000000 delayed messages",
            ));
        }
        Ok(())
    }
}

impl PartitionLog {
    /// Checks that this replica may append entries.
    pub(super) fn check_leading(&self) -> Result<(), Refused> {
        match &self.replica.damaged {
            Some(failure) => Err(self.damage_error(failure.clone())),
            None if self.replica.leading() => Ok(()),
            None => Err(Refused::NotReady),
        }
    }

    /// Responds to an atomic batch once `records`, which it has just appended, are stored.
    pub(super) fn await_commit(
        &mut self,
        reply: ReplyTo,
        records: &[Record],
        ctx: &mut Context<'_>,
    ) {
        let (Some(first), Some(last)) = (records.first(), records.last()) else { return };
        self.fail_truncated_publishes(first.header().index, ctx);
        let Header { index, epoch, .. } = *last.header();
        let end = last.end().0;
        let offset = Offset(end - 1);
        let batch = Some(end - first.header().offset.0);
        let deadline = ctx.now.since_start + PUBLISH_WAIT;
        let pending = PendingPublish { reply, offset, batch, deadline, duplicate: false };
        self.publishes.originals.push_back((EntryId { epoch, index }, pending));
    }

    /// Responds to a duplicate once its original, which ends at `offset`, is committed. `batch` is
    /// the number of messages of an atomic batch.
    pub(super) fn await_duplicate(
        &mut self,
        reply: ReplyTo,
        offset: Offset,
        batch: Option<u64>,
        ctx: &mut Context<'_>,
    ) {
        let deadline = ctx.now.since_start + PUBLISH_WAIT;
        self.await_end(PendingPublish { reply, offset, batch, deadline, duplicate: true }, ctx);
    }

    /// Responds once a new batch of `count` messages, which ends at `offset`, is committed. Unlike
    /// [`Self::await_commit`], this ignores the topic's durability level.
    pub(super) fn await_offset(
        &mut self,
        reply: ReplyTo,
        offset: Offset,
        count: u64,
        ctx: &mut Context<'_>,
    ) {
        let batch = Some(count);
        let deadline = ctx.now.since_start + PUBLISH_WAIT;
        self.await_end(PendingPublish { reply, offset, batch, deadline, duplicate: false }, ctx);
    }

    fn await_end(&mut self, pending: PendingPublish, ctx: &mut Context<'_>) {
        let PendingPublish { reply, offset, .. } = pending;
        if self.replica.serving() && offset < self.replica.state.end {
            pending.complete(self.view.number, ctx);
        } else if DUPLICATES_MAX.is_reached(self.publishes.duplicates_len) {
            ctx.counters().unknown += 1;
            ctx.respond(reply, Response::Unknown);
        } else {
            self.publishes.push_duplicate(pending);
        }
    }

    fn published(&self, offset: Offset, duplicate: bool) -> Response {
        Response::Published { partition: self.view.number, offset, duplicate }
    }

    /// Responds before the commit, if the topic's durability level allows it.
    pub(super) fn respond_before_commit(&mut self, ctx: &mut Context<'_>) {
        if self.publishes.originals.is_empty() || !self.replica.serving() {
            return;
        }
        let last = match self.view.config.durability {
            Durability::Fsync => return,
            Durability::Replicated if is_planted("receipt-not-awaited") => self.replica.last(),
            Durability::Replicated => self.replication.received_by_all(),
            Durability::Leader => self.replica.last(),
        };
        self.complete_publishes(self.replica.within_commit_limit(last), ctx);
    }

    /// Responds to the publishes whose entries are at or below `to`. A publish whose entry was
    /// replaced in another leader epoch is not stored anywhere, and is rejected.
    pub(super) fn complete_publishes(&mut self, to: EntryIndex, ctx: &mut Context<'_>) {
        let originals = &mut self.publishes.originals;
        while let Some((entry, first)) = originals.pop_front_if(|(entry, _)| entry.index <= to) {
            // The index alone proves nothing, because a later leader may have put another entry
            // there. The epoch tells, as long as the log remembers it (rule P2).
            match self.replica.epoch_at(entry.index) {
                Some(epoch) if epoch == entry.epoch || is_planted("deposed-acknowledges") => {
                    first.complete(self.view.number, ctx);
                }
                Some(_) => ctx.refuse(first.reply, Refused::NotReady),
                None => {
                    ctx.counters().unknown += 1;
                    ctx.respond(first.reply, Response::Unknown);
                }
            }
        }
    }

    /// Rejects publishes of earlier leader epochs whose entries lie beyond a committed entry of a
    /// later epoch. Epochs never decrease along a log, so these entries can no longer commit, and
    /// there is no need to wait until they are overwritten.
    pub(super) fn reject_stale_publishes(&mut self, ctx: &mut Context<'_>) {
        let epoch = self.replica.state.epoch;
        let is_stale = |(entry, _): &mut (EntryId, PendingPublish)| entry.epoch < epoch;
        while let Some((_, first)) = self.publishes.originals.pop_front_if(is_stale) {
            ctx.refuse(first.reply, Refused::NotReady);
        }
    }

    /// Fails publishes of an earlier leader epoch whose entries were truncated, because the log now
    /// continues at `next`. Until this epoch commits an entry, another leader may still commit
    /// them, so their outcome is unknown.
    fn fail_truncated_publishes(&mut self, next: EntryIndex, ctx: &mut Context<'_>) {
        let originals = &mut self.publishes.originals;
        let serving = self.replica.serving();
        while let Some((_, first)) = originals.pop_back_if(|(entry, _)| entry.index >= next) {
            if serving {
                ctx.refuse(first.reply, Refused::NotReady);
            } else {
                ctx.counters().unknown += 1;
                ctx.respond(first.reply, Response::Unknown);
            }
        }
    }

    /// Responds to the duplicates whose original is committed.
    pub(super) fn complete_duplicates(&mut self, ctx: &mut Context<'_>) {
        let waiting = self.publishes.duplicates.split_off(&self.replica.state.end);
        let committed = std::mem::replace(&mut self.publishes.duplicates, waiting);
        for publish in committed.into_values().flatten() {
            self.publishes.duplicates_len -= 1;
            publish.complete(self.view.number, ctx);
        }
    }
}

impl PendingPublishes {
    pub(super) fn shrink_to_fit(&mut self) {
        self.originals.shrink_to_fit();
    }

    fn push_duplicate(&mut self, publish: PendingPublish) {
        self.duplicates_len += 1;
        self.duplicates_check_at.get_or_insert(publish.deadline);
        self.duplicates.entry(publish.offset).or_default().push(publish);
    }

    /// Responds with an unknown outcome to the publishes whose deadline has passed.
    pub(super) fn expire(&mut self, ctx: &mut Context<'_>) {
        let now = ctx.now.since_start;
        while let Some((_, publish)) = self.originals.pop_front_if(|(_, one)| one.deadline <= now) {
            ctx.counters().unknown += 1;
            ctx.respond(publish.reply, Response::Unknown);
        }
        if self.duplicates_check_at.is_some_and(|at| at <= now) {
            self.duplicates.retain(|_, waiting| {
                for duplicate in waiting.extract_if(.., |duplicate| duplicate.deadline <= now) {
                    self.duplicates_len -= 1;
                    ctx.counters().unknown += 1;
                    ctx.respond(duplicate.reply, Response::Unknown);
                }
                !waiting.is_empty()
            });
            self.duplicates_check_at =
                self.duplicates.values().flatten().map(|again| again.deadline).min();
        }
    }

    /// Responds with an unknown outcome to all publishes, because the partition is being removed.
    pub(super) fn abandon(&mut self, ctx: &mut Context<'_>) {
        for (_, publish) in self.originals.drain(..) {
            ctx.counters().unknown += 1;
            ctx.respond(publish.reply, Response::Unknown);
        }
        self.abandon_duplicates(ctx);
    }

    /// Responds with an unknown outcome to all duplicates, because this node no longer leads.
    pub(super) fn abandon_duplicates(&mut self, ctx: &mut Context<'_>) {
        for publish in std::mem::take(&mut self.duplicates).into_values().flatten() {
            ctx.counters().unknown += 1;
            ctx.respond(publish.reply, Response::Unknown);
        }
        self.duplicates_len = 0;
        self.duplicates_check_at = None;
    }

    /// The next time at which a pending publish or duplicate may time out.
    pub(super) fn wakeup(&self) -> Option<Time> {
        let first = self.originals.front().map(|(_, publish)| publish.deadline);
        [first, self.duplicates_check_at].into_iter().flatten().min()
    }

    pub(super) fn check(&self) -> Result<(), String> {
        let repeats: usize = self.duplicates.values().map(Vec::len).sum();
        if repeats != self.duplicates_len || repeats > DUPLICATES_MAX.normal() {
            return Err(format!(
                "{repeats} duplicates wait for their originals, which differs from the recorded \
                 count or exceeds the limit of {DUPLICATES_MAX}"
            ));
        }
        Ok(())
    }
}
