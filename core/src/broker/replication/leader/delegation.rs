//! The leader side of delegated catch-up (rule P4g): pauses replication to a follower that can
//! fetch the committed entries from a nearer replica.

use super::Leader;
use crate::broker::replication::ReplicationContext;
use crate::broker::replication::progress::ProgressStage;
use crate::ids::DiskId;
use crate::zoo::{Bug, planted};

impl Leader {
    /// Starts, continues or ends the delegation of a follower's catch-up. Returns whether the
    /// follower is fetching from another replica, so that no entries must be sent to it.
    pub(super) fn delegate(&mut self, to: DiskId, ctx: &mut ReplicationContext<'_>) -> bool {
        let Some(lag_min) = ctx.images.sources.lag_min() else { return false };
        let (now, is_relied_on) = (ctx.now, self.relies_on(to));
        let Some(progress) = self.followers.get_mut(&to) else { return false };
        // Never delay a follower that commits are waiting for.
        let partition = ctx.view.partitions.get(&self.id).filter(|partition| {
            !is_relied_on
                && !partition.frozen
                && progress.stage == ProgressStage::Streaming
                && progress.backfill_from().is_none()
                && !progress.is_nearly_caught_up(now)
        });
        if let Some((target, _)) = progress.delegated {
            if partition.is_none() || progress.durable >= target {
                progress.delegated = None;
            } else if progress.delegation_deadline().is_some_and(|at| at <= now) {
                progress.fail_delegation(now);
                ctx.images.sources.fallbacks += 1;
            } else {
                return true;
            }
        }
        let lag = self.commit.next().0.saturating_sub(progress.next.0);
        let is_worthwhile = lag >= lag_min
            && progress.may_delegate(now)
            && progress.next >= ctx.replica.deleted_below
            && partition.is_some_and(|one| ctx.images.sources.has_better_source(to, one, ctx.view));
        if is_worthwhile {
            progress.start_delegation(self.commit, now);
            if planted(Bug::DelegatedEntriesCounted) {
                progress.on_durable(self.commit, now);
            }
            // An empty `Append` whose commit index is beyond its position signals the delegation.
            self.send_append(to, Vec::new(), ctx);
        }
        is_worthwhile
    }
}
