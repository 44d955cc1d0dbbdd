//! Suspicion: the period between a failed probe and declaring the member failed. The member can
//! refute it meanwhile, and each independent confirmation shortens it (Lifeguard).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::Gossip;
use super::datagram::Word;
use super::event::GossipEffect;
use super::member::{Incarnation, MemberEventKind, MemberState};
use super::news::{ACCUSERS_MAX, News};
use super::probe::PLEA;
use super::spread::Spread;
use crate::ids::DiskId;
use crate::state_machine::Broken;
use crate::time::Time;
use crate::zoo::{Bug, planted};

/// An open suspicion.
#[derive(Debug)]
struct Suspicion {
    incarnation: Incarnation,
    since: Time,
    /// The nodes whose probes of the member failed, in order of arrival.
    accusers: Vec<DiskId>,
    /// The time at which to ping the member once more and notify it of the suspicion.
    plea_at: Option<Time>,
    /// The time at which to declare the member failed.
    verdict_at: Time,
}

impl Suspicion {
    fn due(&self) -> Time {
        self.plea_at.unwrap_or(self.verdict_at).min(self.verdict_at)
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
            suspicion.verdict_at = suspicion.verdict_at + by;
        }
        let due = self.open.iter().map(|(disk, suspicion)| (suspicion.due(), *disk));
        self.due = due.collect();
    }

    /// Returns the suspect members.
    pub(super) fn disks(&self) -> impl Iterator<Item = DiskId> {
        self.open.keys().copied()
    }

    pub(super) fn check(&self) -> Result<(), Broken> {
        let due: BTreeSet<_> = self.open.iter().map(|(disk, open)| (open.due(), *disk)).collect();
        let few = self.open.values().all(|open| (1..=ACCUSERS_MAX).contains(&open.accusers.len()));
        if due == self.due && few {
            return Ok(());
        }
        let detail = format!("inconsistent suspicions: open {:?}, due {:?}", self.open, self.due);
        Err(Broken { invariant: "BoundsHold", detail })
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
                self.suspected(disk, incarnation, &[own]);
                self.changed(MemberEventKind::Suspected, disk, Spread::Eager, effects);
                self.spreading.also(disk);
            }
            MemberState::Suspect => {
                let own = self.own();
                self.confirm(disk, &[own]);
            }
            MemberState::Failed | MemberState::Left => {}
        }
    }

    /// Opens a suspicion.
    pub(super) fn suspected(&mut self, disk: DiskId, incarnation: Incarnation, by: &[DiskId]) {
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
        let live = self.table.live();
        let most = self.thresholds.confirmations(live);
        let plea_at = Some(since + self.thresholds.suspicion(live, most) / 2);
        let verdict_at = since + self.thresholds.suspicion(live, accusers.len() - 1);
        let suspicion = Suspicion { incarnation, since, accusers, plea_at, verdict_at };
        self.suspicions.open(disk, suspicion);
    }

    /// Adds confirmations to a suspicion, which shortens it.
    pub(super) fn confirm(&mut self, disk: DiskId, by: &[DiskId]) {
        let live = self.table.live();
        let most = self.thresholds.confirmations(live) + 1;
        let Some(suspicion) = self.suspicions.open.get_mut(&disk) else { return };
        let due = suspicion.due();
        let before = suspicion.accusers.len();
        for accuser in by {
            let room = suspicion.accusers.len() < most.min(ACCUSERS_MAX);
            if room && !suspicion.accusers.contains(accuser) {
                suspicion.accusers.push(*accuser);
            }
        }
        if suspicion.accusers.len() == before {
            return;
        }
        let lasts = self.thresholds.suspicion(live, suspicion.accusers.len() - 1);
        suspicion.verdict_at = suspicion.since + lasts;
        let now_due = suspicion.due();
        self.suspicions.due.remove(&(due, disk));
        self.suspicions.due.insert((now_due, disk));
        self.spread(disk, Spread::Eager);
    }

    /// Runs the suspicion timers that are due.
    pub(super) fn judge_suspects(&mut self, effects: &mut Vec<GossipEffect>) {
        while let Some(&(at, disk)) = self.suspicions.due.first()
            && at <= self.now.since_start
        {
            let open = self.suspicions.open.get_mut(&disk).expect("a due suspicion is open");
            let incarnation = open.incarnation;
            if open.plea_at.is_some_and(|plea| plea < open.verdict_at) {
                open.plea_at = None;
                if planted(Bug::PleaPutsVerdictOff) {
                    open.plea_at = Some(open.verdict_at);
                    open.verdict_at = open.verdict_at + open.verdict_at.since(open.since);
                }
                let next = open.due();
                self.suspicions.due.remove(&(at, disk));
                self.suspicions.due.insert((next, disk));
                self.plead(disk, effects);
                continue;
            }
            self.suspicions.close(disk);
            self.counters.verdicts += 1;
            self.table.set(disk, MemberState::Failed, incarnation, self.now);
            self.changed(MemberEventKind::Failed, disk, Spread::Eager, effects);
        }
    }

    /// Notifies a suspect of the suspicion. The header of its ack carries the refutation.
    fn plead(&mut self, disk: DiskId, effects: &mut Vec<GossipEffect>) {
        let member = self.table.get(disk).expect("a suspect is a member");
        let (to, news) = (member.about.address, News::of(member, self.suspicions.accusers(disk)));
        self.say(to, Word::Ping { number: PLEA, to: disk }, vec![news], effects);
    }
}
