//! Controlled shutdown: other nodes take over this node's leaderships while it keeps serving.
//!
//! The controller treats the node as failed without waiting for its session to time out. Before
//! that, the shards commit their delivery state (rule S9).

use std::collections::BTreeSet;
use std::time::Duration;

use super::{Control, is_registered};
use crate::cluster::consensus::RaftChange;
use crate::cluster::event::{ControlEffect, ControlResponse};
use crate::cluster::message::{AskLogEnds, ControlMessage, LogEnds};
use crate::cluster::metadata::{Member, Partition};
use crate::ids::{PartitionId, RequestId};
use crate::time::{Now, Time};

/// The time limit for other nodes to take over.
pub const FAREWELL_WAIT: Duration = Duration::from_secs(2);
/// The interval between shutdown announcements.
const AGAIN: Duration = Duration::from_millis(200);
/// The time limit for committing delivery state, before the controller is notified.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);
/// The interval at which the shards are asked whether their delivery state is committed.
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The state of a controlled shutdown.
#[derive(Debug)]
pub(super) struct Farewell {
    /// The request that waits for the handover; `None` once it has its response.
    asked: Option<RequestId>,
    deadline: Time,
    /// The time of the next drain poll or announcement.
    again: Time,
    /// Partitions whose delivery state is not committed yet; `None` once the wait for them is over.
    draining: Option<BTreeSet<PartitionId>>,
}

impl Control {
    /// Starts a controlled shutdown.
    pub(super) fn bid_farewell(
        &mut self,
        id: RequestId,
        now: Now,
        effects: &mut Vec<ControlEffect>,
    ) {
        let since = now.since_start;
        let (me, view) = (self.said.disk, &self.view);
        let led = view.held_by(me).filter(|held| held.leader == me);
        let subscribed = led.filter(|held| view.subscribers.contains_key(&held.topic));
        let draining = Some(subscribed.map(|held| held.id).collect());
        let (deadline, again) = (since + DRAIN_TIMEOUT, since);
        let farewell = Farewell { asked: Some(id), deadline, again, draining };
        // A second request replaces the first, which gets an unknown outcome.
        let former = self.farewell.replace(farewell).and_then(|former| former.asked);
        if let Some(id) = former {
            effects.push(ControlEffect::Reply { id, response: ControlResponse::Unknown });
        }
        self.take_leave(now, effects);
    }

    /// Drains the shards, announces the shutdown, and responds once the handover is complete or has
    /// timed out.
    pub(super) fn take_leave(&mut self, now: Now, effects: &mut Vec<ControlEffect>) {
        if self.drain(now.since_start, effects) {
            return;
        }
        let Some(mut farewell) = self.farewell.take() else { return };
        let is_over = self.is_over();
        if is_over || farewell.deadline <= now.since_start {
            let response = if is_over { ControlResponse::Done } else { ControlResponse::Unknown };
            let asked = farewell.asked.take();
            effects.extend(asked.map(|id| ControlEffect::Reply { id, response }));
        } else if farewell.again <= now.since_start {
            farewell.again = now.since_start + AGAIN;
            self.say_farewell(now, effects);
        }
        self.farewell = Some(farewell);
    }

    /// Asks the shards to commit their delivery state. Returns whether the drain is still in
    /// progress.
    fn drain(&mut self, now: Time, effects: &mut Vec<ControlEffect>) -> bool {
        let Some(farewell) = &mut self.farewell else { return false };
        let Some(draining) = &farewell.draining else { return false };
        if draining.is_empty() || farewell.deadline <= now || !is_registered(&self.view, &self.said)
        {
            farewell.draining = None;
            (farewell.deadline, farewell.again) = (now + FAREWELL_WAIT, now);
            return false;
        }
        if farewell.again <= now {
            farewell.again = now + DRAIN_POLL_INTERVAL;
            let partitions = draining.iter().copied().collect();
            let ask = AskLogEnds { number: AskLogEnds::DRAIN, partitions };
            effects.push(ControlEffect::AskShards { asker: self.said.disk, ask });
        }
        true
    }

    /// Handles a shard's report that the delivery state of these partitions is committed.
    pub(super) fn on_drained(
        &mut self,
        ends: &LogEnds,
        now: Now,
        effects: &mut Vec<ControlEffect>,
    ) {
        if let Some(draining) = self.farewell.as_mut().and_then(|held| held.draining.as_mut()) {
            for (partition, _) in &ends.ends {
                draining.remove(partition);
            }
            self.take_leave(now, effects);
        }
    }

    fn say_farewell(&mut self, now: Now, effects: &mut Vec<ControlEffect>) {
        let me = self.said.disk;
        self.controller.bid_farewell((me, self.said.boot), now);
        for to in self.voters().into_iter().filter(|voter| *voter != me) {
            let message = ControlMessage::Farewell;
            effects.push(ControlEffect::Send { to, run: None, message });
        }
        if self.is_down() && self.leads_others() {
            effects.push(ControlEffect::Reconfigure(RaftChange::HandOver));
        }
    }

    /// Returns whether the metadata marks this node as down.
    fn is_down(&self) -> bool {
        self.view.nodes.get(&self.said.disk).is_none_or(|node| node.down.is_some())
    }

    /// Returns whether this node leads a Raft group that has other voters.
    fn leads_others(&self) -> bool {
        let status = self.controller.status();
        let leader = status.leader.and_then(|id| self.view.disk_of(id));
        leader == Some(self.said.disk) && status.voters.len() > 1
    }

    /// Returns whether other nodes have taken over everything that they can.
    fn is_over(&self) -> bool {
        let (me, view) = (self.said.disk, &self.view);
        if !is_registered(view, &self.said) || view.nodes.len() == 1 {
            return true;
        }
        // No node can replace the only voter, so it must commit and distribute all changes before
        // it exits.
        let is_last = self.voters() == [me];
        let waits = |held: &Partition| {
            let others = held.in_sync.iter().filter(|one| one.disk != me).copied();
            let others: Vec<Member> = others.collect();
            let leads = held.leader == me && view.is_enough(&others, 1);
            let counts = held.member(me).is_some() && view.is_enough(&others, held.min_in_sync);
            leads || is_last && counts
        };
        self.is_down()
            && !self.leads_others()
            && (!is_last || self.controller.others_have(view.version, view))
            && !view.held_by(me).any(|held| waits(held))
    }

    /// Returns the next time at which the shutdown needs attention.
    pub(super) fn leaves_by(&self) -> Option<Time> {
        let farewell = self.farewell.as_ref()?;
        let next = if farewell.draining.is_some() { farewell.again } else { farewell.deadline };
        farewell.asked.map(|_| next)
    }
}
