//! Suspicion: the period between a failed probe and declaring the member failed. The member can
//! refute it meanwhile, and each independent confirmation shortens it (Lifeguard).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::Gossip;
use super::datagram::DatagramKind;
use super::dissemination::Urgency;
use super::event::GossipEffect;
use super::member::{Incarnation, MemberEventKind, MemberState};
use super::probe::REFUTE_PING;
use super::update::{ACCUSERS_MAX, MemberUpdate};
use crate::ids::DiskId;
use crate::state_machine::InvariantViolation;
use crate::time::Time;
use crate::zoo::is_planted;

/// A suspicion that a member has failed, neither refuted nor timed out yet.
#[derive(Debug)]
struct Suspicion {
    incarnation: Incarnation,
    since: Time,
    /// The nodes whose probes of the member failed, in order of arrival.
    accusers: Vec<DiskId>,
    /// The time at which to ping the member once more and notify it of the suspicion.
    ping_at: Option<Time>,
    /// The time at which to declare the member failed.
    fail_at: Time,
}

impl Suspicion {
    fn due(&self) -> Time {
        self.ping_at.unwrap_or(self.fail_at).min(self.fail_at)
    }
}

/// The open suspicions, one for each suspect member.
#[derive(Debug, Default)]
pub(super) struct Suspicions {
    open: BTreeMap<DiskId, Suspicion>,
    due: BTreeSet<(Time, DiskId)>,
}

impl Suspicions {
    /// Returns the nodes that suspect a member.
    pub(super) fn accusers(&self, disk: DiskId) -> &[DiskId] {
        self.open.get(&disk).map_or(&[], |suspicion| &suspicion.accusers)
    }

    /// Returns the time of the next timer.
    pub(super) fn due_at(&self) -> Option<Time> {
        self.due.first().map(|(at, _)| *at)
    }

    pub(super) fn close(&mut self, disk: DiskId) {
        if let Some(suspicion) = self.open.remove(&disk) {
            self.due.remove(&(suspicion.due(), disk));
        }
    }

    fn open(&mut self, disk: DiskId, suspicion: Suspicion) {
        self.close(disk);
        self.due.insert((suspicion.due(), disk));
        self.open.insert(disk, suspicion);
    }

    /// Extends all suspicions by the time for which this process was stalled and could not receive
    /// refutations.
    pub(super) fn postpone(&mut self, by: Duration) {
        for suspicion in self.open.values_mut() {
            suspicion.since = suspicion.since + by;
            suspicion.fail_at = suspicion.fail_at + by;
        }
        let due = self.open.iter().map(|(disk, suspicion)| (suspicion.due(), *disk));
        self.due = due.collect();
    }

    /// Returns the suspect members.
    pub(super) fn disks(&self) -> impl Iterator<Item = DiskId> {
        self.open.keys().copied()
    }

    pub(super) fn check(&self) -> Result<(), InvariantViolation> {
        let due: BTreeSet<_> = self.open.iter().map(|(disk, open)| (open.due(), *disk)).collect();
        let within_limits =
            self.open.values().all(|open| (1..=ACCUSERS_MAX).contains(&open.accusers.len()));
        if due == self.due && within_limits {
            return Ok(());
        }
        let detail = format!(
            "a suspicion has an invalid number of accusers or does not match its timer: \
             suspicions {:?}, timers {:?}",
            self.open, self.due
        );
        Err(InvariantViolation { invariant: "BoundsHold", detail })
    }
}

impl Gossip {
    /// Suspects a member after this node's probe failed, or confirms an existing suspicion.
    pub(super) fn accuse(&mut self, disk: DiskId, effects: &mut Vec<GossipEffect>) {
        let Some(member) = self.table.get(disk) else { return };
        let incarnation = member.incarnation();
        match member.state() {
            MemberState::Healthy => {
                self.table.set(disk, MemberState::Suspect, incarnation, self.now);
                let own = self.own();
                self.open_suspicion(disk, incarnation, &[own]);
                self.on_member_changed(MemberEventKind::Suspected, disk, Urgency::Eager, effects);
                self.dissemination.add_push_target(disk);
            }
            MemberState::Suspect => {
                let own = self.own();
                self.confirm_suspicion(disk, &[own]);
            }
            MemberState::Failed | MemberState::Left => {}
        }
    }

    /// Starts the suspicion timer for a member that missed a probe.
    pub(super) fn open_suspicion(&mut self, disk: DiskId, incarnation: Incarnation, by: &[DiskId]) {
        self.counters.suspicions += 1;
        let since = self.now.since_start;
        let mut accusers: Vec<DiskId> = Vec::with_capacity(ACCUSERS_MAX);
        for accuser in by.iter().take(ACCUSERS_MAX) {
            if !accusers.contains(accuser) {
                accusers.push(*accuser);
            }
        }
        if accusers.is_empty() {
            accusers.push(self.own());
        }
        let live = self.table.live_count();
        let limit = self.thresholds.confirmations(live);
        let ping_at = Some(since + self.thresholds.suspicion(live, limit) / 2);
        let fail_at = since + self.thresholds.suspicion(live, accusers.len() - 1);
        let suspicion = Suspicion { incarnation, since, accusers, ping_at, fail_at };
        self.suspicions.open(disk, suspicion);
    }

    /// Adds confirmations to a suspicion, which shortens it.
    pub(super) fn confirm_suspicion(&mut self, disk: DiskId, by: &[DiskId]) {
        let live = self.table.live_count();
        let limit = self.thresholds.confirmations(live) + 1;
        let Some(suspicion) = self.suspicions.open.get_mut(&disk) else { return };
        let due = suspicion.due();
        let before = suspicion.accusers.len();
        for accuser in by {
            let has_capacity = suspicion.accusers.len() < limit.min(ACCUSERS_MAX);
            if has_capacity && !suspicion.accusers.contains(accuser) {
                suspicion.accusers.push(*accuser);
            }
        }
        if suspicion.accusers.len() == before {
            return;
        }
        let timeout = self.thresholds.suspicion(live, suspicion.accusers.len() - 1);
        suspicion.fail_at = suspicion.since + timeout;
        let now_due = suspicion.due();
        self.suspicions.due.remove(&(due, disk));
        self.suspicions.due.insert((now_due, disk));
        self.spread(disk, Urgency::Eager);
    }

    /// Runs the suspicion timers that are due.
    pub(super) fn run_suspicion_timers(&mut self, effects: &mut Vec<GossipEffect>) {
        while let Some(&(at, disk)) = self.suspicions.due.first()
            && at <= self.now.since_start
        {
            let open = self.suspicions.open.get_mut(&disk).expect("a due suspicion is open");
            let incarnation = open.incarnation;
            if open.ping_at.is_some_and(|ping_at| ping_at < open.fail_at) {
                open.ping_at = None;
                if is_planted("plea-puts-verdict-off") {
                    open.ping_at = Some(open.fail_at);
                    open.fail_at = open.fail_at + open.fail_at.since(open.since);
                }
                let next = open.due();
                self.suspicions.due.remove(&(at, disk));
                self.suspicions.due.insert((next, disk));
                self.ping_suspect(disk, effects);
                continue;
            }
            self.suspicions.close(disk);
            self.counters.failures_declared += 1;
            self.table.set(disk, MemberState::Failed, incarnation, self.now);
            self.on_member_changed(MemberEventKind::Failed, disk, Urgency::Eager, effects);
        }
    }

    /// Notifies a suspect of the suspicion. The header of its ack carries the refutation.
    fn ping_suspect(&mut self, disk: DiskId, effects: &mut Vec<GossipEffect>) {
        let member = self.table.get(disk).expect("a suspect is a member");
        let to = member.about.address;
        let update = MemberUpdate::of(member, self.suspicions.accusers(disk));
        self.send_message(
            to,
            DatagramKind::Ping { number: REFUTE_PING, to: disk },
            vec![update],
            effects,
        );
    }
}
