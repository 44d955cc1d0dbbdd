//! The leader side of delegated catch-up (rule P4g): pauses replication to a follower that can
//! fetch the committed entries from a nearer replica.
//!
//! The leader still counts only what the follower reports as durable. It sends the entries itself
//! again if the follower stalls, fails to reduce its lag, or is needed for commits.

use super::Leader;
use crate::broker::replication::ReplicationContext;
use crate::broker::replication::progress::ProgressStage;
use crate::ids::DiskId;
use crate::zoo::is_planted;

impl Leader {
    /// Starts, continues or ends the delegation of a follower's catch-up. Returns whether the
    /// follower is fetching from another replica, so that no entries must be sent to it.
    pub(super) fn delegate(&mut self, to: DiskId, ctx: &mut ReplicationContext<'_>) -> bool {
        let Some(lag_min) = ctx.images.sources.lag_min() else { return false };
        let now = ctx.now;
        let is_relied_on = self.relies_on(to);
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
            let is_done = progress.durable >= target;
            let is_stalled = !is_done && progress.delegation_deadline().is_some_and(|at| at <= now);
            if partition.is_some()
                && (is_stalled || !progress.poll_delegation_lag(self.commit, now))
            {
                progress.fail_delegation(now);
                ctx.images.sources.fallbacks += 1;
            } else if partition.is_none() || is_done {
                progress.delegated = None;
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
            if is_planted("delegated-entries-counted") {
                progress.on_durable(self.commit, now);
            }
            // An empty `Append` whose commit index is beyond its position signals the delegation.
            self.send_append(to, Vec::new(), ctx);
        }
        is_worthwhile
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use crate::broker::replication::progress::Progress;
    use crate::ids::EntryIndex;
    use crate::time::Time;

    /// Delegates up to entry 1,000, and checks the lag after each step: the milliseconds since the
    /// start, the follower's durable index and the commit index.
    fn checks<const N: usize>(steps: [(u64, u64, u64); N]) -> [bool; N] {
        let mut progress = Progress::new(Time(0));
        progress.start_delegation(EntryIndex(1_000), Time(0));
        steps.map(|(millis, durable, commit)| {
            let now = Time(0) + Duration::from_millis(millis);
            progress.on_durable(EntryIndex(durable), now);
            progress.poll_delegation_lag(EntryIndex(commit), now)
        })
    }

    #[test]
    fn delegation_must_reduce_the_lag_every_second() {
        assert_eq!(checks([(400, 100, 1_200), (1_000, 300, 1_300)]), [true, false]);
        let steps = [(1_000, 500, 1_100), (1_400, 600, 1_300), (2_000, 700, 1_400)];
        assert_eq!(checks(steps), [true, true, false]);
    }

    #[test]
    fn delegation_must_have_reduced_the_lag_at_its_target() {
        assert_eq!(checks([(300, 1_000, 1_999)]), [true]);
        assert_eq!(checks([(300, 1_000, 2_000)]), [false]);
    }
}
