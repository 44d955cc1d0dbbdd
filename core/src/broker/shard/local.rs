//! Serves the requests that are not routed to a leader: producers' batches, reads and watches.

use std::collections::{BTreeMap, BTreeSet};

use super::partitions::Partitions;
use super::pull::check_consumer;
use super::{InputContext, Shard, check_limit};
use crate::broker::append::Append;
use crate::broker::command::CommandResponse;
use crate::broker::context::{Context, PullRound};
use crate::broker::delivery::{ConsumerId, PullOrigin};
use crate::broker::log::{Isolation, LogBounds};
use crate::broker::partition::Partition;
use crate::broker::request::{LocalRequest, LogWatch, ProducerBatch, ReplyTo, Response};
use crate::error::Refused;
use crate::ids::{Offset, PartitionId};
use crate::small_limits::Limit;
use crate::time::Time;
use crate::zoo::is_planted;

/// The maximum positions, summed over all watches of a shard, that wait for messages.
const WATCHED_POSITIONS_MAX: Limit<usize> = Limit::new(1 << 20, "watched-positions", &[32, 64]);

/// The watches that wait, by reader.
#[derive(Debug, Default)]
pub(super) struct LogWatches {
    waiting: BTreeMap<u64, WaitingWatch>,
    deadlines: BTreeSet<(Time, u64)>,
    /// The offset and isolation level of each reader of a partition, and whether it accepts a
    /// follower.
    positions: BTreeMap<(PartitionId, u64), (Offset, Isolation, bool)>,
    /// The readers whose wait is over.
    ready: BTreeSet<u64>,
}

#[derive(Debug)]
struct WaitingWatch {
    reply: ReplyTo,
    watch: LogWatch,
    deadline: Time,
}

impl LogWatches {
    /// Ends the wait of a partition's readers that are no longer caught up. `partition` is `None`
    /// if this shard no longer has it.
    pub(super) fn on_change(&mut self, id: PartitionId, partition: Option<&Partition>) {
        if is_planted("kafka-fetch-not-woken") {
            return;
        }
        let [for_leader, for_replica] = [false, true].map(|accepts| partition?.log.bounds(accepts));
        let readers = self.positions.range((id, 0)..=(id, u64::MAX));
        let ready = readers.filter(|(_, (offset, isolation, accepts_follower))| {
            let bounds = if *accepts_follower { for_replica } else { for_leader };
            bounds.is_none_or(|bounds| !bounds.is_caught_up(*offset, *isolation))
        });
        self.ready.extend(ready.map(|((_, reader), _)| *reader));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    pub(super) fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    pub(super) fn wakeup(&self) -> Option<Time> {
        self.deadlines.first().map(|(deadline, _)| *deadline)
    }

    pub(super) fn check(&self) -> Result<(), String> {
        check_limit("watched positions", self.positions.len(), WATCHED_POSITIONS_MAX.normal())
    }

    fn insert(&mut self, waiting: WaitingWatch) {
        let LogWatch { reader, isolation, accepts_follower, .. } = waiting.watch;
        for &(id, offset) in &waiting.watch.positions {
            self.positions.insert((id, reader), (offset, isolation, accepts_follower));
        }
        self.deadlines.insert((waiting.deadline, reader));
        self.waiting.insert(reader, waiting);
    }

    fn remove(&mut self, reader: u64) -> Option<WaitingWatch> {
        self.ready.remove(&reader);
        let waiting = self.waiting.remove(&reader)?;
        self.deadlines.remove(&(waiting.deadline, reader));
        for (id, _) in &waiting.watch.positions {
            self.positions.remove(&(*id, reader));
        }
        Some(waiting)
    }

    fn next_due(&self, now: Time) -> Option<u64> {
        let expired = self.deadlines.first().filter(|(deadline, _)| *deadline <= now);
        self.ready.first().or(expired.map(|(_, reader)| reader)).copied()
    }

    /// Responds to the watches that have something to read, or have timed out.
    pub(super) fn complete(&mut self, partitions: &Partitions, ctx: &mut Context<'_>) {
        while let Some(reader) = self.next_due(ctx.now.since_start) {
            self.end(reader, partitions, ctx);
        }
    }

    fn start(
        &mut self,
        reply: ReplyTo,
        watch: LogWatch,
        partitions: &Partitions,
        ctx: &mut Context<'_>,
    ) {
        self.end(watch.reader, partitions, ctx);
        let deadline = ctx.now.since_start + watch.wait;
        let waiting = WaitingWatch { reply, watch, deadline };
        let watch = &waiting.watch;
        let is_caught_up = |&(id, offset): &(PartitionId, Offset)| {
            let bounds = partitions.watched_bounds(id, offset, watch, ctx);
            bounds.is_some_and(|bounds| bounds.is_caught_up(offset, watch.isolation))
        };
        if watch.wait.is_zero() || !watch.positions.iter().all(is_caught_up) {
            respond_with_bounds(&waiting, partitions, ctx);
        } else if self.positions.len() + watch.positions.len() > WATCHED_POSITIONS_MAX.get() {
            let why = "too many reads already wait for new messages; retry later";
            ctx.refuse(reply, Refused::Overloaded(why));
        } else {
            self.insert(waiting);
        }
    }

    fn end(&mut self, reader: u64, partitions: &Partitions, ctx: &mut Context<'_>) {
        if let Some(waiting) = self.remove(reader) {
            respond_with_bounds(&waiting, partitions, ctx);
        }
    }
}

impl Shard {
    pub(super) fn serve_local(
        &mut self,
        reply: ReplyTo,
        request: LocalRequest,
        ctx: &mut InputContext<'_>,
    ) {
        match request {
            LocalRequest::Produce(id, batch) => self.admit_produced(reply, id, batch, ctx),
            LocalRequest::Producers(id) => {
                match self.partitions.get(id).and_then(|it| it.log.producers()) {
                    Some(all) => {
                        self.respond(
                            reply,
                            Response::Command(CommandResponse::Producers(all).into()),
                            ctx,
                        );
                    }
                    None => self.reject(reply, Refused::NotReady, ctx),
                }
            }
            LocalRequest::Acquire(id, subscription, count_max) => {
                self.acquire(reply, id, ConsumerId::of(&subscription), count_max, ctx);
            }
            LocalRequest::Settle(id, subscription, settlements) => {
                self.settle_durably(reply, id, &subscription, settlements, ctx);
            }
            LocalRequest::Read(id, read) => {
                if self.with_partition(id, ctx, |it, ctx| it.read_log(reply, read, ctx)).is_none() {
                    self.reject(reply, Refused::NotReady, ctx);
                }
            }
            LocalRequest::Watch(watch) => {
                let ctx = &mut self.resources.context(ctx.now, ctx.effects);
                self.log_watches.start(reply, watch, &self.partitions, ctx);
            }
            LocalRequest::ReplicaFetch(fetch) => self.fetch_from_replica(reply, fetch, ctx),
        }
    }

    pub(super) fn acquire(
        &mut self,
        reply: ReplyTo,
        id: PartitionId,
        consumer: ConsumerId,
        count_max: usize,
        ctx: &mut InputContext<'_>,
    ) {
        let served = self.partitions.bounds_of(id, false).ok_or(Refused::NotReady);
        if let Err(refused) = check_consumer(&consumer, &self.view).and(served) {
            return self.reject(reply, refused, ctx);
        }
        let member = consumer.member;
        let origin = PullOrigin { member, names_partition: true, ..PullOrigin::default() };
        let round = PullRound::first(count_max, origin, ctx.now.since_start);
        let has_responded = self.with_partition(id, ctx, |it, ctx| {
            it.pull(reply, &consumer.subscription, round, &[], ctx)
        });
        if has_responded == Some(true) {
            return;
        }
        let lost_at = self.resources.controller_lost_at;
        let now = ctx.now.since_start;
        if self.partitions.get(id).is_some_and(|it| it.log.is_in_doubt(lost_at, now)) {
            self.reject(reply, Refused::NotReady, ctx);
        } else {
            self.respond(reply, Response::Pulled(Vec::new()), ctx);
        }
    }

    fn admit_produced(
        &mut self,
        reply: ReplyTo,
        id: PartitionId,
        batch: Box<ProducerBatch>,
        ctx: &mut InputContext<'_>,
    ) {
        let checked = match batch.pack {
            None => batch.validate().map_err(Refused::Append),
            Some(_) => {
                assert!(batch.messages.is_empty(), "a packed batch has its messages in the pack");
                Ok(())
            }
        };
        match checked {
            Ok(()) => self.admit(id, vec![Append::of_producer(reply, *batch)], ctx),
            Err(refused) => self.reject(reply, refused, ctx),
        }
    }
}

impl Partitions {
    fn bounds_of(&self, id: PartitionId, accepts_follower: bool) -> Option<LogBounds> {
        self.get(id)?.log.bounds(accepts_follower)
    }

    /// The bounds for a reader at `offset`. A replica in doubt gives them only to a reader for
    /// which it has messages (rule R11).
    fn watched_bounds(
        &self,
        id: PartitionId,
        offset: Offset,
        watch: &LogWatch,
        ctx: &Context<'_>,
    ) -> Option<LogBounds> {
        let log = &self.get(id)?.log;
        let bounds = log.bounds(watch.accepts_follower)?;
        let is_at_end = offset >= bounds.readable_end(watch.isolation);
        let is_in_doubt = log.is_in_doubt(ctx.resources.controller_lost_at, ctx.now.since_start);
        (!is_at_end || !is_in_doubt).then_some(bounds)
    }
}

fn respond_with_bounds(waiting: &WaitingWatch, partitions: &Partitions, ctx: &mut Context<'_>) {
    let positions = waiting.watch.positions.iter();
    let bounds = positions.map(|&(id, at)| partitions.watched_bounds(id, at, &waiting.watch, ctx));
    let response = CommandResponse::Bounds(bounds.collect());
    ctx.respond(waiting.reply, Response::Command(Box::new(response)));
}
