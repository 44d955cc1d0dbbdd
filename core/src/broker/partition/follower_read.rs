//! Reads at an in-sync follower (rule R10). They take the leader's read path, over the entries
//! that the follower has applied, which are all committed.
//!
//! # R10. A follower serves only entries that it has applied
//!
//! A reader may use a follower in its own zone. That must be a complete ISR member with a
//! reconciled, intact log. Any read that it cannot serve, such as one beyond its end, goes to the
//! leader. A Kafka client is sent to the follower as its preferred replica, and the leader
//! redirects it again at most once in 30 s.
//!
//! *Without it:* a consumer reads an entry that the next leader truncates, waits at a replica that
//! no longer receives entries, or is sent back to the end of a follower that lags.

use std::time::Duration;

use super::Partition;
use super::partition_log::PartitionLog;
use crate::broker::context::{Context, Fetch};
use crate::broker::delivery::DELIVERY_BYTES_MAX;
use crate::broker::expansions::KeptPacks;
use crate::broker::log::Isolation;
use crate::broker::request::ReplyTo;
use crate::cluster::metadata::IsrState;
use crate::error::Refused;
use crate::ids::Offset;

impl Partition {
    /// Fetches from an offset, as the leader or as an in-sync follower.
    pub(in crate::broker) fn fetch_at_replica(
        &mut self,
        reply: ReplyTo,
        from: Offset,
        count_max: usize,
        wait: Duration,
        ctx: &mut Context<'_>,
    ) {
        if !self.log.serves_reads(true) {
            return ctx.refuse(reply, Refused::NotReady);
        }
        let fetch = Fetch {
            reply,
            from,
            count_max,
            bytes_max: DELIVERY_BYTES_MAX.normal(),
            isolation: Isolation::ReadCommitted,
            only: None,
            until: ctx.now.since_start + wait,
            accepts_follower: true,
            packs: KeptPacks::None,
            filters: None,
            donors: None,
            is_kafka: false,
        };
        self.fetch_now(fetch, ctx);
    }

    /// On a replica that does not lead, resumes the waiting fetches that have messages, or rejects
    /// all of them if it may no longer serve reads.
    pub(super) fn advance_follower_fetches(&mut self, ctx: &mut Context<'_>) {
        if self.fetches.is_empty() {
            return;
        }
        if self.log.is_readable_follower() {
            return self.resume_fetches(ctx);
        }
        for fetch in std::mem::take(&mut self.fetches).into_values() {
            ctx.refuse(fetch.reply, Refused::NotReady);
        }
    }
}

impl PartitionLog {
    /// Whether this replica serves reads: as the leader, or with `accepts_follower` as a follower.
    pub(super) fn serves_reads(&self, accepts_follower: bool) -> bool {
        self.replica.serving() || accepts_follower && self.is_readable_follower()
    }

    fn is_readable_follower(&self) -> bool {
        let member = self.view.member(self.replication.me().0);
        member.is_some_and(|member| member.state == IsrState::Whole)
            && self.replication.is_reconciled_follower()
            && !self.replica.is_filling()
            && self.replica.corruption().is_none()
    }
}
