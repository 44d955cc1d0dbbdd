//! ISR changes: adds caught-up followers, and removes failed or lagging ones while the minimum ISR
//! size holds.

use super::{Leader, PROPOSALS_MAX, PROPOSE_AGAIN, SLOW_AFTER};
use crate::broker::replication::progress::{Progress, Stage};
use crate::broker::replication::{Duty, Scene};
use crate::cluster::message::Complaint;
use crate::cluster::metadata::{Addition, Adjustment, Member, Partition, Standing, View};
use crate::ids::DiskId;

impl Leader {
    /// Whether a follower is behind and has made no progress for `SLOW_AFTER`.
    fn is_slow(&self, disk: DiskId, scene: &Scene<'_>) -> bool {
        let waits = |progress: &&Progress| progress.held < scene.replica.last();
        let progress = self.followers.get(&disk).filter(waits);
        progress.is_some_and(|progress| scene.now.since(progress.moved) >= SLOW_AFTER)
    }

    /// Whether the leader's own disk is behind and has made no progress for `SLOW_AFTER`.
    fn is_stuck(&self, scene: &Scene<'_>) -> bool {
        self.own.0 < scene.replica.last() && scene.now.since(self.own.1) >= SLOW_AFTER
    }

    /// The followers that are about to join the ISR, among those that satisfy `near`.
    pub(super) fn coming(
        &self,
        near: impl Fn(&Progress) -> bool,
        scene: &Scene<'_>,
    ) -> Vec<DiskId> {
        if self.followers.keys().all(|disk| self.agreed.contains(disk)) {
            return Vec::new();
        }
        let Some(partition) = scene.view.partitions.get(&self.id) else { return Vec::new() };
        let comes = |(disk, progress): &(&DiskId, &Progress)| {
            near(progress)
                && progress.may_return(scene.now)
                && comes_as(partition, (**disk, progress), scene.view).is_some()
        };
        self.followers.iter().filter(comes).map(|(disk, _)| *disk).collect()
    }

    /// Whether a follower may join the ISR: it has all committed entries, and has received all that
    /// were acknowledged on receipt. The rejoin backoff is skipped if nothing commits without it.
    fn is_ready(&self, partition: &Partition, progress: &Progress, scene: &Scene<'_>) -> bool {
        let is_wanted = || !scene.view.is_enough(&partition.in_sync, partition.min_in_sync);
        self.holds_committed(progress)
            && progress.received() >= self.received
            && (progress.may_return(scene.now) || is_wanted())
    }

    /// Whether the follower's current boot has acknowledged, in this epoch, the commit index and
    /// the `Start` entry, and thus every entry ever committed. `Start` need not be committed yet,
    /// because the ISR may be waiting for a new member.
    pub(super) fn holds_committed(&self, progress: &Progress) -> bool {
        progress.stage == Stage::Streaming && progress.held_by_run >= self.commit.max(self.start)
    }

    /// Proposes an ISR change if one is needed.
    pub(super) fn plan(&mut self, scene: &mut Scene<'_>) {
        let view = scene.view;
        let Some(partition) = view.partitions.get(&self.id) else { return };
        let is_behind = !self.ahead.is_empty();
        if scene.now < self.propose_at || partition.version != self.version || is_behind {
            return;
        }
        let added = self.ready(partition, scene);
        if self.is_stuck(scene) && partition.in_sync.len() > 1 && added.is_empty() {
            // Nothing commits without the leader's disk, so ask for another leader.
            let (partition, epoch) = (self.id, self.epoch);
            scene.duties.push(Duty::Complain(Complaint::Slow { partition, epoch }));
            self.propose_at = scene.now + PROPOSE_AGAIN;
            return;
        }
        let comes = |disk: &DiskId| added.iter().any(|addition| addition.disk == *disk);
        let others = partition.in_sync.iter().filter(|member| member.disk != self.me.0);
        let (gone, here): (Vec<Member>, Vec<Member>) =
            others.filter(|one| !comes(&one.disk)).partition(|one| !scene.view.is_live(one));
        let apart = |disk| self.followers.get(&disk).is_some_and(|one| one.stage == Stage::Apart);
        let mut slow: Vec<DiskId> = here.iter().map(|member| member.disk).collect();
        let outdated = self.outdated(&slow);
        slow.retain(|&disk| self.is_slow(disk, scene) || apart(disk));
        let gone: Vec<DiskId> = gone.iter().map(|member| member.disk).collect();
        if added.is_empty() && gone.is_empty() && slow.is_empty() && outdated.is_empty() {
            return self.settle(scene);
        }
        let all: Vec<DiskId> = gone.iter().chain(&slow).copied().collect();
        let beside = |some: &[DiskId]| all.iter().chain(some).copied().collect::<Vec<DiskId>>();
        let (more, one) = (beside(&outdated), beside(&outdated[..outdated.len().min(1)]));
        let is_enough = |removed: &[DiskId]| {
            let set = set_after(partition, &added, removed);
            removed.is_empty() || scene.view.is_enough(&set, partition.min_in_sync)
        };
        let removed = [more, one, all, gone].into_iter().find(|removed| is_enough(removed));
        let removed = removed.unwrap_or_default();
        for &disk in &slow {
            let is_proposed = self.proposed.iter().any(|(set, _)| !set.contains(&disk));
            if removed.contains(&disk) && is_proposed {
                continue;
            } else if removed.contains(&disk) {
                let progress = self.followers.get_mut(&disk).expect("known follower");
                progress.send_away(scene.now);
            } else {
                let (partition, epoch) = (self.id, self.epoch);
                scene.duties.push(Duty::Complain(Complaint::Slow { partition, epoch }));
                self.propose_at = scene.now + PROPOSE_AGAIN;
            }
        }
        if added.is_empty() && removed.is_empty() {
            self.settle(scene);
        } else {
            self.propose(partition, added, removed, scene);
        }
    }

    /// The members that need a newer snapshot, which they cannot get while in the ISR.
    fn outdated(&self, members: &[DiskId]) -> Vec<DiskId> {
        let is_outdated =
            |disk: &&DiskId| self.followers.get(disk).is_some_and(|progress| progress.is_outdated);
        members.iter().filter(is_outdated).copied().collect()
    }

    /// Resolves proposals that are no longer wanted: committing an empty change at the same version
    /// invalidates all of them.
    fn settle(&mut self, scene: &mut Scene<'_>) {
        if !self.proposed.is_empty() {
            self.propose_at = scene.now + PROPOSE_AGAIN;
            let (partition, epoch, version) = (self.id, self.epoch, self.version);
            let (added, removed) = (Vec::new(), Vec::new());
            let nothing = Adjustment { partition, epoch, version, added, removed };
            scene.duties.push(Duty::Propose(nothing));
        }
    }

    /// The followers that can join the ISR, or be promoted from backfilling to complete.
    fn ready(&self, partition: &Partition, scene: &Scene<'_>) -> Vec<Addition> {
        let followers = self.followers.iter();
        let ready = followers.filter(|(_, progress)| self.is_ready(partition, progress, scene));
        let ready = ready.filter_map(|(&disk, progress)| {
            let standing = comes_as(partition, (disk, progress), scene.view)?;
            Some(Addition { disk, boot: progress.boot, standing })
        });
        ready.collect()
    }

    fn propose(
        &mut self,
        partition: &Partition,
        added: Vec<Addition>,
        removed: Vec<DiskId>,
        scene: &mut Scene<'_>,
    ) {
        let set = set_after(partition, &added, &removed).iter().map(|one| one.disk).collect();
        let (partition, epoch, version) = (self.id, self.epoch, self.version);
        let adjustment = Adjustment { partition, epoch, version, added, removed };
        let known = self.proposed.iter().any(|(proposed, _)| *proposed == set);
        if !known && self.proposed.len() < PROPOSALS_MAX {
            self.proposed.push((set, adjustment.clone()));
        }
        // At the proposal limit, repeat a known proposal until one is decided.
        let known = known || self.proposed.last().is_some_and(|(_, last)| *last == adjustment);
        let last = self.proposed.last().map(|(_, last)| last.clone());
        let proposal = last.filter(|_| !known).unwrap_or(adjustment);
        self.propose_at = scene.now + PROPOSE_AGAIN;
        scene.duties.push(Duty::Propose(proposal));
    }
}

/// The ISR state that a caught-up follower would get; `None` if it has it already or is ineligible.
fn comes_as(
    partition: &Partition,
    (disk, progress): (DiskId, &Progress),
    view: &View,
) -> Option<Standing> {
    // A backfilling replica joins, but cannot lead. Topics that acknowledge before syncing exclude
    // it, because any member may have to be elected on trust.
    let standing = match progress.first_lacked() {
        None => Standing::Whole,
        Some(_) if partition.early => return None,
        Some(_) => Standing::Tail,
    };
    let stands = partition.member(disk).map(|member| member.standing);
    let counts = stands.is_some_and(|stands| stands == Standing::Whole || stands == standing);
    let is_known = view.has_registered(disk, progress.boot) && progress.is_up;
    (!counts && is_known && !progress.is_outdated).then_some(standing)
}

/// The ISR that results if a proposal is committed.
fn set_after(partition: &Partition, added: &[Addition], removed: &[DiskId]) -> Vec<Member> {
    let comes = |disk: &DiskId| added.iter().any(|addition| addition.disk == *disk);
    let stays = |member: &&Member| !removed.contains(&member.disk) && !comes(&member.disk);
    let staying = partition.in_sync.iter().filter(stays).copied();
    let coming = added.iter().map(|&Addition { disk, standing, .. }| Member { disk, standing });
    staying.chain(coming).collect()
}
