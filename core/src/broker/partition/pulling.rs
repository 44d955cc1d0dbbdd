//! Pulls of a subscription: reserves messages, reads them, and sends those that pass its filter.

use std::collections::BTreeSet;
use std::time::Duration;

use super::Partition;
use crate::broker::context::{Desk, Pulling, Reading, Round};
use crate::broker::log::{Found, Record};
use crate::broker::request::{AckToken, Delivered, ReplyTo, Response};
use crate::ids::SubscriptionId;

/// The maximum disk reads per round of a pull.
const PULL_READS_MAX: usize = 16;
/// The longest time that one pull spends skipping messages in a partition. The partition then
/// returns nothing, and the pull asks again if its deadline allows.
const SCAN_TIMEOUT: Duration = Duration::from_secs(1);

impl Partition {
    /// Leases the next messages of a subscription and responds with them. Returns `false`, without
    /// responding, if there are none.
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

    /// Reads growing batches until a message is deliverable or a disk read is needed.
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

    /// Reads the remaining ranges from the cache until the response is full. Returns `None` if it
    /// had to start a disk read.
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

    /// Responds with the messages read, or starts another round if none of them is deliverable.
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

    /// Responds with the deliverable messages among those read. Returns `false` if there are none.
    pub(super) fn pulled(&mut self, pulling: Pulling, desk: &mut Desk<'_>) -> bool {
        let Pulling { reply, subscription, runs, records, mut superseded, round, .. } = pulling;
        // A message that a trim carried out of the log during the read is not superseded.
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
