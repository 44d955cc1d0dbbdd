//! Pulls of a subscription: reserves messages, reads them, and sends those that it wants.

use std::collections::BTreeSet;
use std::time::Duration;

use super::Partition;
use crate::broker::delivery::{AckToken, DELIVERY_BYTES_MAX, Delivered, Run};
use crate::broker::desk::{Desk, Reading, ReplyTo};
use crate::broker::replica::{Found, Record};
use crate::ids::{Offset, SubscriptionId};
use crate::machine::{Response, Time};

/// How often one pull asks the disk at most.
const PULL_READS_MAX: usize = 16;
/// How many messages one read finds at most to have given way to newer ones.
const SUPERSEDED_MAX: u64 = 10_000;
/// The factor by which a pull reads further ahead after a round without a wanted message.
const READ_AHEAD_GROWTH: usize = 8;
/// A partition skips unwanted messages for one pull for this long. It then returns nothing, and the
/// pull asks again if it may still wait.
const SCAN_TIMEOUT: Duration = Duration::from_secs(1);

/// The limits of one round of a pull.
#[derive(Clone, Copy, Debug)]
struct Round {
    /// The most messages to send.
    count_max: usize,
    /// The most messages to read.
    read_max: usize,
    /// No further round starts from this time on.
    until: Time,
}

impl Round {
    fn next(self) -> Self {
        Self { read_max: self.read_max.saturating_mul(READ_AHEAD_GROWTH), ..self }
    }
}

/// Messages of a subscription on their way to a reader.
#[derive(Clone, Debug)]
pub(in crate::broker) struct Pulling {
    pub(in crate::broker) reply: ReplyTo,
    pub(super) subscription: SubscriptionId,
    /// All that is leased for it.
    pub(super) runs: Vec<Run>,
    /// How many of the runs were read.
    pub(super) runs_read: usize,
    /// How often the disk was asked.
    reads: usize,
    pub(super) records: Vec<Record>,
    /// Messages that gave way to newer ones of their keys.
    superseded: BTreeSet<Offset>,
    round: Round,
}

impl Pulling {
    /// How many bytes it may still bring.
    pub(super) fn room(&self) -> usize {
        DELIVERY_BYTES_MAX.saturating_sub(self.records.iter().map(Record::len).sum())
    }

    /// The next run is read; false when it is not whole, and so the last one: what is left of it
    /// is not overtaken by the next.
    pub(super) fn take(&mut self, records: Vec<Record>) -> bool {
        let whole = self.runs.get(self.runs_read).is_some_and(|run| run.count == records.len());
        self.runs_read += 1;
        self.records.extend(records);
        whole
    }

    /// The next run is read where messages may have given way to newer ones: those have that stand
    /// before one that was read.
    pub(super) fn take_sparse(&mut self, mut records: Vec<Record>) -> bool {
        let Some(run) = self.runs.get(self.runs_read).copied() else { return false };
        let there: BTreeSet<Offset> = records.iter().map(|one| one.header().offset).collect();
        let last = there.last().map_or(0, |last| last.0.min(run.from.0 + SUPERSEDED_MAX));
        let before = (run.from.0..last).map(Offset);
        self.superseded.extend(before.filter(|offset| !there.contains(offset)));
        records.retain(|one| run.holds(one.header().offset));
        self.runs_read += 1;
        self.records.extend(records);
        run.offsets().all(|offset| there.contains(&offset) || self.superseded.contains(&offset))
    }
}

impl Partition {
    /// Leases the next messages of a subscription and answers with them; false if there are none.
    pub(in crate::broker) fn pull(
        &mut self,
        reply: ReplyTo,
        id: &SubscriptionId,
        count_max: usize,
        desk: &mut Desk<'_>,
    ) -> bool {
        let until = desk.now.since_start + SCAN_TIMEOUT;
        self.pull_rounds(reply, id, Round { count_max, read_max: count_max, until }, desk)
    }

    /// Reads ever more messages at a time, until one is wanted or the disk is needed.
    fn pull_rounds(
        &mut self,
        reply: ReplyTo,
        id: &SubscriptionId,
        mut round: Round,
        desk: &mut Desk<'_>,
    ) -> bool {
        loop {
            let end = self.replica.state.end;
            let amount = (round.read_max, round.read_max > round.count_max);
            let runs = self.deliveries.take(id, end, amount, desk.now.since_start);
            if runs.is_empty() {
                return false;
            }
            let pulling = Pulling {
                reply,
                subscription: id.clone(),
                runs,
                runs_read: 0,
                reads: 0,
                records: Vec::new(),
                superseded: BTreeSet::new(),
                round,
            };
            let Some(pulling) = self.gather(Box::new(pulling), desk) else {
                return true;
            };
            desk.counters().cache_hits += 1;
            if self.pulled(*pulling, desk) {
                return true;
            }
            round = round.next();
        }
    }

    /// Reads the runs that are left, as far as memory holds them and the delivery has room. Gives
    /// nothing when the disk was asked for the next one.
    pub(super) fn gather(
        &mut self,
        mut pulling: Box<Pulling>,
        desk: &mut Desk<'_>,
    ) -> Option<Box<Pulling>> {
        while let Some(&run) = pulling.runs.get(pulling.runs_read)
            && pulling.room() > 0
        {
            match self.replica.read(run.from, run.count, pulling.room()) {
                Found::Here(found) => {
                    if !pulling.take(found) {
                        break;
                    }
                }
                Found::Below if pulling.reads >= PULL_READS_MAX => break,
                Found::Below => {
                    pulling.reads += 1;
                    self.read(run.from, run.count, Reading::Pull(pulling), desk);
                    return None;
                }
            }
        }
        Some(pulling)
    }

    /// Answers with what was read; looks for other messages when nothing of it is wanted.
    pub(super) fn finish_pull(&mut self, pulling: Pulling, desk: &mut Desk<'_>) {
        let (reply, subscription) = (pulling.reply, pulling.subscription.clone());
        let next = pulling.round.next();
        if self.pulled(pulling, desk) {
            return;
        }
        let is_late = next.until <= desk.now.since_start;
        if is_late || !self.pull_rounds(reply, &subscription, next, desk) {
            desk.answer(reply, Response::Pulled(Vec::new()));
        }
    }

    /// Answers with what was read and is wanted; false when nothing is.
    pub(super) fn pulled(&mut self, pulling: Pulling, desk: &mut Desk<'_>) -> bool {
        let Pulling { reply, subscription, runs, records, mut superseded, round, .. } = pulling;
        // A message that left the log during the read is missing there, but not superseded.
        superseded.retain(|offset| !self.replica.state.carried.contains(*offset));
        let (now, ttl_time) = (desk.moment(), desk.ttl_time());
        let read = (records, superseded);
        let given =
            self.deliveries.deliver(&subscription, &runs, read, round.count_max, now, ttl_time);
        let counters = desk.counters();
        counters.expired += given.expired;
        counters.filtered += given.filtered;
        counters.delivered += given.messages.len() as u64;
        counters.redelivered += given.messages.iter().filter(|(_, n)| *n > 1).count() as u64;
        if given.messages.is_empty() {
            return false;
        }
        let is_throttled = self.deliveries.is_throttled(&subscription, self.replica.state.end);
        counters.pulls_throttled += u64::from(is_throttled);
        self.write_delivery_state(desk);
        let (topic, partition) = (&self.view.topic, self.view.number);
        let with_token = |(record, attempt): (Record, u32)| {
            let offset = record.header().offset;
            let token = AckToken { partition: self.view.id, offset, attempt };
            Delivered { topic: topic.clone(), partition, record, token }
        };
        desk.answer(reply, Response::Pulled(given.messages.into_iter().map(with_token).collect()));
        true
    }
}
