//! ISR changes: adds caught-up followers, and removes failed or lagging ones while the minimum ISR
//! size holds.
//!
//! The ISR is part of the cluster's metadata, so the leader can only propose a change. A proposal
//! names the partition version that it is based on, and applies to no other. The leader learns the
//! outcome from a view with a later version. Until then, commits wait for the members of both the
//! old and the proposed ISR (rule P4).
//!
//! If the ISR cannot spare a lagging member, commits go on waiting for it, and the leader reports
//! the partition as slow (rules P4a and P4c).

use super::{Leader, PROPOSALS_MAX, PROPOSE_AGAIN};
use crate::broker::replication::progress::{Progress, ProgressStage};
use crate::broker::replication::{Action, ReplicationContext};
use crate::cluster::message::ReplicaReport;
use crate::cluster::metadata::{IsrAddition, IsrChange, IsrMember, IsrState, Partition, View};
use crate::ids::DiskId;
use crate::marks::rare_branch;
use crate::zoo::is_planted;

/// The multiple of the stall limit for which a leader keeps its role while all disks stall.
const SHARED_STALL_FACTOR: u32 = 4;

impl Leader {
    /// Whether a follower is behind and has made no progress for the stall limit.
    fn is_lagging(&self, disk: DiskId, ctx: &ReplicationContext<'_>) -> bool {
        let is_behind = |progress: &&Progress| progress.durable < ctx.replica.last();
        let progress = self.progress_of(disk).filter(is_behind);
        progress.is_some_and(|progress| ctx.now.since(progress.progressed_at) >= self.stall_limit)
    }

    /// Whether the leader's own disk is behind and has made no progress for the stall limit.
    fn is_disk_stalled(&self, ctx: &ReplicationContext<'_>) -> bool {
        self.local_durable < ctx.replica.last()
            && ctx.now.since(self.local_progressed_at) >= self.stall_limit
    }

    /// The followers that are eligible to join the ISR and are close to catching up, as judged by
    /// `near`.
    pub(super) fn joining(
        &self,
        near: impl Fn(&Progress) -> bool,
        ctx: &ReplicationContext<'_>,
    ) -> Vec<DiskId> {
        if self.followers.keys().all(|disk| self.isr.contains(disk)) {
            return Vec::new();
        }
        let Some(partition) = ctx.view.partitions.get(&self.id) else { return Vec::new() };
        let joins = |(disk, progress): &(&DiskId, &Progress)| {
            near(progress)
                && progress.may_rejoin(ctx.now)
                && state_on_join(partition, **disk, progress, ctx.view).is_some()
        };
        self.all_progress().filter(joins).map(|(disk, _)| *disk).collect()
    }

    /// Whether a follower may join the ISR: it has all committed entries, and has received all that
    /// were acknowledged on receipt. The rejoin backoff is skipped while the ISR is below its
    /// minimum size.
    fn may_join(
        &self,
        partition: &Partition,
        progress: &Progress,
        ctx: &ReplicationContext<'_>,
    ) -> bool {
        let is_needed = || !ctx.view.nodes.is_enough(&partition.in_sync, partition.min_in_sync);
        self.has_all_committed(progress)
            && (progress.received() >= self.received || is_planted("joiner-lacks-received-entries"))
            && (progress.may_rejoin(ctx.now) || is_needed())
    }

    /// Whether the follower's current boot has acknowledged, in this epoch, the commit index and
    /// the `Start` entry, and thus every entry ever committed. `Start` need not be committed yet,
    /// because the ISR may be waiting for a new member.
    pub(super) fn has_all_committed(&self, progress: &Progress) -> bool {
        progress.stage == ProgressStage::Streaming
            && progress.durable_in_boot >= self.commit.max(self.start)
    }

    /// Proposes an ISR change if one is needed.
    pub(super) fn update_isr(&mut self, ctx: &mut ReplicationContext<'_>) {
        let view = ctx.view;
        let Some(partition) = view.partitions.get(&self.id) else { return };

        // A leader that lacks committed entries must not remove the member that has them.
        let is_behind = !self.ahead.is_empty();
        if ctx.now < self.propose_at || partition.version != self.version || is_behind {
            return;
        }

        let added = self.additions(partition, ctx);
        if self.is_disk_stalled(ctx) && partition.in_sync.len() > 1 && added.is_empty() {
            let is_ahead = |progress: &Progress| progress.durable > self.local_durable;
            if !self.isr.iter().filter_map(|disk| self.progress_of(*disk)).any(is_ahead)
                && ctx.now.since(self.local_progressed_at) < SHARED_STALL_FACTOR * self.stall_limit
            {
                // All members are stalled, so no other leader or ISR would be faster.
                self.propose_at = ctx.now + PROPOSE_AGAIN;
                return;
            }
            // Nothing commits without the leader's disk, so ask for another leader.
            let partition = self.id;
            let epoch = self.epoch;
            ctx.duties.push(Action::Complain(ReplicaReport::Slow { partition, epoch }));
            self.propose_at = ctx.now + PROPOSE_AGAIN;
            return;
        }

        let joins = |disk: &DiskId| added.iter().any(|addition| addition.disk == *disk);
        let others = partition.in_sync.iter().filter(|member| member.disk != self.me);
        let (failed, live): (Vec<IsrMember>, Vec<IsrMember>) =
            others.filter(|one| !joins(&one.disk)).partition(|one| !ctx.view.nodes.is_live(one));
        let is_diverged = |disk| {
            self.followers.get(&disk).is_some_and(|one| one.stage == ProgressStage::Diverged)
        };
        let mut lagging: Vec<DiskId> = live.iter().map(|member| member.disk).collect();
        let outdated = self.outdated(&lagging);
        lagging.retain(|&disk| self.is_lagging(disk, ctx) || is_diverged(disk));
        let failed: Vec<DiskId> = failed.iter().map(|member| member.disk).collect();
        if added.is_empty() && failed.is_empty() && lagging.is_empty() && outdated.is_empty() {
            return self.cancel_proposals(ctx);
        }

        // The candidate sets go from the largest to the smallest. The first that leaves enough
        // members is removed (rule P4a).
        let all: Vec<DiskId> = failed.iter().chain(&lagging).copied().collect();
        let all_with = |extra: &[DiskId]| all.iter().chain(extra).copied().collect::<Vec<DiskId>>();
        let with_outdated = all_with(&outdated);
        let with_one_outdated = all_with(&outdated[..outdated.len().min(1)]);
        let is_enough = |removed: &[DiskId]| {
            let set = isr_after(partition, &added, removed);
            removed.is_empty() || ctx.view.nodes.is_enough(&set, partition.min_in_sync)
        };
        let removed = [with_outdated, with_one_outdated, all, failed]
            .into_iter()
            .find(|removed| is_enough(removed));
        let removed = removed.unwrap_or_default();

        // The rejoin backoff keeps a slow follower from stalling commits again and again. It
        // doubles once per removal, and not each time that the proposal is repeated.
        for &disk in &lagging {
            let is_proposed = self.proposed.iter().any(|(set, _)| !set.contains(&disk));
            if removed.contains(&disk) && is_proposed {
                continue;
            } else if removed.contains(&disk) {
                let progress = self.followers.get_mut(&disk).expect("known follower");
                progress.start_rejoin_backoff(ctx.now);
            } else {
                let partition = self.id;
                let epoch = self.epoch;
                ctx.duties.push(Action::Complain(ReplicaReport::Slow { partition, epoch }));
                self.propose_at = ctx.now + PROPOSE_AGAIN;
            }
        }

        if added.is_empty() && removed.is_empty() {
            self.cancel_proposals(ctx);
        } else {
            self.propose(partition, added, removed, ctx);
        }
    }

    /// The members that need a newer snapshot, which they cannot get while in the ISR.
    fn outdated(&self, members: &[DiskId]) -> Vec<DiskId> {
        let is_outdated =
            |disk: &&DiskId| self.followers.get(disk).is_some_and(|progress| progress.is_outdated);
        members.iter().filter(is_outdated).copied().collect()
    }

    /// Cancels outstanding ISR proposals by proposing an empty change at the same partition
    /// version. Once committed, that change invalidates them all.
    fn cancel_proposals(&mut self, ctx: &mut ReplicationContext<'_>) {
        if !self.proposed.is_empty() {
            self.propose_at = ctx.now + PROPOSE_AGAIN;
            let partition = self.id;
            let epoch = self.epoch;
            let version = self.version;
            let no_op =
                IsrChange { partition, epoch, version, added: Vec::new(), removed: Vec::new() };
            ctx.duties.push(Action::Propose(no_op));
        }
    }

    /// The followers that can join the ISR, or be promoted from backfilling to complete.
    fn additions(&self, partition: &Partition, ctx: &ReplicationContext<'_>) -> Vec<IsrAddition> {
        let followers = self.all_progress();
        let ready = followers.filter(|(_, progress)| self.may_join(partition, progress, ctx));
        let ready = ready.filter_map(|(&disk, progress)| {
            let state = state_on_join(partition, disk, progress, ctx.view)?;
            Some(IsrAddition { disk, boot: progress.boot, state })
        });
        ready.collect()
    }

    fn propose(
        &mut self,
        partition: &Partition,
        added: Vec<IsrAddition>,
        removed: Vec<DiskId>,
        ctx: &mut ReplicationContext<'_>,
    ) {
        if !added.is_empty() {
            rare_branch("isr-addition-proposed", Some(self.id));
        }
        if !removed.is_empty() {
            rare_branch("isr-removal-proposed", Some(self.id));
        }

        let set = isr_after(partition, &added, &removed).iter().map(|one| one.disk).collect();
        let change = IsrChange {
            partition: self.id,
            epoch: self.epoch,
            version: self.version,
            added,
            removed,
        };

        // Only a remembered ISR may be proposed, because commits must wait for its members.
        let known = self.proposed.iter().any(|(proposed, _)| *proposed == set);
        if !known && self.proposed.len() < PROPOSALS_MAX {
            self.proposed.push((set, change.clone()));
        }
        // At the proposal limit, repeat a known proposal until one is decided.
        let known = known || self.proposed.last().is_some_and(|(_, last)| *last == change);
        let proposal = match self.proposed.last() {
            Some((_, last)) if !known => last.clone(),
            Some(_) | None => change,
        };
        self.propose_at = ctx.now + PROPOSE_AGAIN;
        ctx.duties.push(Action::Propose(proposal));
    }
}

/// The ISR state that a caught-up follower would get; `None` if the follower already has that state
/// or is ineligible.
fn state_on_join(
    partition: &Partition,
    disk: DiskId,
    progress: &Progress,
    view: &View,
) -> Option<IsrState> {
    // A backfilling replica joins, but cannot lead. Topics that acknowledge before syncing exclude
    // it, because any member may have to be elected on trust.
    let state = match progress.backfill_from() {
        None => IsrState::Whole,
        Some(_) if partition.early => return None,
        Some(_) => IsrState::Tail,
    };
    let current = partition.member(disk).map(|member| member.state);
    let is_member = current.is_some_and(|current| current == IsrState::Whole || current == state);
    let is_known = view.nodes.has_registered(disk, progress.boot) && progress.is_up;
    (!is_member && is_known && !progress.is_outdated).then_some(state)
}

/// The ISR that results if a proposal is committed.
fn isr_after(partition: &Partition, added: &[IsrAddition], removed: &[DiskId]) -> Vec<IsrMember> {
    let joins = |disk: &DiskId| added.iter().any(|addition| addition.disk == *disk);
    let stays = |member: &&IsrMember| !removed.contains(&member.disk) && !joins(&member.disk);
    let staying = partition.in_sync.iter().filter(stays).copied();
    let joining = added.iter().map(|&IsrAddition { disk, state, .. }| IsrMember { disk, state });
    staying.chain(joining).collect()
}
