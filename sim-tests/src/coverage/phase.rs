//! The protocol phases, and the events of a node that indicate them.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use sprawl_core::broker::event::{ShardEffect, ShardInput};
use sprawl_core::broker::replication::message::ReplicaMessage;
use sprawl_core::broker::request::Response;
use sprawl_core::cluster::event::Report;
use sprawl_core::cluster::message::ReplicaReport;
use sprawl_core::cluster::metadata::{IsrState, Partition, View};
use sprawl_core::ids::EntryIndex;
use sprawl_core::testing::raft_model::RaftEvent;

/// A short-lived activity of the protocol that a fault may coincide with.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Phase {
    /// A process starts.
    Start,
    /// The metadata Raft group elects a leader.
    Election,
    /// A Raft entry changes the set of voters.
    Voters,
    /// A member truncates its Raft log.
    GroupCut,
    /// A member stores a metadata snapshot, either built locally or received.
    Snapshot,
    /// A node is marked down or up again.
    Verdict,
    /// A partition is created.
    Made,
    /// A partition's leader or leader epoch changes.
    Lead,
    /// A partition's ISR changes.
    InSync,
    /// A replica joins the ISR while still backfilling.
    Tail,
    /// A replica is assigned to a node that had none.
    Placed,
    /// A node joins the cluster.
    Join,
    /// A node starts decommissioning.
    Leave,
    /// A leader and a follower reconcile their logs.
    Match,
    /// A replica outside the ISR is sent entries.
    CatchUp,
    /// A replica is sent a snapshot.
    Install,
    /// A replica is sent backfill.
    Older,
    /// A replica truncates its log.
    Cut,
    /// The start of a log is trimmed.
    Trim,
    /// A partition checkpoint is stored.
    Checkpoint,
    /// A read finds a corrupt entry, or a corrupt replica is reported to the controller.
    Damage,
    /// A publish is recognised as a duplicate.
    Repeat,
    /// A message is redelivered.
    Redelivery,
    /// An object store operation completes.
    Archive,
    /// Evicted data is read from the object store.
    Recall,
    /// A delayed message is delivered.
    Delay,
}

impl Phase {
    pub(crate) const COUNT: usize = 26;

    /// All phases, in declaration order.
    pub(crate) const ALL: [Self; Self::COUNT] = [
        Self::Start,
        Self::Election,
        Self::Voters,
        Self::GroupCut,
        Self::Snapshot,
        Self::Verdict,
        Self::Made,
        Self::Lead,
        Self::InSync,
        Self::Tail,
        Self::Placed,
        Self::Join,
        Self::Leave,
        Self::Match,
        Self::CatchUp,
        Self::Install,
        Self::Older,
        Self::Cut,
        Self::Trim,
        Self::Checkpoint,
        Self::Damage,
        Self::Repeat,
        Self::Redelivery,
        Self::Archive,
        Self::Recall,
        Self::Delay,
    ];

    /// The phases tracked for a cluster: all except `Delay`.
    pub(crate) const CLUSTER: &[Self] =
        Self::ALL.split_last().expect("the list of phases is not empty").1;

    /// The phases tracked for a single node.
    pub(crate) const SINGLE_NODE: [Self; 9] = [
        Self::Start,
        Self::Trim,
        Self::Checkpoint,
        Self::Damage,
        Self::Repeat,
        Self::Redelivery,
        Self::Archive,
        Self::Recall,
        Self::Delay,
    ];

    /// Returns the name used in coverage tables.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Start => "start",
            Self::Election => "election",
            Self::Voters => "voters",
            Self::GroupCut => "group cut",
            Self::Snapshot => "snapshot",
            Self::Verdict => "verdict",
            Self::Made => "made",
            Self::Lead => "lead",
            Self::InSync => "in-sync",
            Self::Tail => "tail",
            Self::Placed => "placed",
            Self::Join => "join",
            Self::Leave => "leave",
            Self::Match => "match",
            Self::CatchUp => "catch-up",
            Self::Install => "install",
            Self::Older => "older",
            Self::Cut => "cut",
            Self::Trim => "trim",
            Self::Checkpoint => "checkpoint",
            Self::Damage => "damage",
            Self::Repeat => "repeat",
            Self::Redelivery => "redelivery",
            Self::Archive => "archive",
            Self::Recall => "recall",
            Self::Delay => "delay",
        }
    }

    /// Returns the phase that a Raft event indicates, if any.
    pub(crate) fn of_raft(event: &RaftEvent) -> Option<Self> {
        match event {
            RaftEvent::Elected { .. } => Some(Self::Election),
            RaftEvent::Truncated { .. } => Some(Self::GroupCut),
            RaftEvent::SnapshotStored { .. } => Some(Self::Snapshot),
            RaftEvent::Appended(entries) => {
                entries.iter().any(|entry| entry.voters.is_some()).then_some(Self::Voters)
            }
            RaftEvent::Started => Some(Self::Start),
            RaftEvent::Recovered(_)
            | RaftEvent::VoteStored { .. }
            | RaftEvent::LeaderStored { .. }
            | RaftEvent::VoteAnswered { .. }
            | RaftEvent::Flushed(_)
            | RaftEvent::AppendAnswered { .. }
            | RaftEvent::Purged { .. }
            | RaftEvent::Committed(_)
            | RaftEvent::Applied { .. } => None,
        }
    }

    /// Reports the phases indicated by the changes between two metadata views.
    pub(crate) fn of_views(before: &View, after: &View, mut report: impl FnMut(Self)) {
        for (disk, node) in after.nodes.iter() {
            match before.nodes.get(disk) {
                None => report(Self::Join),
                Some(old) => {
                    if old.down.is_some() != node.down.is_some() {
                        report(Self::Verdict);
                    }
                    if old.leaving.is_none() && node.leaving.is_some() {
                        report(Self::Leave);
                    }
                }
            }
        }
        for (id, new) in after.partitions.iter() {
            match before.partitions.get(id) {
                None => report(Self::Made),
                Some(old) => Self::of_partitions(old, new, &mut report),
            }
        }
    }

    fn of_partitions(old: &Arc<Partition>, new: &Arc<Partition>, mut report: impl FnMut(Self)) {
        if Arc::ptr_eq(old, new) {
            return;
        }
        if (old.epoch, old.leader) != (new.epoch, new.leader) {
            report(Self::Lead);
        }
        if old.in_sync != new.in_sync {
            report(Self::InSync);
            let is_tail = |disk| {
                let tail = |of: &Partition| {
                    of.member(disk).is_some_and(|member| member.state == IsrState::Tail)
                };
                tail(new) && !tail(old)
            };
            if new.members().any(is_tail) {
                report(Self::Tail);
            }
        }
        if new.replicas.iter().any(|disk| !old.replicas.contains(disk)) {
            report(Self::Placed);
        }
    }

    /// Returns the phase that a shard's input indicates, if any.
    pub(crate) fn of_input(input: &ShardInput) -> Option<Self> {
        match input {
            ShardInput::ReadDone { result: Err(damage), .. } if damage.index > EntryIndex(0) => {
                Some(Self::Damage)
            }
            ShardInput::Archived { .. } => Some(Self::Archive),
            ShardInput::ReadDone { .. }
            | ShardInput::Requested { .. }
            | ShardInput::Asked { .. }
            | ShardInput::Called { .. }
            | ShardInput::Replicated { .. }
            | ShardInput::Stored(_)
            | ShardInput::DiskFailed
            | ShardInput::DiskSpace(_)
            | ShardInput::NewView(_)
            | ShardInput::Timed(_)
            | ShardInput::ControllerLost(_)
            | ShardInput::Latencies(_)
            | ShardInput::TaskDone { .. }
            | ShardInput::Received { .. }
            | ShardInput::LogEndsAsked { .. }
            | ShardInput::Sought { .. }
            | ShardInput::Woke => None,
        }
    }

    /// Reports the phases that a shard's effect indicates, given the current view.
    pub(crate) fn of_effect(effect: &ShardEffect, view: &View, mut report: impl FnMut(Self)) {
        match effect {
            ShardEffect::Store(store) => {
                for (applies, phase) in [
                    (store.cut_after.is_some(), Self::Cut),
                    (store.cut.is_some(), Self::Trim),
                    (store.checkpoint.is_some(), Self::Checkpoint),
                ] {
                    if applies {
                        report(phase);
                    }
                }
            }
            ShardEffect::Tell { to, partition, message, .. } => match message {
                ReplicaMessage::Match { .. } => report(Self::Match),
                ReplicaMessage::Install { .. } => report(Self::Install),
                ReplicaMessage::Older { .. } => report(Self::Older),
                ReplicaMessage::Append { records, .. } => {
                    let in_isr =
                        view.partitions.get(partition).is_none_or(|one| one.member(*to).is_some());
                    if !records.is_empty() && !in_isr {
                        report(Self::CatchUp);
                    }
                }
                ReplicaMessage::MatchAnswer { .. }
                | ReplicaMessage::AppendAnswer { .. }
                | ReplicaMessage::Lacks { .. }
                | ReplicaMessage::InstallAnswer { .. }
                | ReplicaMessage::Unmatched { .. }
                | ReplicaMessage::Stale { .. } => {}
            },
            ShardEffect::Reply { response: Response::Pulled(all), .. } => {
                for one in all {
                    if one.token.attempt_number() > 1 {
                        report(Self::Redelivery);
                    }
                    if one.record.header().timing.due.0 > 0 {
                        report(Self::Delay);
                    }
                }
            }
            ShardEffect::Reply {
                response: Response::Published { duplicate: true, .. }, ..
            } => {
                report(Self::Repeat);
            }
            ShardEffect::Reply { response: Response::Batch(all), .. } => {
                let repeated =
                    |one: &Response| matches!(one, Response::Published { duplicate: true, .. });
                if all.iter().any(repeated) {
                    report(Self::Repeat);
                }
            }
            ShardEffect::Report(Report::Replica(ReplicaReport::Damaged { .. })) => {
                report(Self::Damage)
            }
            ShardEffect::Recall { .. } => report(Self::Recall),
            ShardEffect::Reply { .. }
            | ShardEffect::Archive { .. }
            | ShardEffect::Answer { .. }
            | ShardEffect::Call { .. }
            | ShardEffect::Erase { .. }
            | ShardEffect::Report(_)
            | ShardEffect::Task(_)
            | ShardEffect::Read { .. }
            | ShardEffect::Scan { .. }
            | ShardEffect::Seek { .. }
            | ShardEffect::Send { .. } => {}
        }
    }
}
