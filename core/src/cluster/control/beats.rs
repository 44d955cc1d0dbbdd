//! Heartbeats from each node to every voter, and the cluster time that the responses carry.

use std::time::Duration;

use super::Control;
use crate::cluster::controller::TICK;
use crate::cluster::event::{ControlEffect, Halt};
use crate::cluster::message::{ControlMessage, Heartbeat, HeartbeatAnswer, Known};
use crate::ids::{Boot, DiskId};
use crate::state_machine::DiskSpace;
use crate::time::{Now, Time};
use crate::zoo::{Bug, planted};

/// The interval between a node's heartbeats to every voter.
pub const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(200);
/// The maximum round trip of a heartbeat whose clock readings are still used.
const ANSWER_AGE_MAX: Duration = Duration::from_secs(2);
/// The time for which a node assumes an active controller after one last responded.
const LED_AGE_MAX: Duration = Duration::from_secs(3);
/// The interval between corrections of cluster time.
const CORRECTION_INTERVAL: Duration = Duration::from_secs(1);
/// The smallest difference that is corrected, in microseconds. Network latency is about as
/// uncertain.
const DIFFERENCE_MIN: u64 = 1_000;

impl Control {
    /// Returns the disk ids of the voters, sorted.
    pub(super) fn voters(&self) -> Vec<DiskId> {
        let voters = self.controller.status().voters.iter();
        let mut disks: Vec<DiskId> = voters.filter_map(|id| self.view.disk_of(*id)).collect();
        disks.sort_unstable();
        disks
    }

    /// Returns the tick interval, or `None` on a single node with nothing to do.
    pub(super) fn rhythm(&self) -> Option<Duration> {
        let alone = self.view.nodes.len() == 1 && self.voters() == [self.said.disk];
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
    pub(super) fn beat(&mut self, now: Now, effects: &mut Vec<ControlEffect>) {
        let is_known = self.view.nodes.contains_key(&self.said.disk);
        if now.since_start < self.beat_at || !is_known || self.farewell.is_some() {
            return;
        }
        self.beat_at = now.since_start + HEARTBEAT_INTERVAL;
        let (sent, applied) = (now.since_start.0, self.view.version);
        let is_full = self.space == DiskSpace::Full;
        for to in self.voters().into_iter().filter(|voter| *voter != self.said.disk) {
            let beat = Heartbeat { sent, wall: now.wall, applied, is_full };
            let message = ControlMessage::Heartbeat(beat);
            effects.push(ControlEffect::Send { to, run: None, message });
        }
    }

    /// Handles a heartbeat. The response names the registered boot, so that a superseded boot
    /// halts.
    pub(super) fn beaten(
        &mut self,
        from: (DiskId, Boot),
        beat: &Heartbeat,
        now: Now,
        effects: &mut Vec<ControlEffect>,
    ) {
        if !self.controller.hear(from, beat, now) {
            self.ignored += 1;
        }
        let known = match self.view.nodes.get(&from.0) {
            Some(node) => Known::Run(node.boot),
            None if self.view.retired.contains_key(&from.0) => Known::Retired,
            None => Known::Unknown,
        };
        let (time, acts) = (self.time_to_tell(now), self.controller.acts(&self.view, now));
        let (sent, reached) = (beat.sent, self.clocks.reached(now.since_start));
        let answer = HeartbeatAnswer { sent, wall: now.wall, time, reached, known, acts };
        let message = ControlMessage::HeartbeatAnswer(answer);
        effects.push(ControlEffect::Send { to: from.0, run: Some(from.1), message });
    }

    /// Handles a voter's response to a heartbeat.
    pub(super) fn beat_answered(
        &mut self,
        from: DiskId,
        answer: &HeartbeatAnswer,
        now: Now,
        effects: &mut Vec<ControlEffect>,
    ) {
        let mine = self.said.boot;
        match answer.known {
            Known::Run(known) if known > mine => {
                return self.halt(Halt::Outdated { mine, known }, effects);
            }
            Known::Retired => return self.halt(Halt::Retired, effects),
            Known::Unknown if planted(Bug::UnknownTakenForRetired) => {
                return self.halt(Halt::Retired, effects);
            }
            Known::Run(_) | Known::Unknown => {}
        }
        let sent = Time(answer.sent);
        let is_odd = sent > now.since_start || now.since_start.since(sent) > ANSWER_AGE_MAX;
        if is_odd || !self.voters().contains(&from) {
            self.ignored += 1;
            return;
        }
        self.clocks.answered(from, (sent, now.since_start), answer.wall, answer.time);
        self.clocks.reaches(now.since_start, answer.reached);
        if answer.acts {
            self.led_at = self.led_at.max(Some(sent));
        }
    }

    /// Returns whether this node is, or has recently heard from, the active controller.
    pub(super) fn is_led(&self, now: Now) -> bool {
        let is_fresh = |at: Time| now.since_start.since(at) <= LED_AGE_MAX;
        self.controller.acts(&self.view, now) || self.led_at.is_some_and(is_fresh)
    }

    /// Returns cluster time in microseconds, if this boot knows it.
    pub(super) fn time_to_tell(&self, now: Now) -> Option<u64> {
        self.registered().then(|| self.clock.micros_at(now.since_start))
    }

    /// Slews cluster time towards the voters' clocks. Before this boot starts serving the clock is
    /// unused, so it is stepped instead.
    pub(super) fn correct_time(&mut self, now: Now, effects: &mut Vec<ControlEffect>) {
        let is_used = self.registered();
        // The time in the registration response is authoritative.
        let is_told = !is_used && self.enrolment.is_timed();
        if is_told || is_used && now.since_start < self.correct_at {
            return;
        }
        let here = self.clock.micros_at(now.since_start);
        let voters = self.voters();
        let target = match is_used {
            true => self.clocks.target(now, self.said.disk, &voters, here),
            false => self.clocks.beginning(now, self.said.disk, &voters),
        };
        let Some(target) = target.filter(|target| target.abs_diff(here) >= DIFFERENCE_MIN) else {
            return;
        };
        self.correct_at = now.since_start + CORRECTION_INTERVAL;
        if is_used {
            self.clock.slew(now.since_start, target);
        } else {
            self.clock.set(now.since_start, target);
        }
        effects.push(ControlEffect::Tell(self.clock));
    }
}
