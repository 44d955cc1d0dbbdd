//! The part of a plan that `--streams` adds: SQL jobs, their publishers, and a source connector.

use serde::{Deserialize, Serialize};

use crate::invariants::streams::Query;
use crate::plan::SimRng;

/// RNG stream of this part of the plan.
const STREAM: u64 = 16_000;
/// RNG stream of the routing of the resized topic.
const ROUTING_STREAM: u64 = 16_001;
/// A plan has one query of each of these families.
const FAMILIES: [&[Query]; 3] = [
    &[Query::Tumbling, Query::Hopping, Query::Sessions],
    &[Query::Filter, Query::Totals],
    &[Query::IntervalJoin, Query::LeftIntervalJoin, Query::TableJoin],
];

/// Half of the plans have one of these pairs in place of the last two families.
const PAIRS: [[Query; 2]; 5] = [
    [Query::Timed, Query::ChainedWindows],
    [Query::Keyed, Query::Merged],
    [Query::Totals, Query::GrandTotal],
    [Query::Tiers, Query::ChainedJoin],
    [Query::ReplacedWindows, Query::ReplacedTotals],
];

/// The jobs and clients of a run.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct StreamsPlan {
    /// The jobs. No two have the same query.
    pub(crate) jobs: Vec<JobPlan>,
    /// The grace period of the jobs that use event time.
    pub(crate) grace_ms: u64,
    /// The time by which the events of the first partition of a topic trail those of the others.
    pub(crate) skew_ms: u64,
    /// Number of workers that compete for the source connector.
    pub(crate) workers: u64,
    /// Mean pause between two operations of a client.
    pub(crate) pause_ms: u64,
    /// Percentage of rounds in which the leader of a task is killed or paused.
    pub(crate) aimed_percent: u64,
    /// Whether the resized topic has modulo routing and grows, instead of splitting and merging.
    #[serde(default)]
    pub(crate) is_modulo: bool,
}

/// One job.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct JobPlan {
    pub(crate) query: Query,
    pub(crate) parallelism: u64,
}

impl StreamsPlan {
    /// Samples the jobs and clients of a seed.
    pub(super) fn of_seed(seed: u64, has_faults: bool) -> Self {
        let rng = &mut SimRng::new(seed, STREAM);
        let job =
            |family| JobPlan { query: rng.pick(family), parallelism: rng.pick(&[1, 1, 2, 3]) };
        let mut plan = Self {
            jobs: FAMILIES.map(job).into(),
            grace_ms: rng.pick(&[0, 300, 1_000]),
            skew_ms: rng.pick(&[0, 1_500, 1_500]),
            workers: 2,
            pause_ms: rng.log_range(250, 600),
            aimed_percent: rng.pick(&[0, 10, 20]) * u64::from(has_faults),
            is_modulo: SimRng::new(seed, ROUTING_STREAM).percent(30),
        };
        if rng.percent(50) {
            for (job, query) in plan.jobs[1..].iter_mut().zip(rng.pick(&PAIRS)) {
                let is_single = matches!(query, Query::ReplacedWindows | Query::GrandTotal);
                *job = JobPlan { query, parallelism: if is_single { 1 } else { job.parallelism } };
            }
        }
        plan
    }

    pub(crate) fn has(&self, query: Query) -> bool {
        self.jobs.iter().any(|job| job.query == query)
    }
}
