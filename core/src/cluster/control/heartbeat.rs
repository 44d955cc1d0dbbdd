//! Heartbeats from each node to every voter, and the cluster time that the responses carry.

use std::time::Duration;

use super::Control;
use crate::cluster::controller::TICK;
use crate::cluster::event::{ControlEffect, Halt};
use crate::cluster::message::{ControlMessage, Heartbeat, HeartbeatResponse, RegistrationStatus};
use crate::ids::{Boot, DiskId};
use crate::state_machine::DiskSpace;
use crate::time::{Now, Time};
use crate::zoo::is_planted;

/// The interval between a node's heartbeats to every voter.
pub const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(200);
/// The maximum round trip of a heartbeat whose clock readings are still used.
const RESPONSE_AGE_MAX: Duration = Duration::from_secs(2);
/// How long after the active controller's last response a node still assumes that the cluster has
/// one.
const CONTROLLER_SEEN_AGE_MAX: Duration = Duration::from_secs(3);
/// The interval between corrections of cluster time.
const CORRECTION_INTERVAL: Duration = Duration::from_secs(1);
/// The smallest error in cluster time that is corrected, in microseconds. Smaller errors are within
/// the uncertainty of network latency.
const DIFFERENCE_MIN: u64 = 1_000;

impl Control {
    /// Returns the disk ids of the voters, sorted.
    pub(super) fn voters(&self) -> Vec<DiskId> {
        let voters = self.controller.status().voters.iter();
        let mut disks: Vec<DiskId> = voters.filter_map(|id| self.view.nodes.disk_of(*id)).collect();
        disks.sort_unstable();
        disks
    }

    /// Returns the tick interval, or `None` on a single node with nothing to do.
    pub(super) fn tick_interval(&self) -> Option<Duration> {
        let alone = self.view.nodes.len() == 1 && self.voters() == [self.registration.disk];
        let is_idle = self.creating.is_empty() && !self.controller.is_busy();
        if alone && self.registered() && is_idle {
            None
        } else if self.controller.status().is_leader_ready {
            Some(TICK)
        } else {
            Some(HEARTBEAT_INTERVAL)
        }
    }

    /// Sends a heartbeat to every voter if one is due. Heartbeats of an unregistered boot do not
    /// count for liveness, but the responses supply cluster time.
    pub(super) fn send_heartbeats(&mut self, now: Now, effects: &mut Vec<ControlEffect>) {
        let is_known = self.view.nodes.contains_key(&self.registration.disk);
        if now.since_start < self.heartbeat_at || !is_known || self.shutdown.is_some() {
            return;
        }
        self.heartbeat_at = now.since_start + HEARTBEAT_INTERVAL;
        let mut voters = self.voters();
        voters.retain(|voter| *voter != self.registration.disk);
        let reachability = self.controller.reachability();
        reachability.on_round(voters.len());
        let is_unreachable = reachability.is_unreachable();
        let sent = now.since_start.0;
        let applied = self.view.version;
        let is_full = self.space == DiskSpace::Full;
        for to in voters {
            let heartbeat = Heartbeat { sent, wall: now.wall, applied, is_full, is_unreachable };
            let message = ControlMessage::Heartbeat(heartbeat);
            effects.push(ControlEffect::Send { to, run: None, message });
        }
    }

    /// Handles a heartbeat. The response names the registered boot, so that a superseded boot
    /// halts.
    pub(super) fn on_heartbeat(
        &mut self,
        from: DiskId,
        boot: Boot,
        heartbeat: &Heartbeat,
        now: Now,
        effects: &mut Vec<ControlEffect>,
    ) {
        if !self.controller.on_heartbeat(from, boot, heartbeat, now) {
            self.ignored += 1;
        }
        let registration = match self.view.nodes.get(&from) {
            Some(node) => RegistrationStatus::Registered(node.boot),
            None if self.view.nodes.retired().contains_key(&from) => RegistrationStatus::Retired,
            None => RegistrationStatus::Unknown,
        };
        let time = self.known_time(now);
        let is_controller = self.controller.is_active(&self.view, now);
        let sent = heartbeat.sent;
        let reached = self.clocks.reached(now.since_start);
        let response =
            HeartbeatResponse { sent, wall: now.wall, time, reached, registration, is_controller };
        let message = ControlMessage::HeartbeatResponse(response);
        effects.push(ControlEffect::Send { to: from, run: Some(boot), message });
    }

    /// Handles a voter's response to a heartbeat.
    pub(super) fn on_heartbeat_response(
        &mut self,
        from: DiskId,
        response: &HeartbeatResponse,
        now: Now,
        effects: &mut Vec<ControlEffect>,
    ) {
        let mine = self.registration.boot;
        match response.registration {
            RegistrationStatus::Registered(known) if known > mine => {
                return self.halt(Halt::Outdated { mine, known }, effects);
            }
            RegistrationStatus::Retired => return self.halt(Halt::Retired, effects),
            RegistrationStatus::Unknown if is_planted("unknown-taken-for-retired") => {
                return self.halt(Halt::Retired, effects);
            }
            RegistrationStatus::Registered(_) | RegistrationStatus::Unknown => {}
        }
        self.controller.reachability().on_answer();
        let sent = Time(response.sent);
        let is_invalid = sent > now.since_start || now.since_start.since(sent) > RESPONSE_AGE_MAX;
        if is_invalid || !self.voters().contains(&from) {
            self.ignored += 1;
            return;
        }
        self.clocks.answered(from, (sent, now.since_start), response.wall, response.time);
        self.clocks.reaches(now.since_start, response.reached);
        if response.is_controller {
            self.controller_seen_at = self.controller_seen_at.max(Some(sent));
            if let Some(serving_since) = self.joining.serving_since()
                && let Some(time) = response.time
                && self.clock.settle(now.since_start, serving_since, time)
            {
                effects.push(ControlEffect::PublishClock(self.clock));
            }
        }
    }

    /// Returns whether this node is, or has recently heard from, the active controller.
    pub(super) fn has_controller(&self, now: Now) -> bool {
        let is_fresh = |at: Time| now.since_start.since(at) <= CONTROLLER_SEEN_AGE_MAX;
        self.controller.is_active(&self.view, now) || self.controller_seen_at.is_some_and(is_fresh)
    }

    /// Tells the shards when this node loses the controller, and when it finds one again.
    pub(super) fn report_controller_loss(&mut self, now: Now, effects: &mut Vec<ControlEffect>) {
        if self.controller.is_active(&self.view, now) {
            self.controlled_at = now.since_start;
        }
        let contact = self.controller_seen_at.unwrap_or(Time(0)).max(self.controlled_at);
        let is_lost = now.since_start.since(contact) > CONTROLLER_SEEN_AGE_MAX;
        if is_lost != self.is_controller_lost {
            self.is_controller_lost = is_lost;
            effects.push(ControlEffect::ControllerLost(is_lost.then_some(contact)));
        }
    }

    /// Returns cluster time in microseconds, if this boot knows it.
    pub(super) fn known_time(&self, now: Now) -> Option<u64> {
        self.registered().then(|| self.clock.micros_at(now.since_start))
    }

    /// Slews cluster time towards the voters' clocks. Before this boot starts serving the clock is
    /// unused, so it is stepped instead.
    pub(super) fn correct_time(&mut self, now: Now, effects: &mut Vec<ControlEffect>) {
        let is_used = self.registered();
        // The time in the registration response is authoritative.
        let is_set_by_join = !is_used && self.joining.has_time();
        if is_set_by_join || is_used && now.since_start < self.correct_at {
            return;
        }
        let local = self.clock.micros_at(now.since_start);
        let voters = self.voters();
        let me = self.registration.disk;
        if is_used && let Some(passed) = self.clocks.catch_up(now, me, &voters, local) {
            self.clock.set(now.since_start, passed);
            return effects.push(ControlEffect::PublishClock(self.clock));
        }
        let target = match is_used {
            true => self.clocks.target(now, me, &voters, local),
            false => self.clocks.beginning(now, me, &voters),
        };
        let Some(target) = target.filter(|target| target.abs_diff(local) >= DIFFERENCE_MIN) else {
            return;
        };
        self.correct_at = now.since_start + CORRECTION_INTERVAL;
        if is_used {
            self.clock.slew(now.since_start, target);
        } else {
            self.clock.set(now.since_start, target);
        }
        effects.push(ControlEffect::PublishClock(self.clock));
    }
}
