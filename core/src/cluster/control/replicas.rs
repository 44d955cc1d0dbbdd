//! Services for partition replicas: proposes leaders' ISR changes to the metadata log, forwards
//! replica reports to the controller, and routes log end requests and responses.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Control;
use crate::cluster::controller::LOG_ENDS_PARTITIONS_MAX;
use crate::cluster::event::{ControlEffect, ControlResponse};
use crate::cluster::message::{ControlMessage, LogEnds, LogEndsQuery, ReplicaReport};
use crate::cluster::metadata::{Change, ISR_CHANGES_MAX, IsrChange, View};
use crate::error::Refused;
use crate::ids::{DiskId, Epoch, PartitionId, RequestId};
use crate::time::{Now, Time};

/// The delay that batches ISR changes into one proposal. A returning node rejoins thousands of ISRs
/// at once.
const BATCH_DELAY: Duration = Duration::from_millis(5);
/// The further delay for each node beyond `SMALL_CLUSTER_NODES`.
const BATCH_DELAY_PER_NODE: Duration = Duration::from_millis(2);
const SMALL_CLUSTER_NODES: usize = 15;
/// The shortest interval between two passes over the proposed ISR changes. After a failure there is
/// one for each partition, so a pass for each batch would take quadratic time.
const PRUNE_INTERVAL: Duration = Duration::from_secs(1);
/// The retry interval for reporting a corrupt ISR member until the metadata reflects it.
const REPORT_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Pending ISR changes and corruption reports from this node's replicas.
#[derive(Debug, Default)]
pub(super) struct ReplicaRequests {
    /// The latest ISR change of each partition that has not been proposed yet.
    queued: BTreeMap<PartitionId, IsrChange>,
    /// The time at which to propose the queued changes.
    propose_at: Option<Time>,
    /// ISR changes that were proposed but are not in the view yet. A Raft leader change may lose
    /// them.
    proposed: BTreeMap<PartitionId, IsrChange>,
    /// The earliest time at which `proposed` is compared with the view again.
    prune_at: Time,
    /// ISR members that have lost acknowledged entries, each with the leader epoch in which the
    /// loss was detected and the time of the next report. A leader may report a loss only once, so
    /// none is dropped. The ISRs of this node's partitions bound their number.
    corrupt: BTreeMap<(PartitionId, DiskId), (Epoch, Time)>,
}

impl ReplicaRequests {
    pub(super) fn wakeup(&self) -> Option<Time> {
        self.propose_at
    }

    /// Records the report of a corrupt ISR member, and returns whether to send it now.
    fn note_corrupt(
        &mut self,
        partition: PartitionId,
        member: DiskId,
        epoch: Epoch,
        now: Time,
    ) -> bool {
        let key = (partition, member);
        let known = self.corrupt.get(&key);
        if known.is_some_and(|(reported, retry_at)| *reported == epoch && *retry_at > now) {
            return false;
        }
        self.corrupt.insert(key, (epoch, now + REPORT_RETRY_INTERVAL));
        true
    }
}

impl Control {
    /// Queues an ISR change from a partition leader on this node.
    pub(super) fn queue_isr_change(&mut self, isr_change: IsrChange) {
        self.replicas.queued.insert(isr_change.partition, isr_change);
        self.replicas.propose_at.get_or_insert(self.now + batch_delay(&self.view));
    }

    /// Proposes the queued ISR changes if the batch is due.
    pub(super) fn propose_isr_changes(&mut self, now: Now, effects: &mut Vec<ControlEffect>) {
        let replicas = &mut self.replicas;
        if replicas.propose_at.is_none_or(|at| at > now.since_start) {
            return;
        }
        let view = &self.view;
        if replicas.prune_at <= now.since_start {
            replicas.prune_at = now.since_start + PRUNE_INTERVAL;
            replicas.proposed.retain(|_, isr_change| is_pending(isr_change, view));
        }
        let mut isr_changes = Vec::new();
        while !ISR_CHANGES_MAX.is_reached(isr_changes.len())
            && let Some((_, isr_change)) = replicas.queued.pop_first()
        {
            // A busy shard sees views late, and repeats changes that have committed.
            let partition = view.partitions.get(&isr_change.partition);
            if partition.is_some_and(|partition| partition.version > isr_change.version) {
                continue;
            }
            replicas.proposed.insert(isr_change.partition, isr_change.clone());
            isr_changes.push(isr_change);
        }
        let has_more = !replicas.queued.is_empty();
        replicas.propose_at = has_more.then_some(now.since_start + BATCH_DELAY);
        if isr_changes.is_empty() {
            return;
        }
        let by = (self.registration.disk, self.registration.boot);
        effects.push(ControlEffect::Propose(Change::ChangeIsr { by, changes: isr_changes }));
    }

    /// Requeues the ISR changes that the previous Raft leader may have lost, except for partitions
    /// that already have a newer change queued.
    pub(super) fn requeue_proposals(&mut self) {
        let ReplicaRequests { queued, proposed, propose_at, .. } = &mut self.replicas;
        for (partition, isr_change) in std::mem::take(proposed) {
            if is_pending(&isr_change, &self.view) {
                queued.entry(partition).or_insert(isr_change);
                propose_at.get_or_insert(self.now + batch_delay(&self.view));
            }
        }
        // Pending topic creations are retried too.
        self.creating.values_mut().for_each(|retry_at| *retry_at = self.now);
    }

    /// Asks the controller to rebalance.
    pub(super) fn rebalance(
        &mut self,
        id: RequestId,
        now: Now,
        effects: &mut Vec<ControlEffect>,
    ) -> Option<Refused> {
        if !self.has_controller(now) {
            return Some(Refused::NotReady);
        }
        match self.controller_node() {
            Some(me) if me == self.registration.disk => self.controller.failover().rebalance(),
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
    fn controller_node(&self) -> Option<DiskId> {
        self.controller.status().leader.and_then(|id| self.view.nodes.disk_of(id))
    }

    /// Forwards a local replica's report to the controller, which may be on this node. Reports of
    /// lost entries are repeated until the view reflects them.
    pub(super) fn forward_report(
        &mut self,
        report: ReplicaReport,
        effects: &mut Vec<ControlEffect>,
    ) {
        if let ReplicaReport::Damaged { partition, epoch, member } = report
            && !self.replicas.note_corrupt(partition, member, epoch, self.now)
        {
            return;
        }
        self.send_report(report, effects);
    }

    fn send_report(&mut self, report: ReplicaReport, effects: &mut Vec<ControlEffect>) {
        match self.controller_node() {
            Some(me) if me == self.registration.disk => self.on_replica_report(me, &report),
            Some(to) => {
                let message = ControlMessage::ReplicaReport(report);
                effects.push(ControlEffect::Send { to, run: None, message });
            }
            // The report is repeated later.
            None => {}
        }
    }

    /// Repeats the corruption reports that the view does not reflect, unless the leader epoch has
    /// advanced.
    pub(super) fn retry_reports(&mut self, now: Now, effects: &mut Vec<ControlEffect>) {
        let view = self.view.clone();
        self.replicas.corrupt.retain(|(partition, member), (epoch, _)| {
            let known = view.partitions.get(partition).filter(|known| known.epoch <= *epoch);
            let member = known.and_then(|known| known.member(*member));
            member.is_some_and(|member| member.holds_committed())
        });
        let mut due = Vec::new();
        for (&(partition, member), (epoch, at)) in &mut self.replicas.corrupt {
            if *at <= now.since_start {
                *at = now.since_start + REPORT_RETRY_INTERVAL;
                due.push(ReplicaReport::Damaged { partition, epoch: *epoch, member });
            }
        }
        due.into_iter().for_each(|report| self.send_report(report, effects));
    }

    /// Passes a replica's report to this node's controller.
    pub(super) fn on_replica_report(&mut self, from: DiskId, report: &ReplicaReport) {
        match report {
            ReplicaReport::Slow { partition, epoch } => {
                self.controller.failover().complain(from, *partition, *epoch);
            }
            ReplicaReport::Damaged { partition, epoch, member } => {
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
    pub(super) fn on_log_ends_request(
        &mut self,
        requester: DiskId,
        request: LogEndsQuery,
        effects: &mut Vec<ControlEffect>,
    ) {
        if request.partitions.len() > LOG_ENDS_PARTITIONS_MAX.normal() {
            self.ignored += 1;
        } else {
            effects.push(ControlEffect::AskShards { asker: requester, ask: request });
        }
    }

    /// Routes a local shard's log ends to the requester.
    pub(super) fn on_shard_log_ends(
        &mut self,
        requester: DiskId,
        ends: LogEnds,
        now: Now,
        effects: &mut Vec<ControlEffect>,
    ) {
        if requester == self.registration.disk {
            self.on_log_ends_response(requester, ends, now, effects);
        } else {
            let message = ControlMessage::LogEnds(ends);
            effects.push(ControlEffect::Send { to: requester, run: None, message });
        }
    }

    /// Passes a node's log ends to this node's controller, which decides as soon as it has all
    /// responses.
    pub(super) fn on_log_ends_response(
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

/// Returns the batching delay. After a mass failure all nodes propose at once, and with a fixed
/// delay a large cluster would propose faster than Raft commits.
fn batch_delay(view: &View) -> Duration {
    let further = view.nodes.len().saturating_sub(SMALL_CLUSTER_NODES);
    BATCH_DELAY + BATCH_DELAY_PER_NODE * further as u32
}

/// Returns whether an ISR change can still take effect, because the partition's version is
/// unchanged.
fn is_pending(isr_change: &IsrChange, view: &View) -> bool {
    let partition = view.partitions.get(&isr_change.partition);
    partition.is_some_and(|one| one.version == isr_change.version)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::controller::REPLICA_REPORTS_MAX;

    #[test]
    fn node_keeps_more_reports_than_the_controller_takes_at_once() {
        let mut requests = ReplicaRequests::default();
        for id in 0..=REPLICA_REPORTS_MAX as u64 {
            assert!(requests.note_corrupt(PartitionId(id), DiskId(1), Epoch(1), Time(1)));
            assert!(!requests.note_corrupt(PartitionId(id), DiskId(1), Epoch(1), Time(1)));
        }
        assert_eq!(requests.corrupt.len(), REPLICA_REPORTS_MAX + 1);
    }
}
