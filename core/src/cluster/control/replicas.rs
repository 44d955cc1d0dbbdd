//! Services for partition replicas: proposes leaders' ISR changes to the metadata log, forwards
//! replica reports to the controller, and routes log end requests and responses.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Control;
use crate::cluster::controller::{ASKED_MAX, COMPLAINTS_MAX};
use crate::cluster::event::{ControlEffect, ControlResponse};
use crate::cluster::message::{AskLogEnds, Complaint, ControlMessage, LogEnds};
use crate::cluster::metadata::{ADJUSTMENTS_MAX, Adjustment, Change, View};
use crate::error::Refused;
use crate::ids::{DiskId, Epoch, PartitionId, RequestId};
use crate::time::{Now, Time};

/// The delay that batches ISR changes into one proposal. A returning node rejoins thousands of ISRs
/// at once.
const GATHER: Duration = Duration::from_millis(5);
/// The retry interval for reporting a corrupt ISR member until the metadata reflects it.
const SAY_AGAIN: Duration = Duration::from_secs(1);

/// Pending ISR changes and corruption reports from this node's replicas.
#[derive(Debug, Default)]
pub(super) struct Replicas {
    /// The latest ISR change of each partition that has not been proposed yet.
    adjusting: BTreeMap<PartitionId, Adjustment>,
    /// The time at which to propose the queued changes.
    propose_at: Option<Time>,
    /// ISR changes that were proposed but are not in the view yet. A Raft leader change may lose
    /// them.
    proposed: BTreeMap<PartitionId, Adjustment>,
    /// ISR members that have lost acknowledged entries, each with the epoch of detection and the
    /// time of the next report.
    damaged: BTreeMap<(PartitionId, DiskId), (Epoch, Time)>,
}

impl Replicas {
    pub(super) fn wakeup(&self) -> Option<Time> {
        self.propose_at
    }

    pub(super) fn check(&self) -> Result<(), String> {
        match self.damaged.len() {
            len if len > COMPLAINTS_MAX => {
                Err(format!("{len} corrupt ISR members; the limit is {COMPLAINTS_MAX}"))
            }
            _ => Ok(()),
        }
    }
}

impl Control {
    /// Queues an ISR change from a partition leader on this node.
    pub(super) fn adjust(&mut self, adjustment: Adjustment) {
        self.replicas.adjusting.insert(adjustment.partition, adjustment);
        self.replicas.propose_at.get_or_insert(self.now + GATHER);
    }

    /// Proposes the queued ISR changes if the batch is due.
    pub(super) fn propose_adjustments(&mut self, now: Now, effects: &mut Vec<ControlEffect>) {
        let replicas = &mut self.replicas;
        if replicas.propose_at.is_none_or(|at| at > now.since_start) {
            return;
        }
        let view = &self.view;
        replicas.proposed.retain(|_, adjustment| is_open(adjustment, view));
        let mut adjustments = Vec::new();
        while adjustments.len() < ADJUSTMENTS_MAX
            && let Some((_, adjustment)) = replicas.adjusting.pop_first()
        {
            replicas.proposed.insert(adjustment.partition, adjustment.clone());
            adjustments.push(adjustment);
        }
        let is_left = !replicas.adjusting.is_empty();
        replicas.propose_at = is_left.then_some(now.since_start + GATHER);
        let by = (self.said.disk, self.said.boot);
        effects.push(ControlEffect::Propose(Change::Adjust { by, adjustments }));
    }

    /// Requeues the proposals that the previous Raft leader may have lost, unless a newer one is
    /// queued.
    pub(super) fn propose_to_next(&mut self) {
        let Replicas { adjusting, proposed, propose_at, .. } = &mut self.replicas;
        for (partition, adjustment) in std::mem::take(proposed) {
            if is_open(&adjustment, &self.view) {
                adjusting.entry(partition).or_insert(adjustment);
                propose_at.get_or_insert(self.now + GATHER);
            }
        }
        // Pending topic creations are retried too.
        self.creating.values_mut().for_each(|again| *again = self.now);
    }

    /// Asks the controller to rebalance.
    pub(super) fn rebalance(
        &mut self,
        id: RequestId,
        now: Now,
        effects: &mut Vec<ControlEffect>,
    ) -> Option<Refused> {
        match self.controllers_node().filter(|_| self.is_led(now)) {
            Some(me) if me == self.said.disk => self.controller.failover().rebalance(),
            Some(to) => {
                let message = ControlMessage::Rebalance;
                effects.push(ControlEffect::Send { to, run: None, message });
            }
            None => return Some(Refused::NotReady),
        }
        effects.push(ControlEffect::Reply { id, response: ControlResponse::Done });
        None
    }

    /// Returns the node that runs the controller, as far as this node knows.
    fn controllers_node(&self) -> Option<DiskId> {
        self.controller.status().leader.and_then(|id| self.view.disk_of(id))
    }

    /// Forwards a local replica's report to the controller, which may be on this node. Reports of
    /// lost entries are repeated until the view reflects them.
    pub(super) fn complain(&mut self, complaint: Complaint, effects: &mut Vec<ControlEffect>) {
        if let Complaint::Damaged { partition, epoch, member } = complaint {
            if self.replicas.damaged.len() >= COMPLAINTS_MAX {
                return;
            }
            let known = self.replicas.damaged.get(&(partition, member));
            if known.is_some_and(|(said, again)| *said == epoch && *again > self.now) {
                return;
            }
            let said = (epoch, self.now + SAY_AGAIN);
            self.replicas.damaged.insert((partition, member), said);
        }
        self.tell_controller(complaint, effects);
    }

    fn tell_controller(&mut self, complaint: Complaint, effects: &mut Vec<ControlEffect>) {
        match self.controllers_node() {
            Some(me) if me == self.said.disk => self.complained(me, &complaint),
            Some(to) => {
                let message = ControlMessage::Complaint(complaint);
                effects.push(ControlEffect::Send { to, run: None, message });
            }
            // The report is repeated later.
            None => {}
        }
    }

    /// Repeats the corruption reports that the view does not reflect, unless the leader epoch has
    /// advanced.
    pub(super) fn say_again(&mut self, now: Now, effects: &mut Vec<ControlEffect>) {
        let view = self.view.clone();
        self.replicas.damaged.retain(|(partition, member), (epoch, _)| {
            let known = view.partitions.get(partition).filter(|known| known.epoch <= *epoch);
            let member = known.and_then(|known| known.member(*member));
            member.is_some_and(|member| member.holds_committed())
        });
        let mut due = Vec::new();
        for (&(partition, member), (epoch, at)) in &mut self.replicas.damaged {
            if *at <= now.since_start {
                *at = now.since_start + SAY_AGAIN;
                due.push(Complaint::Damaged { partition, epoch: *epoch, member });
            }
        }
        due.into_iter().for_each(|complaint| self.tell_controller(complaint, effects));
    }

    /// Passes a replica's report to this node's controller.
    pub(super) fn complained(&mut self, from: DiskId, complaint: &Complaint) {
        match complaint {
            Complaint::Slow { partition, epoch } => {
                self.controller.failover().complain(from, *partition, *epoch);
            }
            Complaint::Damaged { partition, epoch, member } => {
                let known = self.view.partitions.get(partition).map(|known| known.epoch);
                // Ignore reports from earlier epochs: the member may have been repaired and have
                // rejoined the ISR.
                if known.is_some_and(|known| known <= *epoch) {
                    self.controller.failover().damaged(*partition, *member);
                }
            }
        }
    }

    /// Handles a log end request from the controller on another node.
    pub(super) fn asked_log_ends(
        &mut self,
        asker: DiskId,
        ask: AskLogEnds,
        effects: &mut Vec<ControlEffect>,
    ) {
        if ask.partitions.len() > ASKED_MAX {
            self.ignored += 1;
        } else {
            effects.push(ControlEffect::AskShards { asker, ask });
        }
    }

    /// Routes a local shard's log ends to the requester.
    pub(super) fn log_ends_reported(
        &mut self,
        asker: DiskId,
        ends: LogEnds,
        now: Now,
        effects: &mut Vec<ControlEffect>,
    ) {
        if asker == self.said.disk && ends.number == AskLogEnds::DRAIN {
            self.on_drained(&ends, now, effects);
        } else if asker == self.said.disk {
            self.log_ends_told(asker, ends, now, effects);
        } else {
            let message = ControlMessage::LogEnds(ends);
            effects.push(ControlEffect::Send { to: asker, run: None, message });
        }
    }

    /// Passes a node's log ends to this node's controller, which decides as soon as it has all
    /// responses.
    pub(super) fn log_ends_told(
        &mut self,
        from: DiskId,
        ends: LogEnds,
        now: Now,
        effects: &mut Vec<ControlEffect>,
    ) {
        self.controller.failover().heard(from, ends);
        let time = self.clock.at(now);
        self.controller.decide(&self.view, now, time, effects);
    }
}

/// Returns whether an ISR change can still take effect, because the partition's version is
/// unchanged.
fn is_open(adjustment: &Adjustment, view: &View) -> bool {
    let partition = view.partitions.get(&adjustment.partition);
    partition.is_some_and(|one| one.version == adjustment.version)
}
