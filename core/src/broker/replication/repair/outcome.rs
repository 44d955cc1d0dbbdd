//! The end of a repair pass, and what follows from it for the replica and its partition.

use std::ops::Range;
use std::time::Duration;

use super::Pass;
use crate::backoff::Backoff;
use crate::broker::log::{Gap, Replica};
use crate::broker::replication::{Action, Replication, ReplicationContext, ReplicationRole};
use crate::cluster::message::ReplicaReport;
use crate::cluster::metadata::{Partition, View};
use crate::ids::{DiskId, EntryIndex};
use crate::marks::rare_branch;
use crate::time::Time;
use crate::zoo::is_planted;

/// The pause after a pass that has left holes.
const RETRY: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(3));
/// After a long pass, the pause is this many times its duration, up to a minute.
const IDLE_FACTOR: u32 = 4;
const IDLE_MAX: Duration = Duration::from_secs(60);
/// The time after which a suspended replica concludes that no other one can lead. The controller
/// has tried several of them by then.
const LEADERLESS_AFTER: Duration = Duration::from_secs(15);

impl Replication {
    pub(super) fn retry_later(&mut self, pass: &Pass, ctx: &ReplicationContext<'_>) {
        let pause = RETRY.after(self.repair.retry.1);
        let worked =
            if pass.silent.is_empty() { ctx.now.since(pass.started) } else { Duration::ZERO };
        self.repair.retry = (ctx.now + pause.max(IDLE_MAX.min(worked * IDLE_FACTOR)), pause);
    }

    pub(super) fn finish_pass(&mut self, pass: Pass, ctx: &mut ReplicationContext<'_>) {
        self.retry_later(&pass, ctx);
        let others = self.other_replicas(ctx).into_iter();
        self.repair.exhausted = others.filter(|disk| !pass.silent.contains(disk)).collect();
        let is_conclusive = pass.silent.is_empty();
        for gap in &pass.gaps {
            ctx.replica.checkpoint_past(EntryIndex(gap.indexes.end.0 - 1));
        }
        self.repair.lost = if is_conclusive { pass.gaps } else { Vec::new() };
        let holes = &mut ctx.replica.holes;
        if let Some((number, _)) = pass.verifies
            && (holes.is_empty() || !pass.silent.iter().any(|disk| ctx.view.is_up(*disk)))
        {
            holes.verified = number;
        }
        self.repair.accepted.retain(|gap| has_holes(gap, ctx.replica));
        if ctx.replica.holes.is_empty() {
            self.repair.retry = (ctx.now, Duration::ZERO);
        }
        self.resume_recovery(is_conclusive, pass.started, ctx);
        if let ReplicationRole::Leader(leader) = &mut self.role {
            leader.poll(ctx);
        }
    }

    /// Ends a suspended recovery if it has its entries, or can do without them (rule P8a).
    fn resume_recovery(
        &mut self,
        is_conclusive: bool,
        started: Time,
        ctx: &mut ReplicationContext<'_>,
    ) {
        let Some(partition) = ctx.view.partitions.get(&self.id) else { return };
        let Some(mut recovery) = ctx.replica.suspended.take() else { return };
        if matches!(self.role, ReplicationRole::Follower(_)) {
            self.repair.leaderless_since = None;
        }
        let since = *self.repair.leaderless_since.get_or_insert(ctx.now);
        let is_leaderless = since + LEADERLESS_AFTER <= started;
        let is_last_resort = is_conclusive && (self.repair.exhausted.is_empty() || is_leaderless);
        let is_named = partition.led_by() == Some(self.me.0);
        if is_conclusive || is_leaderless {
            recovery.pass_applied_holes();
        }
        if is_last_resort && (is_named || self.repair.exhausted.is_empty()) {
            recovery.pass_lost_messages(self.repair.stored_epoch);
        }
        if recovery.is_waiting() {
            if is_last_resort {
                self.repair.lost = recovery.gaps(self.repair.stored_epoch);
            }
            ctx.replica.suspended = Some(recovery);
            if is_named && partition.in_sync.len() > 1 {
                // A report of damage would bar this replica from leading after its repair.
                let (partition, epoch) = (self.id, partition.epoch);
                ctx.duties.push(Action::Complain(ReplicaReport::Slow { partition, epoch }));
            }
            return;
        }
        rare_branch("recovery-resumed", Some(self.id));
        *ctx.replica = recovery.finish();
        let last = ctx.replica.persisted();
        let backfilled = ctx.replica.last_backfilled();
        for pending in &mut self.pending_writes {
            pending.last = last;
            pending.backfilled = backfilled;
        }
        self.step_down(ctx.replica.last_epoch(), ctx);
        self.repair.has_resumed = true;
    }

    /// Returns whether a suspended recovery has ended since the last call. The replica then needs
    /// the current view, to take its role.
    pub(crate) fn take_resumed(&mut self) -> bool {
        std::mem::take(&mut self.repair.has_resumed)
    }

    /// Notes a leader's `Match`, and returns whether it has to wait for the recovery. If that
    /// leader cannot supply the entries, its snapshot replaces the log instead.
    pub(in super::super) fn defers_match(&mut self, leader: DiskId, replica: &Replica) -> bool {
        self.repair.leaderless_since = None;
        replica.is_suspended() && !self.repair.exhausted.contains(&leader)
    }

    /// Whether the controller gets no log end. It would have a suspended replica marked as lost,
    /// which is right only if an election on trust needs the response to choose another one.
    pub(crate) fn withholds_log_end(&self, of: &Partition, view: &View, replica: &Replica) -> bool {
        let is_other = |disk: &DiskId| *disk != self.me.0 && view.nodes.contains_key(disk);
        let mut others = of.members().filter(is_other).peekable();
        let has_asked_all =
            others.peek().is_some() && others.all(|disk| self.repair.exhausted.contains(&disk));
        replica.is_suspended() && !(has_asked_all && view.is_forsaken(of))
    }

    /// Whether a surplus replica may still hold the only intact copy of an entry (rule P8b). Starts
    /// a verification, unless a new replica has just read every entry and several will remain.
    pub(crate) fn needs_surplus(
        &mut self,
        of: &Partition,
        view: &View,
        replica: &mut Replica,
    ) -> bool {
        let wanted = view.replicas_wanted(&of.config);
        let is_complete = replica.damaged().is_none() && !replica.is_filling();
        if of.replicas.len() <= wanted || !is_complete || view.is_forsaken(of) {
            return false;
        }
        let holes = &mut replica.holes;
        let check = &mut self.repair.surplus_check;
        let (all, unavailable) = holes.counts();
        // A node that is down may return with the last copy, unless an operator removes it.
        let may_answer = |disk: &DiskId| {
            let is_staying = view.nodes.get(disk).is_some_and(|node| node.leaving.is_none());
            view.is_up(*disk) || is_staying && !is_planted("unreachable-surplus-dropped")
        };
        all > unavailable
            || all > 0
                && of.replicas.iter().any(|disk| {
                    *disk != self.me.0 && may_answer(disk) && !self.repair.exhausted.contains(disk)
                })
            || (wanted == 1 || self.repair.former_count > Some(wanted))
                && *check.get_or_insert_with(|| holes.request_verification()) > holes.verified
    }

    /// Makes the next surplus replica wait for a new verification.
    pub(in super::super) fn on_replicas(&mut self, of: &Partition, view: &View, own: &Replica) {
        let count = of.replicas.len();
        let wanted = view.replicas_wanted(&of.config);
        if count <= wanted {
            self.repair.surplus_check = None;
            self.repair.former_count = Some(count);
        }
        // After a restart, the reason for a surplus is unknown.
        let is_new = own.last() == EntryIndex(0);
        self.repair.former_count.get_or_insert(if is_new { wanted } else { count });
    }

    /// The runs of entries of which no replica has a copy.
    pub(crate) fn lost<'a>(&'a self, replica: &'a Replica) -> impl Iterator<Item = &'a Gap> {
        self.repair.lost.iter().filter(|gap| has_holes(gap, replica))
    }

    /// Accepts the loss of exactly these entries. Returns `false` if they are not a lost run.
    pub(crate) fn accept_loss(&mut self, indexes: &Range<EntryIndex>, of: &mut Replica) -> bool {
        let Some(gap) = self.lost(of).find(|gap| gap.indexes == *indexes).cloned() else {
            return false;
        };
        self.repair.accepted.retain(|known| known.indexes != gap.indexes);
        self.repair.accepted.push(gap);
        of.holes.has_news = true;
        true
    }
}

fn has_holes(gap: &Gap, replica: &Replica) -> bool {
    replica.holes.next_from(gap.indexes.start).is_some_and(|index| index < gap.indexes.end)
}
