//! Pulls of a subscription: reserves messages, reads them, and sends those that pass its filter.

use std::collections::BTreeSet;

use super::Partition;
use crate::broker::context::{Context, FruitlessPull, PendingPull, PullRound, ReadPurpose};
use crate::broker::delivery::CompletedRead;
use crate::broker::expansions::PageRequest;
use crate::broker::log::{CacheRead, Record};
use crate::broker::request::{AckToken, Delivered, ReplyTo, Response};
use crate::ids::SubscriptionId;
use crate::small_limits::Limit;

/// The maximum disk reads per round of a pull.
const PULL_READS_MAX: Limit<usize> = Limit::new(16, "pull-reads", &[1, 2]);

impl Partition {
    /// Leases the next messages of a subscription and responds with them. Returns `false`, without
    /// responding, if there are none for this consumer.
    pub(in crate::broker) fn pull(
        &mut self,
        reply: ReplyTo,
        id: &SubscriptionId,
        mut round: PullRound,
        received: &[AckToken],
        ctx: &mut Context<'_>,
    ) -> bool {
        let last = received.iter().find(|token| token.partition == self.log.view.id);
        round.origin.received = last.map(|token| (token.offset, token.attempt));
        self.pull_rounds(reply, id, round, received, ctx)
    }

    /// Reads growing batches until a message is deliverable or a disk read is needed.
    fn pull_rounds(
        &mut self,
        reply: ReplyTo,
        id: &SubscriptionId,
        mut round: PullRound,
        received: &[AckToken],
        ctx: &mut Context<'_>,
    ) -> bool {
        loop {
            let end = self.log.replica.state.stable_end();
            let is_read_ahead = round.read_max > round.count_max;
            let now = ctx.now.since_start;
            let reserved =
                self.deliveries.reserve(id, round.origin, end, round.read_max, is_read_ahead, now);
            let Some((reservation, ranges)) = reserved else { return false };
            let pull = PendingPull {
                reply,
                subscription: id.clone(),
                reservation,
                ranges,
                ranges_read: 0,
                reads: 0,
                records: Vec::new(),
                superseded: BTreeSet::new(),
                round,
                received: received.to_vec(),
            };
            let Some(pull) = self.read_ranges(Box::new(pull), ctx) else {
                return true;
            };
            ctx.counters().cache_hits += 1;
            if self.try_deliver(*pull, ctx) {
                return true;
            }
            round = round.next();
        }
    }

    /// Reads the remaining ranges from the cache until the response is full. Returns `None` if it
    /// had to start a disk read.
    pub(super) fn read_ranges(
        &mut self,
        mut pull: Box<PendingPull>,
        ctx: &mut Context<'_>,
    ) -> Option<Box<PendingPull>> {
        while let Some(&range) = pull.ranges.get(pull.ranges_read)
            && pull.remaining_bytes() > 0
        {
            let page = PageRequest::new(range.from, range.count, pull.remaining_bytes());
            match self.log.read_memory(page, ctx) {
                CacheRead::Hit(found) => {
                    if !pull.add_range(found) {
                        break;
                    }
                }
                CacheRead::Miss if PULL_READS_MAX.is_reached(pull.reads) => break,
                CacheRead::Miss => {
                    pull.reads += 1;
                    self.read(range.from, range.count, ReadPurpose::Pull(pull), ctx);
                    return None;
                }
            }
        }
        Some(pull)
    }

    /// Responds with the messages read, or starts another round if none of them is deliverable.
    /// If the partition has no more, the shard decides how the pull goes on.
    pub(super) fn finish_pull(&mut self, mut pull: PendingPull, ctx: &mut Context<'_>) {
        let reply = pull.reply;
        let subscription = pull.subscription.clone();
        let next = pull.round.next();
        let received = std::mem::take(&mut pull.received);
        if self.try_deliver(pull, ctx) {
            return;
        }
        if next.until <= ctx.now.since_start {
            ctx.respond(reply, Response::Pulled(Vec::new()));
        } else if !self.pull_rounds(reply, &subscription, next, &received, ctx) {
            let partition = self.log.view.id;
            let pull = FruitlessPull { reply, partition, subscription, round: next, received };
            ctx.resources.fruitless_pulls.push_back(pull);
        }
    }

    /// Responds with the deliverable messages among those read. Returns `false` if there are none.
    pub(super) fn try_deliver(&mut self, pull: PendingPull, ctx: &mut Context<'_>) -> bool {
        let PendingPull { reply, subscription, ranges, mut records, mut superseded, round, .. } =
            pull;
        // A message that a trim carried out of the log during the read is not superseded.
        superseded.retain(|offset| !self.log.replica.state.carried.contains(*offset));
        // Aborted messages are acknowledged without delivery, like superseded ones (rule Y5).
        let transactions = &self.log.replica.state.transactions;
        let aborted = records.extract_if(.., |one| transactions.is_aborted(one.header().offset));
        superseded.extend(aborted.map(|one| one.header().offset));
        superseded.extend(self.marks.take_redriven(&mut records, &subscription, &self.log, ctx));
        let now = ctx.input_time();
        let ttl_time = ctx.ttl_time();
        self.access.record(&records, ctx);
        let log_time = self.log.replica.state.time;
        let read = CompletedRead { ranges: &ranges, records, superseded, log_time };
        let outcome = self.deliveries.deliver(
            &subscription,
            pull.reservation,
            read,
            round.count_max,
            now,
            ttl_time,
        );
        if round.origin.member.is_some() {
            // A group resumes its dead letters when it reads them.
            self.start_dead_letters(ctx);
        }
        let counters = ctx.counters();
        counters.expired += outcome.expired;
        counters.filtered += outcome.filtered;
        counters.delivered += outcome.messages.len() as u64;
        counters.redelivered += outcome.redelivered;
        if outcome.messages.is_empty() {
            return false;
        }
        let end = self.log.replica.state.stable_end();
        let is_throttled = self.deliveries.is_throttled(&subscription, end);
        counters.pulls_throttled += u64::from(is_throttled);
        let delivered = outcome.messages.len() as u64;
        ctx.meter(|meter| meter.on_delivered(self.log.view.id, &subscription, delivered));
        self.handover.write_delivery_state(&mut self.log, &mut self.deliveries, ctx);
        let topic = &self.log.view.topic;
        let partition = self.log.view.number;
        let with_token = |(record, attempt): (Record, u32)| {
            let offset = record.header().offset;
            let token = AckToken { partition: self.log.view.id, offset, attempt };
            Delivered { topic: topic.clone(), partition, record, token }
        };
        ctx.respond(
            reply,
            Response::Pulled(outcome.messages.into_iter().map(with_token).collect()),
        );
        true
    }
}
