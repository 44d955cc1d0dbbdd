//! The fields that a task world adds to the plan of the partitions world.

use std::sync::{Arc, LazyLock};

use anyhow::bail;
use serde::{Deserialize, Serialize};
use sprawl_core::streams::Extensions;

use super::coordinator::CoordinatorPlan;
use super::job::{FAVOURED_LIMITS, JobPlan};
use super::sessions::SessionsPlan;
use super::{Cluster, Workload};
use crate::limits::Limit;
use crate::plan::{ShrinkableParts, SimRng};
use crate::worlds::cluster::aimed::AimedFault;
use crate::worlds::cluster::partitions::plan::{Fault, FaultKind, PartitionsPlan};

/// The RNG streams of the workload and of the faults.
const WORKLOAD_STREAM: u64 = 2;
const FAULT_STREAM: u64 = 3;

/// The parts of the plans of all task worlds. The shrinker skips those that a plan lacks.
pub(crate) static TASK_PARTS: LazyLock<ShrinkableParts> = LazyLock::new(|| {
    let all = [PartitionsPlan::PARTS, CoordinatorPlan::PARTS, SessionsPlan::PARTS, JobPlan::PARTS];
    ShrinkableParts {
        lists: all.each_ref().map(|parts| parts.lists).concat().leak(),
        options: all.each_ref().map(|parts| parts.options).concat().leak(),
        numbers: all.each_ref().map(|parts| parts.numbers).concat().leak(),
        magnitudes: all.each_ref().map(|parts| parts.magnitudes).concat().leak(),
        pauses: all.each_ref().map(|parts| parts.pauses).concat().leak(),
    }
});

/// One of the task worlds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub(crate) enum TaskWorld {
    Coordinator,
    Sessions,
    Job,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct TaskPlan {
    /// The share of the tasks' requests whose outcome they do not learn.
    #[serde(default)]
    pub(crate) unknown_permille: u64,
    workload: WorkloadPlan,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum WorkloadPlan {
    Coordinator(Box<CoordinatorPlan>),
    Sessions(Box<SessionsPlan>),
    Job(Box<JobPlan>),
}

impl TaskWorld {
    pub(crate) const ALL: [Self; 3] = [Self::Coordinator, Self::Sessions, Self::Job];

    /// Returns the value of `--world`.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Coordinator => "coordinator",
            Self::Sessions => "sessions",
            Self::Job => "job",
        }
    }

    pub(crate) fn marks(self) -> &'static [&'static str] {
        match self {
            Self::Coordinator => CoordinatorPlan::MARKS,
            Self::Sessions => SessionsPlan::MARKS,
            Self::Job => JobPlan::MARKS,
        }
    }

    pub(crate) fn events(self) -> &'static [&'static str] {
        match self {
            Self::Coordinator => CoordinatorPlan::EVENTS,
            Self::Sessions => SessionsPlan::EVENTS,
            Self::Job => JobPlan::EVENTS,
        }
    }

    /// Returns the plan of a seed. `nodes` overrides its size, and `calm` leaves all faults out.
    pub(crate) fn plan(self, seed: u64, nodes: Option<usize>, calm: bool) -> PartitionsPlan {
        let mut rng = SimRng::new(seed, WORKLOAD_STREAM);
        let workload = match self {
            Self::Coordinator => WorkloadPlan::Coordinator(Box::new(Workload::sample(&mut rng))),
            Self::Sessions => WorkloadPlan::Sessions(Box::new(Workload::sample(&mut rng))),
            Self::Job => WorkloadPlan::Job(Box::new(Workload::sample(&mut rng))),
        };
        let mut rng = SimRng::new(seed, FAULT_STREAM);
        let nodes = nodes.unwrap_or(rng.pick(&[3, 3, 3, 4]));
        let mut plan = PartitionsPlan::of_seed(seed, Some(nodes), calm);
        plan.topics.clear();
        plan.subscribes = false;
        plan.archive = None;
        plan.checkpoint_entries = rng.pick(&[10, 50, 4_096, 4_096]);
        // A task takes many round trips for one operation of a client.
        plan.link_us_max = rng.log_range(200, 5_000);
        plan.disk_us_max = rng.log_range(200, 30_000);
        if self == Self::Job {
            plan.limits.favour(&FAVOURED_LIMITS, &mut rng);
        }
        // MqttFollowsSubscriptions requires exact backlogs here. In the cluster world, the front
        // end filters those that coarse marks give.
        plan.limits.restore(&[Limit::MqttMarkBytes]);
        let mut unknown_permille = 0;
        if !calm {
            unknown_permille = rng.pick(&[0, 0, 10, 50]);
            plan.aimed = AimedFault::sample(seed, self.marks());
            favour_failovers(&mut plan, &mut rng);
            if rng.percent(20) {
                plan = plan.with_stale_views(&mut rng);
            }
        }
        plan.tasks = Some(TaskPlan { unknown_permille, workload });
        plan
    }
}

impl TaskPlan {
    pub(crate) fn world(&self) -> TaskWorld {
        match self.workload {
            WorkloadPlan::Coordinator(_) => TaskWorld::Coordinator,
            WorkloadPlan::Sessions(_) => TaskWorld::Sessions,
            WorkloadPlan::Job(_) => TaskWorld::Job,
        }
    }

    pub(crate) fn has_rolling_members(&self) -> bool {
        matches!(&self.workload, WorkloadPlan::Coordinator(plan) if plan.has_rolling_members())
    }

    pub(crate) fn has_share_fetches(&self) -> bool {
        matches!(&self.workload, WorkloadPlan::Coordinator(plan) if plan.has_share_fetches())
    }

    /// Checks this part of `plan`, and that the rest suits a task world.
    pub(crate) fn validate(&self, plan: &PartitionsPlan) -> anyhow::Result<()> {
        if !plan.topics.is_empty() || plan.archive.is_some() {
            bail!("a plan with tasks takes no topics and no archive");
        }
        if let Some(fault) = plan.faults.iter().find(|fault| needs_topics(&fault.what)) {
            let class = fault.what.class();
            bail!("a plan with tasks takes no fault of the class \"{class}\"");
        }
        match &self.workload {
            WorkloadPlan::Coordinator(plan) => plan.validate(),
            WorkloadPlan::Sessions(plan) => plan.validate(),
            WorkloadPlan::Job(plan) => plan.validate(),
        }
    }

    pub(super) fn extensions(&self) -> Option<Arc<dyn Extensions>> {
        match &self.workload {
            WorkloadPlan::Coordinator(plan) => plan.extensions(),
            WorkloadPlan::Sessions(plan) => plan.extensions(),
            WorkloadPlan::Job(plan) => plan.extensions(),
        }
    }

    pub(super) async fn run(self, cluster: Cluster) {
        match self.workload {
            WorkloadPlan::Coordinator(plan) => Workload::run(*plan, cluster).await,
            WorkloadPlan::Sessions(plan) => Workload::run(*plan, cluster).await,
            WorkloadPlan::Job(plan) => Workload::run(*plan, cluster).await,
        }
    }
}

/// Replaces most outages by moves of leaders. Both make a task start again from its table, but
/// after a move the clients go on at once, and reach deeper states.
fn favour_failovers(plan: &mut PartitionsPlan, rng: &mut SimRng) {
    let kept_percent = rng.pick(&[0, 15, 30, 60]);
    plan.faults.retain(|fault| !needs_topics(&fault.what) && rng.percent(kept_percent));
    for _ in 0..rng.log_range(1, 12) {
        let topic = rng.range(0, 11) as usize;
        let node = rng.range(0, plan.nodes as u64 - 1) as usize;
        let at_ms = rng.range(1_000, plan.chaos_ms);
        plan.faults.push(Fault { at_ms, what: FaultKind::Lead { topic, node } });
    }
    plan.faults.sort_by_key(|fault| fault.at_ms);
}

/// Whether a fault is meant for the topics of the partitions world.
fn needs_topics(fault: &FaultKind) -> bool {
    use FaultKind::{Damage, Purge, Replicate, Scrub, Strand};
    matches!(fault, Damage { .. } | Scrub | Replicate { .. } | Purge { .. } | Strand { .. })
}
