//! Controlled shutdown: other nodes take over this node's leaderships while it keeps serving.
//!
//! The controller treats the node as failed without waiting for its session to time out. Before
//! that, the shards commit their delivery state (rule S9).
//!
//! The request that starts it and the message that announces it are both named `Shutdown`.

use std::collections::BTreeSet;
use std::time::Duration;

use super::{Control, is_registered};
use crate::cluster::consensus::RaftChange;
use crate::cluster::event::{ControlEffect, ControlResponse};
use crate::cluster::message::{ControlMessage, LogEndsQuery};
use crate::cluster::metadata::{IsrMember, Partition};
use crate::ids::{PartitionId, RequestId};
use crate::time::{Now, Time};

/// The time limit for other nodes to take over this node's leaderships.
pub const HANDOVER_TIMEOUT: Duration = Duration::from_secs(2);
/// The interval between shutdown announcements.
const ANNOUNCE_INTERVAL: Duration = Duration::from_millis(200);
/// The time limit for committing delivery state, before the controller is notified.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);
/// The interval at which the shards are asked whether their delivery state is committed.
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The state of a controlled shutdown.
#[derive(Debug)]
pub(super) struct ControlledShutdown {
    /// The shutdown request that waits for the leadership handover; `None` once it has been
    /// answered.
    request: Option<RequestId>,
    deadline: Time,
    /// The time of the next drain poll or announcement.
    retry_at: Time,
    /// Partitions whose delivery state is not committed yet; `None` once the wait for them is over.
    draining: Option<BTreeSet<PartitionId>>,
}

impl Control {
    /// Starts a controlled shutdown.
    pub(super) fn start_shutdown(
        &mut self,
        id: RequestId,
        now: Now,
        effects: &mut Vec<ControlEffect>,
    ) {
        let since = now.since_start;
        let me = self.registration.disk;
        let view = &self.view;
        let led = view.partitions.held_by(me).filter(|held| held.leader == me);
        // A partition without another replica writes a checkpoint when it is drained.
        let stateful = led.filter(|held| {
            held.replicas.len() == 1 || view.subscriptions.by_topic().contains_key(&held.topic)
        });
        let draining = Some(stateful.map(|held| held.id).collect());
        let deadline = since + DRAIN_TIMEOUT;
        let retry_at = since;
        let shutdown = ControlledShutdown { request: Some(id), deadline, retry_at, draining };
        // A second request replaces the first, which gets an unknown outcome.
        let former = self.shutdown.replace(shutdown).and_then(|former| former.request);
        if let Some(id) = former {
            effects.push(ControlEffect::Reply { id, response: ControlResponse::Unknown });
        }
        self.advance_shutdown(now, effects);
    }

    /// Drains the shards, announces the shutdown, and responds once the handover is complete or has
    /// timed out.
    pub(super) fn advance_shutdown(&mut self, now: Now, effects: &mut Vec<ControlEffect>) {
        if self.drain(now.since_start, effects) {
            return;
        }
        let Some(mut shutdown) = self.shutdown.take() else { return };
        let is_handed_over = self.is_handed_over();
        if is_handed_over || shutdown.deadline <= now.since_start {
            let response =
                if is_handed_over { ControlResponse::Done } else { ControlResponse::Unknown };
            let request = shutdown.request.take();
            effects.extend(request.map(|id| ControlEffect::Reply { id, response }));
        } else if shutdown.retry_at <= now.since_start {
            shutdown.retry_at = now.since_start + ANNOUNCE_INTERVAL;
            self.announce_shutdown(now, effects);
        }
        self.shutdown = Some(shutdown);
    }

    /// Asks the shards to commit their delivery state. Returns whether the drain is still in
    /// progress.
    fn drain(&mut self, now: Time, effects: &mut Vec<ControlEffect>) -> bool {
        let Some(shutdown) = &mut self.shutdown else { return false };
        let Some(draining) = &shutdown.draining else { return false };
        if draining.is_empty()
            || shutdown.deadline <= now
            || !is_registered(&self.view, &self.registration)
        {
            shutdown.draining = None;
            shutdown.deadline = now + HANDOVER_TIMEOUT;
            shutdown.retry_at = now;
            return false;
        }
        if shutdown.retry_at <= now {
            shutdown.retry_at = now + DRAIN_POLL_INTERVAL;
            let partitions = draining.iter().copied().collect();
            let request = LogEndsQuery { partitions, is_drain: true, ..LogEndsQuery::default() };
            effects.push(ControlEffect::AskShards { asker: self.registration.disk, ask: request });
        }
        true
    }

    /// Handles a shard's report that the delivery state of these partitions is committed.
    pub(super) fn on_drained(
        &mut self,
        partitions: &[PartitionId],
        now: Now,
        effects: &mut Vec<ControlEffect>,
    ) {
        if let Some(draining) = self.shutdown.as_mut().and_then(|held| held.draining.as_mut()) {
            for partition in partitions {
                draining.remove(partition);
            }
            self.advance_shutdown(now, effects);
        }
    }

    fn announce_shutdown(&mut self, now: Now, effects: &mut Vec<ControlEffect>) {
        let me = self.registration.disk;
        self.controller.on_shutdown_announced(me, self.registration.boot, now);
        for to in self.voters().into_iter().filter(|voter| *voter != me) {
            let message = ControlMessage::Shutdown;
            effects.push(ControlEffect::Send { to, run: None, message });
        }
        if self.is_down() && self.leads_others() {
            effects.push(ControlEffect::Reconfigure(RaftChange::HandOver));
        }
    }

    /// Returns whether the metadata marks this node as down.
    fn is_down(&self) -> bool {
        self.view.nodes.get(&self.registration.disk).is_none_or(|node| node.down.is_some())
    }

    /// Returns whether this node leads a Raft group that has other voters.
    fn leads_others(&self) -> bool {
        let status = self.controller.status();
        let leader = status.leader.and_then(|id| self.view.nodes.disk_of(id));
        leader == Some(self.registration.disk) && status.voters.len() > 1
    }

    /// Returns whether every leadership that can move to another node has moved, so that this node
    /// may exit.
    fn is_handed_over(&self) -> bool {
        let me = self.registration.disk;
        let view = &self.view;
        if !is_registered(view, &self.registration) || view.nodes.len() == 1 {
            return true;
        }
        // No node can replace the only voter, so it must commit and distribute all changes before
        // it exits.
        let is_only_voter = self.voters() == [me];
        let blocks_shutdown = |held: &Partition| {
            let others = held.in_sync.iter().filter(|one| one.disk != me).copied();
            let others: Vec<IsrMember> = others.collect();
            let leads = held.leader == me && view.nodes.is_enough(&others, 1);
            let can_leave_isr =
                held.member(me).is_some() && view.nodes.is_enough(&others, held.min_in_sync);
            leads || is_only_voter && can_leave_isr
        };
        self.is_down()
            && !self.leads_others()
            && (!is_only_voter || self.controller.others_have_applied(view.version, view))
            && !view.partitions.held_by(me).any(|held| blocks_shutdown(held))
    }

    /// Returns the time of the controlled shutdown's next timer.
    pub(super) fn shutdown_wakeup(&self) -> Option<Time> {
        let shutdown = self.shutdown.as_ref()?;
        let next = if shutdown.draining.is_some() { shutdown.retry_at } else { shutdown.deadline };
        shutdown.request.map(|_| next)
    }
}
