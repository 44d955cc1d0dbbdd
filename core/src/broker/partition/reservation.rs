//! The offsets that a leader reserves in the metadata, if its topic allows unclean elections. The
//! leader after such an election continues above them (rule P4h).

use std::time::Duration;

use super::Partition;
use crate::broker::context::Context;
use crate::broker::event::ShardEffect;
use crate::broker::log::PACK_MESSAGES_MAX;
use crate::cluster::event::Report;
use crate::error::Refused;
use crate::ids::Offset;

/// The number of offsets that a leader reserves beyond the end of its log.
const RESERVED: u64 = 5 * PACK_MESSAGES_MAX;
/// The number of unused offsets below which the leader reserves again.
const RENEWED_BELOW: u64 = 3 * PACK_MESSAGES_MAX;
/// The interval at which a request is repeated until the view shows it.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

impl Partition {
    /// Checks that the largest batch would stay within the reservation.
    pub(super) fn check_reservation(&self, ctx: &Context<'_>) -> Result<(), Refused> {
        if self.has_reserved(PACK_MESSAGES_MAX, ctx) { Ok(()) } else { Err(Refused::NotReady) }
    }

    /// Asks for more offsets if few are left.
    pub(crate) fn renew_reservation(&mut self, ctx: &mut Context<'_>) {
        let now = ctx.now.since_start;
        if !self.log.replica.leading() || self.has_reserved(RENEWED_BELOW, ctx) {
            self.reserve_again_at = None;
        } else if self.reserve_again_at.is_none_or(|at| at <= now) {
            self.reserve_again_at = Some(now + RETRY_INTERVAL);
            let partition = self.log.view.id;
            let epoch = self.log.replica.epoch();
            let until = Offset(self.log.replica.log_end().0 + RESERVED);
            ctx.effects.push(ShardEffect::Report(Report::OffsetsWanted {
                partition,
                epoch,
                until,
            }));
        }
    }

    fn has_reserved(&self, count: u64, ctx: &Context<'_>) -> bool {
        let until = ctx.resources.view.reserved_offsets(&self.log.view);
        until.is_none_or(|until| self.log.replica.log_end().0 + count <= until.0)
    }
}
