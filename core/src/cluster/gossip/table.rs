//! The member table, and the rules by which membership updates change it.
//!
//! Invariants, checked by `check`: (1) `peers` holds the live members except this node; (2)
//! `view_hash` is the hash of the live members; (3) exactly the failed and left members, except
//! this node, are scheduled for removal; (4) all limits hold.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use super::member::{Incarnation, Load, Member, MemberEventKind, MemberState};
use super::update::MemberUpdate;
use crate::ids::DiskId;
use crate::state_machine::InvariantViolation;
use crate::time::{Now, Time};
use crate::zoo::is_planted;

/// The maximum number of members in the table.
pub const MEMBERS_MAX: usize = 2_048;
/// The maximum number of tombstones, which keep the last incarnation of removed members.
const TOMBSTONES_MAX: usize = 4_096;
/// The maximum number of retired disk ids that gossip remembers.
pub const RETIRED_MAX: usize = 4_096;

/// The member table.
#[derive(Debug)]
pub(super) struct MemberTable {
    own: DiskId,
    members: BTreeMap<DiskId, Member>,
    /// The live members except this node, in arbitrary order.
    peers: Vec<DiskId>,
    /// The last incarnation of each removed member, so that a stale update cannot revive it.
    tombstones: BTreeMap<DiskId, Incarnation>,
    /// The keys of `tombstones`, oldest first.
    tombstone_order: VecDeque<DiskId>,
    retired: BTreeSet<DiskId>,
    /// The removal time of each member that failed or left.
    forget: BTreeSet<(Time, DiskId)>,
    forget_after: Duration,
    view_hash: u64,
}

/// The effect of an update on the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum UpdateOutcome {
    /// The update is already known or stale.
    Known,
    /// The update changed a member's state.
    Changed(MemberEventKind),
    /// The table is full.
    Full,
}

/// Returns a live member's contribution to the view hash.
fn member_hash(disk: DiskId, incarnation: Incarnation) -> u64 {
    let mix = |hash: u64, word: u64| {
        let hash = (hash ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        hash ^ (hash >> 29)
    };
    let words = [disk.0 as u64, (disk.0 >> 64) as u64, incarnation.boot.0, incarnation.counter];
    words.into_iter().fold(0x2545_f491_4f6c_dd1d, mix)
}

impl MemberTable {
    pub(super) fn new(own: Member, forget_after: Duration) -> Self {
        let view_hash = member_hash(own.disk, own.incarnation());
        Self {
            own: own.disk,
            members: BTreeMap::from([(own.disk, own)]),
            peers: Vec::new(),
            tombstones: BTreeMap::new(),
            tombstone_order: VecDeque::new(),
            retired: BTreeSet::new(),
            forget: BTreeSet::new(),
            forget_after,
            view_hash,
        }
    }

    pub(super) fn own(&self) -> &Member {
        &self.members[&self.own]
    }

    /// Sets this node's load.
    pub(super) fn set_own_load(&mut self, load: Load) {
        if let Some(own) = self.members.get_mut(&self.own) {
            own.load = load;
        }
    }

    pub(super) fn get(&self, disk: DiskId) -> Option<&Member> {
        self.members.get(&disk)
    }

    pub(super) fn get_mut(&mut self, disk: DiskId) -> Option<&mut Member> {
        self.members.get_mut(&disk)
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &Member> {
        self.members.values()
    }

    pub(super) fn from(&self, disk: DiskId) -> impl Iterator<Item = &Member> {
        self.members.range(disk..).map(|(_, member)| member)
    }

    pub(super) fn peers(&self) -> &[DiskId] {
        &self.peers
    }

    /// Returns the peers for sampling. The caller may reorder them.
    pub(super) fn peers_mut(&mut self) -> &mut [DiskId] {
        &mut self.peers
    }

    /// Returns the number of live members, including this node.
    pub(super) fn live_count(&self) -> usize {
        self.peers.len() + 1
    }

    pub(super) fn view_hash(&self) -> u64 {
        self.view_hash
    }

    pub(super) fn is_retired(&self, disk: DiskId) -> bool {
        self.retired.contains(&disk)
    }

    /// Returns the last incarnation of a removed member.
    pub(super) fn tombstone(&self, disk: DiskId) -> Option<Incarnation> {
        self.tombstones.get(&disk).copied()
    }

    /// Returns the failed members that are still in the table.
    pub(super) fn failed(&self) -> impl Iterator<Item = &Member> {
        let gone = self.forget.iter().filter_map(|(_, disk)| self.members.get(disk));
        gone.filter(|member| member.state() == MemberState::Failed)
    }

    /// Applies an update about another member. The higher incarnation wins; at equal incarnations,
    /// the less healthy state wins (SWIM, Das et al. 2002, section 4.2).
    pub(super) fn apply(&mut self, update: &MemberUpdate, now: Now) -> UpdateOutcome {
        assert!(update.disk != self.own, "updates about this node are handled by the caller");
        if self.retired.contains(&update.disk) {
            return UpdateOutcome::Known;
        }
        let Some(member) = self.members.get_mut(&update.disk) else {
            return self.apply_to_unknown(update, now);
        };
        if let Some(about) = &update.about
            && update.incarnation.boot > member.described
        {
            member.described = update.incarnation.boot;
            member.about = about.clone().into();
        }
        let state = update.reported.state();
        let known = (member.incarnation(), member.state());
        let newer = (update.incarnation, state) > known;
        let overridden =
            is_planted("old-failed-overrides") && state == MemberState::Failed && known.1.is_live();
        if is_planted("older-incarnation-taken") && update.incarnation < known.0 {
            self.set(update.disk, known.1, update.incarnation, now);
            return UpdateOutcome::Changed(MemberEventKind::Refuted);
        }
        if !newer && !overridden {
            return UpdateOutcome::Known;
        }
        let kind = match state {
            MemberState::Healthy if update.incarnation.boot > known.0.boot => {
                MemberEventKind::Restarted
            }
            MemberState::Healthy => MemberEventKind::Refuted,
            MemberState::Suspect => MemberEventKind::Suspected,
            MemberState::Failed => MemberEventKind::Failed,
            MemberState::Left => MemberEventKind::Left,
        };
        self.set(update.disk, state, update.incarnation.max(known.0), now);
        UpdateOutcome::Changed(kind)
    }

    fn apply_to_unknown(&mut self, update: &MemberUpdate, now: Now) -> UpdateOutcome {
        if self
            .tombstones
            .get(&update.disk)
            .is_some_and(|tombstone| *tombstone >= update.incarnation)
        {
            return UpdateOutcome::Known;
        }
        if !update.reported.state().is_live() {
            self.add_tombstone(update.disk, update.incarnation);
            return UpdateOutcome::Known;
        }
        let Some(about) = &update.about else { return UpdateOutcome::Known };
        if self.members.len() >= MEMBERS_MAX && !self.forget_first() {
            return UpdateOutcome::Full;
        }
        let member = Member::new(update.disk, about.clone(), update.incarnation, now);
        self.members.insert(update.disk, member);
        self.peers.push(update.disk);
        self.view_hash = self.view_hash.wrapping_add(member_hash(update.disk, update.incarnation));
        UpdateOutcome::Changed(MemberEventKind::Joined)
    }

    /// Sets a member's state, and updates the peer list, view hash and removal schedule.
    pub(super) fn set(
        &mut self,
        disk: DiskId,
        state: MemberState,
        incarnation: Incarnation,
        now: Now,
    ) {
        let member = self.members.get_mut(&disk).expect("the member is in the table");
        let before = member.now;
        member.transition_to(state, incarnation, now);
        if before.state.is_live() {
            self.view_hash = self.view_hash.wrapping_sub(member_hash(disk, before.incarnation));
        } else {
            self.forget.remove(&(before.since + self.forget_after, disk));
        }
        if state.is_live() {
            self.view_hash = self.view_hash.wrapping_add(member_hash(disk, incarnation));
        } else if disk != self.own {
            self.forget.insert((now.since_start + self.forget_after, disk));
        }
        match (before.state.is_live(), state.is_live()) {
            (false, true) if disk != self.own => self.peers.push(disk),
            (true, false) if disk != self.own => self.peers.retain(|peer| *peer != disk),
            (_, _) => {}
        }
    }

    /// Returns the time of the next removal.
    pub(super) fn forget_at(&self) -> Option<Time> {
        self.forget.first().map(|(at, _)| *at)
    }

    /// Removes the members whose removal is due. Returns whether there were any.
    pub(super) fn forget_due(&mut self, now: Time) -> bool {
        let mut any = false;
        while self.forget_at().is_some_and(|at| at <= now) {
            any |= self.forget_first();
        }
        any
    }

    /// Removes the member that failed or left first. Returns whether there was one.
    fn forget_first(&mut self) -> bool {
        let Some((_, disk)) = self.forget.pop_first() else { return false };
        let gone =
            self.members.remove(&disk).expect("a member scheduled for removal is in the table");
        self.add_tombstone(disk, gone.incarnation());
        true
    }

    fn add_tombstone(&mut self, disk: DiskId, incarnation: Incarnation) {
        match self.tombstones.insert(disk, incarnation) {
            Some(before) => {
                self.tombstones.insert(disk, before.max(incarnation));
            }
            None => self.tombstone_order.push_back(disk),
        }
        if self.tombstone_order.len() > TOMBSTONES_MAX
            && let Some(oldest) = self.tombstone_order.pop_front()
        {
            self.tombstones.remove(&oldest);
        }
    }

    /// Permanently removes members that the metadata has retired. Above `RETIRED_MAX` the lowest
    /// disk ids are forgotten; the metadata supplies them again at the next boot.
    pub(super) fn retire(&mut self, disks: &[DiskId]) -> bool {
        let mut any = false;
        for &disk in disks.iter().filter(|disk| **disk != self.own) {
            self.retired.insert(disk);
            if self.retired.len() > RETIRED_MAX {
                self.retired.pop_first();
            }
            let Some(gone) = self.members.remove(&disk) else { continue };
            any = true;
            if gone.state().is_live() {
                self.view_hash = self.view_hash.wrapping_sub(member_hash(disk, gone.incarnation()));
                self.peers.retain(|peer| *peer != disk);
            } else {
                self.forget.remove(&(gone.now.since + self.forget_after, disk));
            }
        }
        any
    }

    pub(super) fn check(&self) -> Result<(), InvariantViolation> {
        let violation =
            |detail: String| Err(InvariantViolation { invariant: "BoundsHold", detail });
        let live = || self.members.values().filter(|member| member.state().is_live());
        let peers: BTreeSet<DiskId> = self.peers.iter().copied().collect();
        let expected = live().map(|member| member.disk).filter(|disk| *disk != self.own);
        if peers.len() != self.peers.len() || !peers.iter().copied().eq(expected) {
            return violation(format!(
                "the peer list differs from the live members: {:?}",
                self.peers
            ));
        }
        let hashes = live().map(|member| member_hash(member.disk, member.incarnation()));
        if hashes.fold(0, u64::wrapping_add) != self.view_hash {
            return violation("the view hash does not match the live members".to_owned());
        }
        let own_left = usize::from(!self.own().state().is_live());
        if self.forget.len() + live().count() + own_left != self.members.len() {
            return violation(format!(
                "{} members are scheduled for removal, which differs from the failed and left \
                 members",
                self.forget.len()
            ));
        }
        let sizes = (self.members.len(), self.tombstones.len(), self.retired.len());
        if sizes.0 > MEMBERS_MAX || sizes.1 > TOMBSTONES_MAX || sizes.2 > RETIRED_MAX {
            return violation(format!(
                "the member table exceeds a size limit; (members, tombstones, retired ids) = \
                 {sizes:?}"
            ));
        }
        if self.tombstones.len() != self.tombstone_order.len() {
            return violation(format!(
                "{} tombstones, but {} in the eviction queue",
                sizes.1,
                self.tombstone_order.len()
            ));
        }
        Ok(())
    }
}
