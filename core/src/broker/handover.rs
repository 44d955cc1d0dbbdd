//! The shard's part in planned handovers: starts them, and answers the settlements they defer.

use std::collections::BTreeSet;

use super::shard::Shard;
use crate::cluster::message::{AskLogEnds, LogEnds};
use crate::ids::{DiskId, PartitionId, RequestId};
use crate::machine::{Now, Report, Response, ShardEffect};

impl Shard {
    /// Reports the ends of logs. The controller asks a live leader before it moves the leadership,
    /// so the question also starts a handover. This node's own drain request is answered only for
    /// partitions whose delivery state is committed.
    pub(super) fn on_log_ends_asked(
        &mut self,
        asker: DiskId,
        ask: &AskLogEnds,
        now: Now,
        effects: &mut Vec<ShardEffect>,
    ) {
        let is_shutdown = asker == self.node.0 && ask.number == AskLogEnds::DRAIN;
        let mut ends = Vec::new();
        for &id in &ask.partitions {
            if self.partitions.get(&id).is_some_and(|held| held.has_delivery_state()) {
                self.on(id, now, effects, |held, desk| held.begin_handover(is_shutdown, desk));
            }
            let held = self.partitions.get(&id).filter(|held| !is_shutdown || held.is_drained());
            ends.extend(held.map(|held| (id, held.log_end())));
        }
        if !ends.is_empty() {
            let ends = LogEnds { number: ask.number, ends };
            effects.push(ShardEffect::Report(Report::LogEnds { asker, ends }));
        }
    }

    /// Makes a settle request wait for those of its partitions that are in a handover.
    pub(super) fn hold_settlement(
        &mut self,
        request: RequestId,
        partitions: BTreeSet<PartitionId>,
        now: Now,
        effects: &mut Vec<ShardEffect>,
    ) {
        for id in partitions {
            let waits = self.on(id, now, effects, |held, desk| held.hold_settlement(request, desk));
            if let Some(verdicts) = self.routes.verdicts.get_mut(&request) {
                verdicts.missing += usize::from(waits == Some(true));
            }
        }
    }

    /// Completes the settle requests that partitions have stopped holding.
    pub(super) fn release_settlements(&mut self, now: Now, effects: &mut Vec<ShardEffect>) {
        while let Some((request, is_confirmed)) = self.bench.settlements.pop_front() {
            // The tokens were counted when they were settled.
            let confirmed = Response::Settled { count: 0, expired: Vec::new() };
            let response = if is_confirmed { confirmed } else { Response::Unknown };
            self.verdicts_answered(request, response, now, effects);
        }
    }
}
