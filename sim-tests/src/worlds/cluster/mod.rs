//! The cluster world: complete nodes that discover each other, replicate metadata and messages, and
//! run under injected faults.
//!
//! The behaviour of a node on its own is tested in the single-node world.

mod addresses;
mod aimed;
mod backups;
mod congestion;
mod connectors;
mod connectors_plan;
mod ending;
mod endpoints;
mod event;
mod faults;
mod final_checks;
mod groups;
mod groups_plan;
mod http_api;
mod kafka;
mod kafka_plan;
mod lean;
mod lifecycle;
mod links;
mod liveness;
mod load_reports;
mod machine;
mod mass_failure;
mod memory;
mod messaging;
mod metadata_clients;
pub(crate) mod mirror;
mod mqtt;
mod mqtt_plan;
mod native;
mod observer;
pub(crate) mod partitions;
mod phase_trigger;
mod plan;
mod protocol_process;
pub(crate) mod protocols;
mod recovery;
mod replicas;
mod schemas;
mod schemas_plan;
#[cfg(test)]
pub(crate) mod scripted_world;
mod secure_process;
mod security;
mod security_plan;
mod segments;
mod short;
mod size_reports;
mod small_limits;
mod steps;
mod streams;
mod streams_plan;
mod subscribers;
mod swarm;
mod sync_trigger;
mod waits;
mod workload;
mod world;

use std::collections::BTreeMap;
use std::time::Duration;

use madsim::runtime::{Handle, Runtime};
use sprawl_core::testing::raft_model::RaftCounts;

#[cfg(zoo)]
pub(crate) use event::CLASSES;
pub(crate) use event::classes;
pub(crate) use http_api::{HTTP_EVENTS, HttpOptions};
pub(crate) use mass_failure::{
    COORDINATOR_TOPICS, Feature as ProbedFeature, Layout, MassFailurePlan, MassFailureStats,
    OUTAGE_LIMIT, Recovery, Scenario, Survivors, coordinator_replicas, even_zones, machine_zones,
};
use messaging::SubscriberCounts;
use observer::ClusterObserver;
pub(crate) use plan::{CHAOS_MS, ClusterPlan};
pub(crate) use recovery::RecoveryKind;
pub(crate) use swarm::{ADAPTIVE, FEATURES, FeatureSet, MEMORY, SEGMENTS};
use world::World;

use crate::coverage::CoverageCounts;
use crate::coverage::marks::MarkCounts;
use crate::invariants::Findings;
use crate::trace::RunOptions;

/// The result and statistics of a cluster run.
#[derive(Clone, Debug, Default)]
pub(crate) struct Outcome {
    pub(crate) violations: BTreeMap<&'static str, String>,
    pub(crate) chain: u64,
    pub(crate) events: u64,
    pub(crate) simulated: Duration,
    pub(crate) nodes: u64,
    /// Activity of the metadata Raft group, summed over all nodes.
    pub(crate) raft: RaftCounts,
    /// Number of comparisons between metadata views of the same version.
    pub(crate) compared: u64,
    /// Number of client operations before the faults were healed.
    pub(crate) operations: u64,
    /// Messages acknowledged before the faults were healed.
    pub(crate) stored_before_healing: u64,
    /// Metadata changes that were acknowledged, and those with an unknown outcome.
    pub(crate) changes_committed: u64,
    pub(crate) changes_unknown: u64,
    /// Messages acknowledged, read back, and lost together with all their replicas.
    pub(crate) messages: (u64, u64, u64),
    /// Messages read while the workload was running.
    pub(crate) observed: u64,
    /// Partitions restored from the object store after the loss of all nodes.
    pub(crate) restored: u64,
    /// Snapshots installed on replicas, and acknowledged messages removed by retention.
    pub(crate) snapshots_installed: u64,
    pub(crate) removed: u64,
    /// Messages acknowledged before they were synced, and lost when all their replicas crashed.
    pub(crate) lost_unsynced: u64,
    /// How often each message feature was exercised.
    pub(crate) features: Vec<(&'static str, u64)>,
    /// How often each event of a `--groups` plan occurred.
    pub(crate) groups: Vec<(&'static str, u64)>,
    /// How often each event of a `--security` plan occurred.
    pub(crate) security: Vec<(&'static str, u64)>,
    /// How often each event of a `--kafka` plan occurred.
    pub(crate) kafka: Vec<(&'static str, u64)>,
    /// How often each event of an `--mqtt` plan occurred.
    pub(crate) mqtt: Vec<(&'static str, u64)>,
    /// How often each event of a `--streams` plan occurred.
    pub(crate) streams: Vec<(&'static str, u64)>,
    /// How often each event of a `--lifecycle` plan occurred.
    pub(crate) lifecycle: Vec<(&'static str, u64)>,
    /// The names of the small limits that a node reached.
    pub(crate) limits_reached: Vec<String>,
    /// How often each event of a `--schemas` plan occurred.
    pub(crate) schemas: Vec<(&'static str, u64)>,
    /// How often each event of a `--connectors` plan occurred.
    pub(crate) connectors: Vec<(&'static str, u64)>,
    /// How often each event of a `--backups` plan occurred.
    pub(crate) backups: Vec<(&'static str, u64)>,
    /// How many waits of each kind were judged.
    pub(crate) waits: Vec<(&'static str, u64)>,
    /// How often each event of a `--memory` plan occurred.
    pub(crate) memory: Vec<(&'static str, u64)>,
    /// How often each event of the plan's recovery occurred.
    pub(crate) recovery: Vec<(&'static str, u64)>,
    /// The number of workloads beside the ordinary one.
    pub(crate) workloads: u64,
    /// Delivery statistics of all subscriptions.
    pub(crate) subscribers: SubscriberCounts,
    /// Replicas and leaderships moved between live nodes, and replicas that joined an ISR while
    /// still backfilling.
    pub(crate) moved: (u64, u64, u64),
    /// Time until all topics accepted publishes after a controlled shutdown in a healthy cluster.
    pub(crate) served_on_after: Option<Duration>,
    /// Time until all topics accepted publishes after a third of a healthy cluster was killed.
    pub(crate) served_again_after: Option<Duration>,
    /// Time that the subscriptions took to drain at the end of the run.
    pub(crate) drained_after: Option<Duration>,
    /// Whether the plan contains faults.
    pub(crate) has_faults: bool,
    /// Faults injected, by class, and the number rejected by the fault budget.
    pub(crate) faults: BTreeMap<&'static str, u64>,
    pub(crate) faults_rejected: u64,
    /// The fault classes in the plan, each with whether its faults often come to nothing.
    pub(crate) planned: BTreeMap<&'static str, bool>,
    /// The protocol phases that the faults coincided with.
    pub(crate) reached: CoverageCounts,
    /// The marked, rare branches that the nodes took.
    pub(crate) marks: MarkCounts,
    /// Whether a node had not registered its new address when the faults healed.
    pub(crate) healed_while_moving: bool,
    /// Time from healing until the metadata Raft group had a leader, and until all nodes converged.
    pub(crate) leader_after: Duration,
    pub(crate) converged_after: Duration,
    /// Time from healing until every topic accepted a message.
    pub(crate) writable_after: Duration,
    /// Time until a new metadata leader was elected after the leader of a healthy cluster was
    /// killed.
    pub(crate) reelected_after: Option<Duration>,
}

impl Outcome {
    /// Whether the run proves nothing. A passing run must read back at least one message per topic.
    pub(crate) fn is_vacuous(&self) -> bool {
        self.violations.is_empty() && self.messages.1 < messaging::TOPICS
    }
}

/// Runs a world on its own madsim node, and kills that node afterwards. Otherwise a pending task
/// and the runtime would keep each other alive, and neither would be freed.
async fn run_on_own_node<T: Send + 'static>(world: impl Future<Output = T> + Send + 'static) -> T {
    let node = Handle::current().create_node().name("world").build();
    let outcome = node.spawn(world).await.expect("the world's task is not cancelled");
    Handle::current().kill(node.id());
    // Killed tasks are dropped only when the scheduler next runs them.
    tokio::time::sleep(Duration::from_millis(1)).await;
    outcome
}

/// Runs a plan on this thread, including the final checks.
pub(crate) fn run(plan: &ClusterPlan, options: RunOptions) -> Outcome {
    let plan = plan.clone();
    let until = options.until;
    simulate(plan.seed, options, |findings, observer| async move {
        (World::run(plan, findings, observer, until).await, ())
    })
    .0
}

/// Runs a plan of the HTTP world on this thread.
pub(crate) fn run_http(plan: &ClusterPlan, options: RunOptions) -> (Outcome, HttpOptions) {
    let plan = plan.clone();
    let until = options.until;
    simulate(plan.seed, options, |findings, observer| {
        http_api::run(plan, findings, observer, until)
    })
}

/// Runs a mass-failure plan on this thread, including the final checks.
pub(crate) fn run_mass_failure(
    plan: &MassFailurePlan,
    options: RunOptions,
) -> (Outcome, MassFailureStats) {
    if plan.core_only {
        return mass_failure::core_only::run(plan, options);
    }
    let plan = plan.clone();
    let seed = plan.cluster.seed;
    let until = options.until;
    let run_world = |findings, observer| mass_failure::run(plan, findings, observer, until);
    simulate(seed, options, run_world)
}

/// Runs a world from a seed. A panic is reported as `NoPanic`, with default statistics.
fn simulate<T, F>(
    seed: u64,
    options: RunOptions,
    run_world: impl FnOnce(Findings, ClusterObserver) -> F,
) -> (Outcome, T)
where
    T: Default + Send + 'static,
    F: Future<Output = (Outcome, T)> + Send + 'static,
{
    let (event_log, findings) = options.observers();
    let observer = ClusterObserver::new(findings.clone(), event_log, options.timeline);
    super::prepare_sql_parser();
    let runtime = Runtime::with_seed_and_config(seed, madsim::Config::default());
    let ran = crate::panics::catch(&findings, || {
        runtime.block_on(run_on_own_node(run_world(findings.clone(), observer.clone())))
    });
    sprawl_connectors::set_outside_systems(None);
    let (mut outcome, stats) = ran.unwrap_or_default();
    (outcome.chain, outcome.events) = observer.chain();
    (outcome.raft, outcome.compared) = observer.counts();
    outcome.reached = observer.coverage();
    outcome.marks = observer.marks();
    outcome.violations = findings.violations();
    (outcome, stats)
}

#[cfg(test)]
mod tests {
    use super::event::Event;
    use super::plan::ClusterFault;
    use super::*;
    use crate::worlds::on_new_thread;

    /// If the wiped node was the metadata leader, its seeds forward its first registration to its
    /// previous, dead identity.
    #[test]
    fn wiped_metadata_leader_rejoins_quickly() {
        let outcomes = [0, 1, 2].map(|node| {
            let calm = ClusterPlan::of_seed(1, Some(3), true);
            let mut plan = calm.healed_after(Duration::from_secs(10));
            let what = Event::Wipe { node, down_ms: 10 };
            plan.faults.push(ClusterFault { at_ms: 9_990, what });
            on_new_thread(|| run(&plan, RunOptions::quiet()))
        });
        assert!(
            outcomes.iter().any(|outcome| !outcome.leader_after.is_zero()),
            "one of the wiped nodes was the leader"
        );
        for Outcome { violations, converged_after: settled_after, .. } in outcomes {
            assert_eq!(violations, BTreeMap::new());
            assert!(settled_after < Duration::from_secs(4), "rejoined after {settled_after:?}");
        }
    }
}
