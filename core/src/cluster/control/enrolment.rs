//! Registration of this boot: by bootstrapping the cluster, as the Raft leader, or through another
//! node. Also halts a boot that was superseded or retired.

use std::time::Duration;

use super::Control;
use super::wishes::create;
use crate::cluster::controller::{Asker, Outcome, already, is_registered};
use crate::cluster::event::{ControlEffect, Halt};
use crate::cluster::message::{ControlMessage, JoinAnswer, JoinRefused, Joined};
use crate::cluster::metadata::{Change, NODES_MAX, Registration};
use crate::cluster::verdicts::Verdict;
use crate::ids::{Boot, ClusterId, DiskId};
use crate::time::{Now, Time};

/// The interval between registration attempts.
pub const JOIN_INTERVAL: Duration = Duration::from_millis(500);
/// The time for which a node retries after being rejected because a conflicting node appears to be
/// alive. The session of a killed process lasts 1.5 s.
pub const REFUSAL_PATIENCE: Duration = Duration::from_secs(3);
/// The time to wait for all voters' clocks before starting with those of a majority.
const CLOCKS_WAIT: Duration = Duration::from_secs(2);
/// The delay before retrying an accepted registration that does not appear in the metadata.
const JOINED_WAIT: Duration = Duration::from_secs(5);

/// The progress of this boot's registration.
#[derive(Debug, Default)]
pub(super) struct Enrolment {
    /// The time of the next attempt.
    ask_at: Time,
    /// The number of attempts so far, which selects the next node to contact.
    turn: usize,
    /// The time of the first transient rejection.
    refused_since: Option<Time>,
    /// The time at which the wait for cluster time began.
    waits_since: Option<Time>,
    /// Whether cluster time is known.
    timed: bool,
    /// Whether this boot has started serving.
    began: bool,
    /// Whether the driver was notified of the registration.
    joined: bool,
}

impl Enrolment {
    pub(super) fn is_timed(&self) -> bool {
        self.timed
    }
}

impl Control {
    /// Returns whether this boot is registered and knows cluster time. Until then it serves no
    /// requests, and publishes no view that would activate the shards.
    pub(super) fn registered(&self) -> bool {
        self.enrolment.began && is_registered(&self.view, &self.said)
    }

    /// Starts serving once the metadata shows this boot as registered and cluster time is known.
    /// Returns whether this call started it.
    pub(super) fn begin(&mut self, now: Now, effects: &mut Vec<ControlEffect>) -> bool {
        if self.enrolment.began || !is_registered(&self.view, &self.said) {
            return false;
        }
        if !self.enrolment.timed {
            self.correct_time(now, effects);
            self.enrolment.timed = self.knows_time(now);
        }
        self.enrolment.began = self.enrolment.timed;
        if self.enrolment.began {
            self.begin_serving(now, effects);
        }
        self.enrolment.began
    }

    /// Attempts to register if an attempt is due.
    pub(super) fn enrol(&mut self, now: Now, effects: &mut Vec<ControlEffect>) {
        if self.registered() || now.since_start < self.enrolment.ask_at {
            return;
        }
        if self.controller.acts(&self.view, now) {
            self.enrol_as_leader(now, effects);
        } else {
            self.ask_to_join(now, effects);
        }
    }

    fn enrol_as_leader(&mut self, now: Now, effects: &mut Vec<ControlEffect>) {
        if !self.knows_time(now) {
            return;
        }
        self.enrolment.ask_at = now.since_start + JOIN_INTERVAL;
        let Some(cluster) = self.view.cluster else {
            if let Some(cluster) = self.founds {
                effects.push(ControlEffect::Decide(Change::Found { cluster }));
                effects.push(ControlEffect::Decide(Change::Register(self.said.clone())));
            }
            return;
        };
        let time = self.time_to_tell(now);
        let (view, said) = (self.view.clone(), self.said.clone());
        let at = (&*view, now, time);
        let outcome = self.controller.join(&said, Some(cluster), Asker::Me, at, effects);
        if let Some(outcome) = outcome {
            self.answered(outcome, now, effects);
        }
    }

    /// Returns whether cluster time can be determined: a voter has reported it, all voters have
    /// reported their clocks, or a majority has and `CLOCKS_WAIT` has passed.
    fn knows_time(&mut self, now: Now) -> bool {
        let since = *self.enrolment.waits_since.get_or_insert(now.since_start);
        let has_waited = now.since_start.since(since) >= CLOCKS_WAIT;
        let (me, voters) = (self.said.disk, self.voters());
        let is_known = !self.controller.status().voters.is_empty();
        self.clocks.told(now.since_start).is_some()
            || is_known && self.clocks.suffice(me, &voters)
            || has_waited && self.clocks.beginning(now, me, &voters).is_some()
    }

    /// Sends a join request to the leader or to one of the other nodes in rotation.
    fn ask_to_join(&mut self, now: Now, effects: &mut Vec<ControlEffect>) {
        let me = self.said.disk;
        let leader = self.controller.status().leader.and_then(|id| self.view.disk_of(id));
        let known = self.view.nodes.keys().copied();
        let live = self.verdicts.0.iter().filter(|(_, verdict)| **verdict != Verdict::Failed);
        let mut others: Vec<DiskId> = known.chain(live.map(|(disk, _)| *disk)).collect();
        others.retain(|other| *other != me);
        others.sort_unstable();
        others.dedup();
        others.truncate(NODES_MAX);
        let turn = self.enrolment.turn;
        self.enrolment.turn += 1;
        // Every second attempt bypasses the known leader, which may be down.
        let leader = leader.filter(|leader| *leader != me && turn.is_multiple_of(2));
        let first = me.0 as usize % others.len().max(1);
        let other = others.get((first + turn) % others.len().max(1)).copied();
        if let Some(to) = leader.or(other) {
            let (said, cluster, via) = (self.said.clone(), self.view.cluster, None);
            effects.push(ControlEffect::Send {
                to,
                run: None,
                message: ControlMessage::Join { said, cluster, via },
            });
            self.enrolment.ask_at = now.since_start + JOIN_INTERVAL;
        }
    }

    /// Handles another node's join request: decides it here or forwards it to the leader.
    pub(super) fn asked_to_join(
        &mut self,
        from: (DiskId, Boot),
        said: Registration,
        (cluster, via): (Option<ClusterId>, Option<DiskId>),
        now: Now,
        effects: &mut Vec<ControlEffect>,
    ) {
        let (time, view) = (self.time_to_tell(now), self.view.clone());
        let asker = Asker::Other(from.0, from.1);
        if let Some(outcome) = already(&view, &said, time) {
            return self.answer(asker, (said.disk, said.boot), outcome, now, effects);
        }
        let mine = &self.said;
        if said.disk == mine.disk && (said.boot, said.run) != (mine.boot, mine.run) {
            // The request uses this node's disk id, and this process is evidently still running.
            let copied = Outcome::Refused(JoinRefused::Copied(mine.address));
            return self.answer(asker, (said.disk, said.boot), copied, now, effects);
        }
        if self.controller.acts(&self.view, now) {
            let at = (&*view, now, time);
            if let Some(outcome) = self.controller.join(&said, cluster, asker, at, effects) {
                self.answer(asker, (said.disk, said.boot), outcome, now, effects);
            }
            return;
        }
        let leader = self.controller.status().leader.and_then(|id| self.view.disk_of(id));
        let message = match leader.filter(|leader| *leader != self.said.disk && via.is_none()) {
            Some(to) => {
                let via = Some(self.said.disk);
                let message = ControlMessage::Join { said, cluster, via };
                return effects.push(ControlEffect::Send { to, run: None, message });
            }
            None => ControlMessage::JoinAnswer {
                disk: said.disk,
                boot: said.boot,
                answer: JoinAnswer::Elsewhere,
            },
        };
        effects.push(ControlEffect::Send { to: from.0, run: Some(from.1), message });
    }

    /// Responds to the pending join requests that the latest view has decided.
    pub(super) fn answer_joins(&mut self, now: Now, effects: &mut Vec<ControlEffect>) {
        let time = self.time_to_tell(now);
        for (disk, boot, asker, outcome) in self.controller.settled(&self.view, time) {
            self.answer(asker, (disk, boot), outcome, now, effects);
        }
    }

    fn answer(
        &mut self,
        asker: Asker,
        (disk, boot): (DiskId, Boot),
        outcome: Outcome,
        now: Now,
        effects: &mut Vec<ControlEffect>,
    ) {
        let (to, run) = match asker {
            Asker::Me => return self.answered(outcome, now, effects),
            Asker::Other(to, run) => (to, Some(run)),
        };
        let answer = match outcome {
            Outcome::Joined(joined) => JoinAnswer::Joined(joined),
            Outcome::Refused(refused) => JoinAnswer::Refused(refused),
            Outcome::Later => JoinAnswer::Elsewhere,
        };
        let message = ControlMessage::JoinAnswer { disk, boot, answer };
        effects.push(ControlEffect::Send { to, run, message });
    }

    /// Handles a join response for this node, or relays it to the node whose request was forwarded.
    pub(super) fn join_answered(
        &mut self,
        (disk, boot): (DiskId, Boot),
        answer: JoinAnswer,
        now: Now,
        effects: &mut Vec<ControlEffect>,
    ) {
        if disk != self.said.disk {
            let message = ControlMessage::JoinAnswer { disk, boot, answer };
            let run = Some(boot);
            return effects.push(ControlEffect::Send { to: disk, run, message });
        }
        if boot != self.said.boot || self.registered() && self.enrolment.joined {
            return;
        }
        match answer {
            JoinAnswer::Joined(joined) => self.answered(Outcome::Joined(joined), now, effects),
            JoinAnswer::Refused(why) => self.answered(Outcome::Refused(why), now, effects),
            JoinAnswer::Elsewhere => {}
        }
    }

    fn answered(&mut self, outcome: Outcome, now: Now, effects: &mut Vec<ControlEffect>) {
        match outcome {
            Outcome::Joined(joined) => self.joined(joined, now, effects),
            Outcome::Refused(refused) => self.refused(refused, now, effects),
            Outcome::Later => {}
        }
    }

    fn joined(&mut self, joined: Joined, now: Now, effects: &mut Vec<ControlEffect>) {
        // A disk id gets one Raft id for life. A different one means that the cluster has lost
        // changes which this node considers committed.
        let known = self.view.nodes.get(&self.said.disk);
        if known.is_some_and(|known| known.id != joined.node) {
            return self.halt(Halt::Forgotten, effects);
        }
        self.enrolment.refused_since = None;
        self.enrolment.ask_at = now.since_start + JOINED_WAIT;
        if let Some(time) = joined.time.filter(|_| !self.enrolment.began) {
            self.clock.set(now.since_start, time);
            effects.push(ControlEffect::Tell(self.clock));
            self.enrolment.timed = true;
            self.begin_late(now, effects);
        }
        if !self.enrolment.joined {
            self.enrolment.joined = true;
            effects.push(ControlEffect::Joined(joined));
        }
    }

    fn refused(&mut self, why: JoinRefused, now: Now, effects: &mut Vec<ControlEffect>) {
        let since = *self.enrolment.refused_since.get_or_insert(now.since_start);
        if !why.may_pass() || now.since_start.since(since) >= REFUSAL_PATIENCE {
            self.halt(Halt::Refused(why), effects);
        }
    }

    /// Notifies the driver of the registration, whether or not a join response has arrived, and
    /// proposes the topics that were requested earlier.
    fn begin_serving(&mut self, now: Now, effects: &mut Vec<ControlEffect>) {
        let time = self.time_to_tell(now);
        if let Some(outcome) = already(&self.view.clone(), &self.said, time) {
            self.answered(outcome, now, effects);
        }
        effects.extend(self.creating.keys().cloned().map(create));
    }

    /// Halts if the metadata shows that this node was retired or this boot was superseded.
    pub(super) fn check_standing(&mut self, effects: &mut Vec<ControlEffect>) {
        let Registration { disk, boot, run, .. } = self.said;
        if self.view.retired.contains_key(&disk) {
            return self.halt(Halt::Retired, effects);
        }
        let known = self.view.nodes.get(&disk).map(|node| (node.boot, node.run));
        if let Some((known, their_run)) = known
            && (known > boot || known == boot && their_run != run)
        {
            self.halt(Halt::Outdated { mine: boot, known }, effects);
        }
    }

    pub(super) fn halt(&mut self, why: Halt, effects: &mut Vec<ControlEffect>) {
        if !self.failed {
            self.failed = true;
            effects.push(ControlEffect::Halt(why));
        }
    }
}
