//! The effect of a mass failure on each partition, and the placement that decided it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use sprawl_core::cluster::metadata::{Partition, View};
use sprawl_core::ids::{DiskId, TopicName};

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
        Self { partitions, has_quorum, without_enough }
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

/// The machines that hold each partition, by their numbers.
#[derive(Clone, Debug, Default)]
pub(crate) struct Placement {
    /// The replicas of the writers' partitions.
    pub(crate) partitions: Vec<Vec<usize>>,
    /// The replicas of the partitions that hold coordinators, MQTT sessions and jobs.
    pub(crate) coordinators: Vec<Vec<usize>>,
    /// The voters of the metadata Raft group.
    pub(crate) voters: Vec<usize>,
}

impl Placement {
    /// Reads the placement from the newest view. `written` are the writers' topics.
    pub(super) fn of(world: &World, written: &BTreeSet<TopicName>) -> Self {
        let view = world.observer.newest_view();
        let numbers = |is_wanted: &dyn Fn(&Machine) -> bool| -> Vec<usize> {
            world.machines.iter().filter(|one| is_wanted(one)).map(|one| one.number).collect()
        };
        let mut placement = Self::default();
        for partition in view.partitions.values() {
            let replicas =
                numbers(&|one| disk_of(one).is_some_and(|id| partition.replicas.contains(&id)));
            if written.contains(&partition.topic) {
                placement.partitions.push(replicas);
            } else if partition.topic.is_internal() {
                placement.coordinators.push(replicas);
            }
        }
        let voters = world.observer.voters().pop().unwrap_or_default();
        placement.voters = numbers(&|one| {
            world.observer.raft_id(one.number).is_some_and(|id| voters.contains(&id))
        });
        placement
    }
}

fn disk_of(machine: &Machine) -> Option<DiskId> {
    Some(machine.handle()?.identity().disk)
}
