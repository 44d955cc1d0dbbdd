//! The leader's records about the dedup window: id lists (rule D7) and evictions (rule D8).

use super::Partition;
use crate::broker::context::Context;
use crate::broker::log::{ControlRecord, DedupRecord, Eviction};

/// The age in milliseconds below which no id is evicted. A node retries a forwarded publish for
/// 10 s, and the last attempt may take 5 s to arrive.
const EVICTED_AGE_MIN: u64 = 15_000;

impl Partition {
    /// Appends an id list if one is due. `is_round` lowers the threshold.
    pub(in crate::broker) fn list_ids(&mut self, is_round: bool, ctx: &mut Context<'_>) {
        let dedup = &self.log.replica.state.dedup;
        if dedup.is_list_due(is_round)
            && self.may_write_dedup_record(ctx)
            && ctx.may_write()
            && let Some(list) = dedup.list(self.log.replica.commit())
        {
            self.write_dedup_record(DedupRecord::Listed(list), ctx);
        }
    }

    /// Shortens the window or the lanes towards `kept` ids in all, on all replicas. Each may keep
    /// half, and whatever the other leaves, so chosen ids never displace a small table of lanes.
    pub(in crate::broker) fn evict_ids(
        &mut self,
        kept: usize,
        ctx: &mut Context<'_>,
    ) -> Option<Eviction> {
        let state = &self.log.replica.state;
        let idle = ctx.cluster_time.0.saturating_sub(state.time.0);
        let lanes_kept = (kept / 2).max(kept.saturating_sub(state.dedup.len()));
        let window_kept = kept - state.lanes.weight().min(lanes_kept);
        let of_lanes = state.lanes.eviction(lanes_kept, EVICTED_AGE_MIN, idle);
        let of_lanes = of_lanes.map(|it| (DedupRecord::LanesEvicted { idle: it.age }, it));
        let of_window = state.dedup.eviction(window_kept, EVICTED_AGE_MIN, idle);
        let of_window = of_window.map(|(below, it)| (DedupRecord::Evicted { below }, it));
        let (record, eviction) = of_lanes.into_iter().chain(of_window).max_by_key(|it| it.1.ids)?;
        if !self.may_write_dedup_record(ctx) {
            return None;
        }
        self.write_dedup_record(record, ctx);
        Some(eviction)
    }

    /// Only one such record may be uncommitted at a time. Records are planned from the committed
    /// window, so a second one would repeat the first.
    fn may_write_dedup_record(&self, ctx: &Context<'_>) -> bool {
        self.log.replica.serving()
            && self.dedup_record <= self.log.replica.commit()
            && ctx.may_record()
            && !self.log.view.frozen
    }

    fn write_dedup_record(&mut self, record: DedupRecord, ctx: &mut Context<'_>) {
        self.dedup_record = self.log.replica.last().next();
        self.log.write_control_records(vec![ControlRecord::Dedup(record.into())], ctx);
    }
}
