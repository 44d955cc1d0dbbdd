//! Probes of idle followers, which show a leader without a controller that it still leads (rule
//! R11).

use std::time::Duration;

use super::Leader;
use crate::broker::replication::ReplicationContext;
use crate::broker::replication::progress::{Progress, ProgressStage};
use crate::ids::DiskId;
use crate::time::Time;

/// The time without a response after which an idle follower is probed.
const PROBE_AFTER: Duration = Duration::from_secs(1);

impl Leader {
    /// The latest time since which every possible successor has responded in this epoch.
    pub(in crate::broker::replication) fn confirmed_at(&self, now: Time) -> Time {
        self.successors().map(|(_, progress)| progress.responded_at).min().unwrap_or(now)
    }

    /// The possible successors that have been silent, and have no request to respond to.
    pub(in crate::broker::replication) fn unprobed(
        &self,
        now: Time,
    ) -> impl Iterator<Item = DiskId> {
        let is_due = move |progress: &Progress| {
            progress.stage == ProgressStage::Streaming
                && progress.is_idle()
                && now.since(progress.responded_at) >= PROBE_AFTER
        };
        self.successors().filter(move |(_, progress)| is_due(progress)).map(|(disk, _)| *disk)
    }

    pub(in crate::broker::replication) fn probe(&mut self, ctx: &mut ReplicationContext<'_>) {
        let due: Vec<DiskId> = self.unprobed(ctx.now).collect();
        for to in due {
            self.send_append(to, Vec::new(), ctx);
        }
    }

    /// The followers in the ISR or in a proposed one. The next leader is one of them (rule P4).
    fn successors(&self) -> impl Iterator<Item = (&DiskId, &Progress)> {
        self.all_progress().filter(|(disk, _)| {
            self.isr.contains(*disk) || self.proposed.iter().any(|(set, _)| set.contains(*disk))
        })
    }
}
