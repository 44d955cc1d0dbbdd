//! The HTTP world: one client draws requests of the data path with all their options, sends each to
//! a random node, and compares the response with a model of the manual (HttpMatchesManual).
//!
//! The nodes are whole and healthy, and serve no other client. No outcome is therefore unknown, and
//! a 5XX is a violation. Where the manual leaves a choice, as with a generated id, an assignment or
//! the order of dead letters, the model checks the node's choice and adopts it. The run ends at the
//! first mismatch, because the model is wrong from then on.
//!
//! To add an option, draw it in `steps`, and give it its effect in `model`. A sweep fails while the
//! OpenAPI document has an option that no request had; see `options`.

mod binary;
mod client;
mod expectation;
mod model;
mod options;
mod request;
mod steps;
mod times;

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::ensure;
use madsim::runtime::Handle;
use serde::{Deserialize, Serialize};

use super::Outcome;
use super::final_checks::{divergence, wait_until};
use super::observer::ClusterObserver;
use super::plan::{ClusterPlan, LinkPlan};
use super::small_limits::SmallLimits;
use super::world::World;
use crate::invariants::Findings;
use crate::plan::{DiskLatency, SimRng};
use crate::until::StopCondition;
use client::Client;
pub(crate) use model::EVENTS as HTTP_EVENTS;
use steps::Step;

/// RNG stream of the plan.
const PLAN_STREAM: u64 = 19_400;
/// With more nodes, replicas would move at times that the client does not choose.
const NODES_MAX: usize = 3;
/// Time limit for the nodes to form their cluster.
const START_LIMIT: Duration = Duration::from_secs(60);
/// Interval at which the world looks whether the client has finished.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// One seed in this many reads the OpenAPI document, which costs as much as many requests.
const SEEDS_PER_DOCUMENT: u64 = 50;
const CLIENT_IP: [u8; 4] = [10, 9, 4, 1];

/// The client of the HTTP world.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct HttpPlan {
    /// The kinds of step from which the client draws.
    kinds: Vec<Step>,
    steps: u64,
    /// The chance that a request has any one option.
    options_percent: u64,
    /// The chance that any one option has an invalid value.
    invalid_percent: u64,
}

/// The options of requests, each as its route and its name.
#[derive(Clone, Debug, Default)]
pub(crate) struct HttpOptions {
    /// Those that a successful request had.
    pub(crate) drawn: BTreeSet<String>,
    /// Those that a sweep must draw. Empty unless the run has read the OpenAPI document.
    pub(crate) required: BTreeSet<String>,
}

impl ClusterPlan {
    /// Returns the plan of a seed in the HTTP world. `nodes` overrides the cluster size.
    pub(crate) fn of_http_seed(seed: u64, nodes: Option<u32>) -> Self {
        let mut rng = SimRng::new(seed, PLAN_STREAM);
        let sampled = rng.pick(&[1, 1, 1, 2, 3]);
        let basic = Self::of_seed(seed, Some(nodes.unwrap_or(sampled)), true);
        let http = HttpPlan {
            kinds: Step::sample(&mut rng),
            steps: 200,
            options_percent: rng.pick(&[15, 30, 50]),
            invalid_percent: rng.pick(&[0, 2, 5]),
        };
        // The client keeps its requests clear of timers, and so needs prompt responses.
        let plan = Self {
            starts_ms: vec![0; basic.starts_ms.len()],
            shards: rng.pick(&[1, 2, 3]),
            link: LinkPlan { latency_us: (100, 1_000), ..basic.link.clone() },
            disk: DiskLatency { sync_us_min: 100, sync_us_max: 1_000, read_us_max: 300 },
            bucket: None,
            older_bytes: 1 << 20,
            older_rate: 0,
            subscribers: Vec::new(),
            limits: SmallLimits::of_http(seed),
            waits: None,
            http: Some(http),
            ..basic
        };
        if rng.percent(20) { plan.with_segments() } else { plan }
    }
}

impl HttpPlan {
    /// Checks that the client can run on a cluster of this size.
    pub(super) fn validate(&self, nodes: usize) -> anyhow::Result<()> {
        ensure!(nodes <= NODES_MAX, "the HTTP world has at most {NODES_MAX} nodes");
        ensure!(!self.kinds.is_empty(), "http.kinds must list at least one kind of step");
        Ok(())
    }
}

/// Runs a plan of the HTTP world.
pub(super) async fn run(
    plan: ClusterPlan,
    findings: Findings,
    observer: ClusterObserver,
    until: StopCondition,
) -> (Outcome, HttpOptions) {
    let mut world = World::new(plan, findings.clone(), observer);
    world.start_machines();
    let machine = Handle::current().create_node().name("http").ip(CLIENT_IP.into()).build();
    let mut finished = None;
    let play = async {
        if !wait_until(&mut world, START_LIMIT, |world| divergence(world).is_none()).await {
            return findings.violated("Converges", format!("no cluster after {START_LIMIT:?}"));
        }
        let task = machine.spawn(Client::new(&world).run());
        while !task.is_finished() {
            world.run_until(world.began.elapsed() + POLL_INTERVAL).await;
        }
        finished = task.await.ok();
    };
    until.drive(&findings, play).await;
    Handle::current().kill(machine.id());
    let mut outcome = world.finish().await;
    let Some(client) = finished else { return (outcome, HttpOptions::default()) };
    outcome.operations = client.requests;
    outcome.features = client.model.events.into_iter().collect();
    (outcome, client.options)
}
