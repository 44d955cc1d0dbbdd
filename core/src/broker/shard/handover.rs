//! Planned leader handovers: starts them, and completes the settle requests that they defer.

use std::collections::BTreeSet;

use super::{InputContext, Shard};
use crate::broker::event::ShardEffect;
use crate::broker::request::Response;
use crate::cluster::event::Report;
use crate::cluster::message::{LogEnds, LogEndsQuery};
use crate::ids::{DiskId, EntryIndex, PartitionId, RequestId};

impl Shard {
    /// Reports where the requested partitions' logs end, and starts their handover, because the
    /// controller queries a live leader just before it moves leadership. The response to a drain
    /// request lists the partitions whose delivery state is committed instead.
    pub(super) fn on_log_ends_request(
        &mut self,
        requester: DiskId,
        request: &LogEndsQuery,
        ctx: &mut InputContext<'_>,
    ) {
        let mut drained = Vec::new();
        let mut ends = Vec::new();
        for &id in &request.partitions {
            if self.partitions.get(id).is_some_and(|it| it.log.has_delivery_state()) {
                self.with_partition(id, ctx, |partition, ctx| {
                    partition.begin_handover(request.is_drain, ctx);
                });
            }
            if request.is_drain {
                if self.with_partition(id, ctx, |it, ctx| it.try_finish_drain(ctx)) == Some(true) {
                    drained.push(id);
                }
            } else if let Some(Some(mut end)) =
                self.with_partition(id, ctx, |it, ctx| it.log.log_end(ctx))
            {
                end.is_cold |= self.tasks.cold.contains(&id) && end.last > EntryIndex(0);
                ends.push((id, end));
            }
        }
        if !drained.is_empty() {
            ctx.effects.push(ShardEffect::Report(Report::Drained(drained)));
        }
        if !ends.is_empty() {
            let ends = LogEnds { number: request.number, ends };
            ctx.effects.push(ShardEffect::Report(Report::LogEnds { asker: requester, ends }));
        }
    }

    /// Makes a settle request wait for those of its partitions that are in a handover.
    pub(super) fn hold_settlement(
        &mut self,
        request: RequestId,
        partitions: &BTreeSet<PartitionId>,
        ctx: &mut InputContext<'_>,
    ) {
        for &id in partitions {
            let is_held = self
                .with_partition(id, ctx, |partition, ctx| partition.hold_settlement(request, ctx));
            if is_held == Some(true) {
                self.settle_requests.add_part(request);
            }
        }
    }

    /// Completes the settle requests that partitions have stopped holding.
    pub(super) fn release_settlements(&mut self, ctx: &mut InputContext<'_>) {
        while let Some((request, is_confirmed)) = self.resources.settlements.pop_front() {
            // The tokens were counted when they were settled.
            let confirmed = Response::Settled { count: 0, expired: Vec::new() };
            let response = if is_confirmed { confirmed } else { Response::Unknown };
            let completion = self.settle_requests.on_part_response(request, response);
            self.complete(completion, ctx);
        }
    }
}
