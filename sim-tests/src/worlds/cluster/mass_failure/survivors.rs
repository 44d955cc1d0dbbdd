//! The effect of a mass failure on each partition.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use sprawl_core::cluster::metadata::{Partition, View};
use sprawl_core::ids::{DiskId, PartitionId, TopicName};

use super::plan::MassFailurePlan;
use crate::worlds::cluster::machine::Machine;
use crate::worlds::cluster::world::World;

/// Longest outage allowed for a client whose partitions have enough survivors.
pub(crate) const OUTAGE_LIMIT: Duration = Duration::from_secs(5);

/// A topic and a partition number.
pub(crate) type PartitionName = (TopicName, u32);

/// The state of a partition after the failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Survivors {
    /// This many ISR members survive.
    Left(usize),
    /// This many ISR members survive, but the metadata Raft group has lost its quorum.
    NoQuorum(usize),
}

impl fmt::Display for Survivors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Left(count) => write!(f, "{count} of its ISR left"),
            Self::NoQuorum(count) => write!(f, "{count} of its ISR left and no metadata quorum"),
        }
    }
}

/// The requirement on a partition. That on a client is the greatest of its partitions'.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Outlook {
    /// It serves again within [`OUTAGE_LIMIT`].
    FailsOver,
    /// It serves again within this time, which includes the machines' downtime.
    AwaitsRestart(Duration),
    /// It keeps its messages, but rejects writes until an operator acts.
    Blocked,
    /// It has lost its whole ISR.
    Lost,
}

impl Outlook {
    /// Returns the longest outage allowed, unless the partition stays unavailable.
    pub(super) fn limit(self) -> Option<Duration> {
        match self {
            Self::FailsOver => Some(OUTAGE_LIMIT),
            Self::AwaitsRestart(limit) => Some(limit),
            Self::Blocked | Self::Lost => None,
        }
    }
}

/// The effect of a failure on all partitions.
pub(super) struct Damage {
    pub(super) partitions: BTreeMap<PartitionName, (Survivors, Outlook)>,
    pub(super) has_quorum: bool,
    pub(super) failed_disks: BTreeSet<DiskId>,
    /// The partitions that keep a single copy, and that rule C14 repairs at once.
    pub(super) last_copies: Vec<PartitionId>,
    /// The outlook of a partition that needs the failed machines.
    without_enough: Outlook,
}

impl Damage {
    /// Classifies each partition by the ISR members that will survive the plan's failure.
    pub(super) fn of(world: &World, plan: &MassFailurePlan) -> Self {
        let struck = || plan.struck.iter().map(|&(number, _)| &world.machines[number]);
        let disks: BTreeSet<DiskId> = struck().filter_map(disk_of).collect();
        let dead: BTreeSet<_> =
            struck().filter_map(|one| world.observer.raft_id(one.number)).collect();
        let voters = world.observer.voters();
        let has_quorum = voters.iter().all(|set| set.intersection(&dead).count() * 2 < set.len());
        Self::in_view(&world.observer.newest_view(), plan, &disks, has_quorum)
    }

    /// Classifies the partitions of a view, given the disks that fail.
    pub(super) fn in_view(
        view: &View,
        plan: &MassFailurePlan,
        disks: &BTreeSet<DiskId>,
        has_quorum: bool,
    ) -> Self {
        let downtime_ms = plan.struck.iter().map(|&(_, down_ms)| down_ms).max().unwrap_or(0);
        let without_enough = match plan.is_permanent() {
            true => Outlook::Blocked,
            false => Outlook::AwaitsRestart(Duration::from_millis(downtime_ms) + OUTAGE_LIMIT),
        };
        let remaining = plan.cluster.starts_ms.len() - plan.struck.len();
        let classify = |partition: &Partition| {
            let left = partition.members().filter(|disk| !disks.contains(disk)).count();
            // Only the controller can remove a failed member, or place a new one.
            let (survivors, is_enough) = match has_quorum {
                true => (Survivors::Left(left), remaining >= partition.min_in_sync as usize),
                false => (Survivors::NoQuorum(left), left == partition.in_sync.len()),
            };
            match left {
                0 if plan.is_permanent() => (survivors, Outlook::Lost),
                1.. if is_enough => (survivors, Outlook::FailsOver),
                _ => (survivors, without_enough),
            }
        };
        let all = view.partitions.values();
        let partitions = all.map(|one| ((one.topic.clone(), one.number), classify(one))).collect();

        // A single node that is down may be in a rolling restart, and gets time to return.
        let is_repair_urgent = plan.is_permanent() && disks.len() > 1 && remaining > 1;
        let mut last_copies = Vec::new();
        for partition in view.partitions.values() {
            if is_repair_urgent
                && view.replicas_wanted(&partition.config) > 1
                && classify(partition) == (Survivors::Left(1), Outlook::FailsOver)
            {
                last_copies.push(partition.id);
            }
        }
        Self { partitions, has_quorum, failed_disks: disks.clone(), last_copies, without_enough }
    }

    /// Returns the requirement on a client of these partitions. Without a metadata quorum, no
    /// node is declared down, so only publishes are promised to go on.
    pub(super) fn outlook<'a>(&self, needs: impl Iterator<Item = &'a PartitionName>) -> Outlook {
        let best = if self.has_quorum { Outlook::FailsOver } else { self.without_enough };
        needs.map(|name| self.partitions[name].1).fold(best, Outlook::max)
    }

    pub(super) fn is_lost(&self, name: &PartitionName) -> bool {
        self.partitions.get(name).is_some_and(|&(_, outlook)| outlook == Outlook::Lost)
    }
}

fn disk_of(machine: &Machine) -> Option<DiskId> {
    Some(machine.handle()?.identity().disk)
}
