//! Registration of this boot: by bootstrapping the cluster, as the Raft leader, or through another
//! node. Also halts a boot that was superseded or retired.

use std::time::Duration;

use super::Control;
use super::creation::propose_default_topic;
use crate::cluster::boot_history::BootHistory;
use crate::cluster::controller::{
    JoinContext, JoinRequester, is_registered, outcome_if_registered,
};
use crate::cluster::event::{ControlEffect, Halt};
use crate::cluster::liveness::Liveness;
use crate::cluster::message::{ControlMessage, JoinAttempt, JoinError, JoinResponse, Joined};
use crate::cluster::metadata::{Change, NODES_MAX, Registration};
use crate::ids::{Boot, DiskId};
use crate::level::OLDEST_LEVEL;
use crate::time::{Now, Time};
use crate::zoo::is_planted;

/// The interval between registration attempts.
const JOIN_INTERVAL: Duration = Duration::from_millis(500);
/// The time for which a node retries after being rejected because a conflicting node appears to be
/// alive. The session of a killed process lasts 1.5 s.
const REFUSAL_PATIENCE: Duration = Duration::from_secs(3);
/// The time to wait for all voters' clocks before starting with those of a majority.
const CLOCKS_WAIT: Duration = Duration::from_secs(2);
/// The delay before retrying an accepted registration that does not appear in the metadata.
const JOINED_WAIT: Duration = Duration::from_secs(5);

/// The progress of this boot's registration.
#[derive(Debug, Default)]
pub(super) struct PendingRegistration {
    /// The time of the next attempt.
    attempt_at: Time,
    /// The number of attempts so far, which selects the next node to contact.
    attempts: usize,
    /// The time of the first transient rejection.
    rejected_since: Option<Time>,
    /// The time at which this boot began waiting to learn cluster time.
    time_wait_since: Option<Time>,
    /// Whether cluster time is known.
    has_time: bool,
    /// The time at which this boot started serving.
    serving_since: Option<Time>,
    /// Whether the driver was notified of the registration.
    joined: bool,
}

impl PendingRegistration {
    pub(super) fn has_time(&self) -> bool {
        self.has_time
    }

    pub(super) fn serving_since(&self) -> Option<Time> {
        self.serving_since
    }
}

impl Control {
    /// Sets the history of the data directory, which begins with this boot.
    #[must_use]
    pub fn with_history(self, history: BootHistory) -> Self {
        Self { history, ..self }
    }

    /// Returns whether this boot is registered and knows cluster time. Until then it serves no
    /// requests, and publishes no view that would activate the shards.
    pub(super) fn registered(&self) -> bool {
        self.joining.serving_since.is_some() && is_registered(&self.view, &self.registration)
    }

    /// Returns whether the cluster has a feature level whose formats this version writes (rule U3).
    pub(super) fn has_usable_level(&self) -> bool {
        self.view.level >= OLDEST_LEVEL || is_planted("serves-below-oldest-level")
    }

    /// Returns whether this node takes requests, and changes topics and subscriptions.
    pub(super) fn is_serving(&self) -> bool {
        self.registered() && self.has_usable_level()
    }

    /// Starts serving once the metadata shows this boot as registered and cluster time is known.
    /// Returns `true` if serving began in this call.
    pub(super) fn try_start(&mut self, now: Now, effects: &mut Vec<ControlEffect>) -> bool {
        if self.joining.serving_since.is_some() || !is_registered(&self.view, &self.registration) {
            return false;
        }
        if !self.joining.has_time {
            self.correct_time(now, effects);
            self.joining.has_time = self.knows_time(now);
        }
        if self.joining.has_time {
            self.joining.serving_since = Some(now.since_start);
            self.start_serving(now, effects);
        }
        self.joining.serving_since.is_some()
    }

    /// Attempts to register if an attempt is due.
    pub(super) fn try_register(&mut self, now: Now, effects: &mut Vec<ControlEffect>) {
        if self.registered() || now.since_start < self.joining.attempt_at {
            return;
        }
        if self.controller.is_active(&self.view, now) {
            self.register_as_leader(now, effects);
        } else {
            self.send_join_request(now, effects);
        }
    }

    fn register_as_leader(&mut self, now: Now, effects: &mut Vec<ControlEffect>) {
        if !self.knows_time(now) {
            return;
        }
        self.joining.attempt_at = now.since_start + JOIN_INTERVAL;
        let Some(cluster) = self.view.cluster else {
            if let Some(cluster) = self.bootstrap_cluster {
                effects.push(ControlEffect::Decide(Change::Bootstrap { cluster }));
                effects.push(ControlEffect::Decide(Change::Register(self.registration.clone())));
            }
            return;
        };
        let time = self.known_time(now);
        let view = self.view.clone();
        let registration = self.registration.clone();
        let ctx = JoinContext { view: &view, now, time };
        let outcome =
            self.controller.join(&registration, Some(cluster), JoinRequester::Me, ctx, effects);
        if let Some(outcome) = outcome {
            self.on_join_outcome(outcome, now, effects);
        }
    }

    /// Returns whether cluster time can be determined: a voter has reported it, all voters have
    /// reported their clocks, or a majority has and `CLOCKS_WAIT` has passed.
    fn knows_time(&mut self, now: Now) -> bool {
        let since = *self.joining.time_wait_since.get_or_insert(now.since_start);
        let has_waited = now.since_start.since(since) >= CLOCKS_WAIT;
        let me = self.registration.disk;
        let voters = self.voters();
        let is_known = !self.controller.status().voters.is_empty();
        self.clocks.told(now.since_start).is_some()
            || is_known && self.clocks.suffice(me, &voters)
            || has_waited && self.clocks.beginning(now, me, &voters).is_some()
    }

    /// Sends a join request to the leader or to one of the other nodes in rotation.
    fn send_join_request(&mut self, now: Now, effects: &mut Vec<ControlEffect>) {
        let me = self.registration.disk;
        let leader = self.controller.status().leader.and_then(|id| self.view.nodes.disk_of(id));
        let known = self.view.nodes.keys().copied();
        let live = self.liveness.0.iter().filter(|(_, liveness)| **liveness != Liveness::Failed);
        let mut others: Vec<DiskId> = known.chain(live.map(|(disk, _)| *disk)).collect();
        others.retain(|other| *other != me);
        others.sort_unstable();
        others.dedup();
        others.truncate(NODES_MAX);
        let attempt = self.joining.attempts;
        self.joining.attempts += 1;
        // Every second attempt bypasses the known leader, which may be down.
        let leader = leader.filter(|leader| *leader != me && attempt.is_multiple_of(2));
        let first = me.0 as usize % others.len().max(1);
        let other = others.get((first + attempt) % others.len().max(1)).copied();
        if let Some(to) = leader.or(other) {
            let message = self.join_attempt().into_message();
            effects.push(ControlEffect::Send { to, run: None, message });
            self.joining.attempt_at = now.since_start + JOIN_INTERVAL;
        }
    }

    fn join_attempt(&self) -> JoinAttempt {
        let registration = self.registration.clone();

        // If the previous boot is registered, any boot of another copy has at least this one's
        // number, and the controller needs no history to notice it.
        let known = self.view.nodes.get(&registration.disk);
        let is_next = known.is_some_and(|node| node.boot.next() >= registration.boot);
        let history = if is_next || self.view.level < OLDEST_LEVEL {
            BootHistory::default()
        } else {
            self.history.clone()
        };
        JoinAttempt { registration, cluster: self.view.cluster, via: None, history }
    }

    /// Handles another node's join request: decides it here or forwards it to the leader.
    pub(super) fn on_join_request(
        &mut self,
        sender: DiskId,
        sender_boot: Boot,
        attempt: JoinAttempt,
        now: Now,
        effects: &mut Vec<ControlEffect>,
    ) {
        let time = self.known_time(now);
        let view = self.view.clone();
        let requester = JoinRequester::Other(sender, sender_boot);
        let registration = &attempt.registration;
        let Registration { disk, boot, run, .. } = *registration;
        let mine = &self.registration;
        let outcome = if let Some(joined) = outcome_if_registered(&view, registration, time) {
            Some(joined)
        } else if disk == mine.disk && (boot, run) != (mine.boot, mine.run) {
            // The request uses this node's disk id, and this process is evidently still running.
            Some(JoinResponse::Refused(JoinError::Copied(mine.address)))
        } else if let Some(known) = attempt.history.foreign_boot(registration, &view) {
            Some(JoinResponse::Refused(JoinError::OldBoot { asked: boot, known }))
        } else if self.controller.is_active(&view, now) {
            let ctx = JoinContext { view: &view, now, time };
            self.controller.join(registration, attempt.cluster, requester, ctx, effects)
        } else {
            self.forward_join(attempt, effects)
        };
        if let Some(outcome) = outcome {
            self.respond_to_join(requester, disk, boot, outcome, now, effects);
        }
    }

    /// Forwards a join request to the leader, at most once. Returns an outcome if it cannot.
    fn forward_join(
        &self,
        attempt: JoinAttempt,
        effects: &mut Vec<ControlEffect>,
    ) -> Option<JoinResponse> {
        let me = self.registration.disk;
        let leader = self.controller.status().leader.and_then(|id| self.view.nodes.disk_of(id));
        match leader {
            Some(to) if to != me && attempt.via.is_none() => {
                let message = JoinAttempt { via: Some(me), ..attempt }.into_message();
                effects.push(ControlEffect::Send { to, run: None, message });
                None
            }
            Some(_) | None => Some(JoinResponse::Retry),
        }
    }

    /// Responds to the pending join requests that the latest metadata view shows as accepted or
    /// rejected.
    pub(super) fn complete_joins(&mut self, now: Now, effects: &mut Vec<ControlEffect>) {
        let time = self.known_time(now);
        for (disk, boot, requester, outcome) in self.controller.take_decided_joins(&self.view, time)
        {
            self.respond_to_join(requester, disk, boot, outcome, now, effects);
        }
    }

    fn respond_to_join(
        &mut self,
        requester: JoinRequester,
        disk: DiskId,
        boot: Boot,
        outcome: JoinResponse,
        now: Now,
        effects: &mut Vec<ControlEffect>,
    ) {
        let (to, run) = match requester {
            JoinRequester::Me => return self.on_join_outcome(outcome, now, effects),
            JoinRequester::Other(to, run) => (to, Some(run)),
        };
        let message = ControlMessage::JoinResponse { disk, boot, response: outcome };
        effects.push(ControlEffect::Send { to, run, message });
    }

    /// Handles a join response for this node, or relays it to the node whose request was forwarded.
    pub(super) fn on_join_response(
        &mut self,
        disk: DiskId,
        boot: Boot,
        response: JoinResponse,
        now: Now,
        effects: &mut Vec<ControlEffect>,
    ) {
        if disk != self.registration.disk {
            let message = ControlMessage::JoinResponse { disk, boot, response };
            let run = Some(boot);
            return effects.push(ControlEffect::Send { to: disk, run, message });
        }
        if boot != self.registration.boot || self.registered() && self.joining.joined {
            return;
        }
        self.on_join_outcome(response, now, effects);
    }

    fn on_join_outcome(
        &mut self,
        outcome: JoinResponse,
        now: Now,
        effects: &mut Vec<ControlEffect>,
    ) {
        match outcome {
            JoinResponse::Joined(joined) => self.on_joined(joined, now, effects),
            JoinResponse::Refused(error) => self.on_join_rejected(error, now, effects),
            JoinResponse::Retry => {}
        }
    }

    fn on_joined(&mut self, joined: Joined, now: Now, effects: &mut Vec<ControlEffect>) {
        // A disk id gets one Raft id for life. A different one means that the cluster has lost
        // changes which this node considers committed.
        let known = self.view.nodes.get(&self.registration.disk);
        if known.is_some_and(|known| known.id != joined.node) {
            return self.halt(Halt::Forgotten, effects);
        }
        self.joining.rejected_since = None;
        self.joining.attempt_at = now.since_start + JOINED_WAIT;
        if let Some(time) = joined.time
            && self.joining.serving_since.is_none()
        {
            self.clock.set(now.since_start, time);
            effects.push(ControlEffect::PublishClock(self.clock));
            self.joining.has_time = true;
            self.start_if_time_known(now, effects);
        }
        if !self.joining.joined {
            self.joining.joined = true;
            effects.push(ControlEffect::Joined(joined));
        }
    }

    fn on_join_rejected(&mut self, reason: JoinError, now: Now, effects: &mut Vec<ControlEffect>) {
        let since = *self.joining.rejected_since.get_or_insert(now.since_start);
        if !reason.may_pass() || now.since_start.since(since) >= REFUSAL_PATIENCE {
            self.halt(Halt::Refused(reason), effects);
        }
    }

    /// Notifies the driver of the registration, whether or not a join response has arrived, and
    /// proposes the topics that were requested earlier.
    fn start_serving(&mut self, now: Now, effects: &mut Vec<ControlEffect>) {
        let time = self.known_time(now);
        if let Some(outcome) = outcome_if_registered(&self.view.clone(), &self.registration, time) {
            self.on_join_outcome(outcome, now, effects);
        }
        if self.has_usable_level() {
            self.propose_wanted_topics(effects);
        }
    }

    /// Proposes the topics that were requested before this node served.
    pub(super) fn propose_wanted_topics(&self, effects: &mut Vec<ControlEffect>) {
        for name in self.creating.keys() {
            effects.push(propose_default_topic(name.clone(), &self.view));
        }
    }

    /// Halts if the metadata shows that this node was retired, that this boot was superseded, or
    /// that the directory was rolled back.
    pub(super) fn halt_if_superseded(&mut self, effects: &mut Vec<ControlEffect>) {
        let Registration { disk, boot, run, .. } = self.registration;
        if self.view.nodes.retired().contains_key(&disk) {
            return self.halt(Halt::Retired, effects);
        }
        if let Some(known) = self.history.foreign_boot(&self.registration, &self.view) {
            return self.halt(Halt::Outdated { mine: boot, known }, effects);
        }
        let known = self.view.nodes.get(&disk).map(|node| (node.boot, node.run));
        if let Some((known, their_run)) = known
            && (known > boot || known == boot && their_run != run)
        {
            self.halt(Halt::Outdated { mine: boot, known }, effects);
        }
    }

    pub(super) fn halt(&mut self, reason: Halt, effects: &mut Vec<ControlEffect>) {
        if !self.failed {
            self.failed = true;
            effects.push(ControlEffect::Halt(reason));
        }
    }
}
