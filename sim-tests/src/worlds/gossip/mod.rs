//! The gossip world: only gossip state machines on one event queue, fast enough for a thousand
//! nodes and hundreds of simulated hours.
//!
//! It uses no runtime, sockets or disks. Each link has its own latency, and loses, duplicates and
//! delays datagrams. Processes pause, crash, restart, leave and join. The same settings always give
//! the same events.

mod measure;
mod network;
mod plan;
mod schedule;
mod trace;
mod world;

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

pub(crate) use measure::{DurationSamples, GossipStats};
pub(crate) use plan::GossipPlan;

use crate::plan::SimRng;
use crate::trace::RunOptions;

/// The fault profile of a run.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum, Serialize, Deserialize,
)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Profile {
    /// 1 % loss and 0.5 to 5 ms latency; single nodes occasionally leave, join, crash and restart
    Calm,
    /// The same links; a third of the nodes crashes at once and restarts
    Third,
    /// All network and process faults, followed by a fault-free period
    Churn,
}

/// The settings of a gossip run.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Settings {
    pub(crate) seed: u64,
    pub(crate) nodes: usize,
    pub(crate) profile: Profile,
    /// Simulated duration, excluding the warm-up.
    #[serde(rename = "duration_ms", with = "plan::milliseconds")]
    pub(crate) duration: Duration,
    /// Longest random process pause, in all profiles except churn. Zero disables these pauses.
    #[serde(rename = "pause_max_ms", with = "plan::milliseconds")]
    pub(crate) pause_max: Duration,
    /// Number of steps between two checks of a state machine's bounds.
    pub(crate) check_each: u64,
    /// Time limit for a change to reach all nodes, measured from the first node that learns of it.
    #[serde(rename = "propagation_max_ms", with = "plan::milliseconds")]
    pub(crate) propagation_max: Duration,
}

/// Time for the nodes to discover each other before measurement starts.
pub(crate) const WARM_UP: Duration = Duration::from_secs(20);

impl Settings {
    /// Returns the settings of a short run, sampled from the seed.
    pub(crate) fn of_seed(seed: u64) -> Self {
        let mut rng = SimRng::new(seed, 0);
        let profile = [Profile::Calm, Profile::Churn, Profile::Third][(seed % 3) as usize];
        let nodes = rng.log_range(3, 40) as usize;
        let duration = Duration::from_secs(match profile {
            Profile::Calm | Profile::Third => 100,
            Profile::Churn => rng.range(30, 120),
        });
        let pause_max = Duration::from_millis(if rng.percent(50) { 100 } else { 0 });
        let propagation_max = Duration::from_secs(1);
        Self { seed, nodes, profile, duration, pause_max, check_each: 1, propagation_max }
    }
}

/// The result and statistics of a gossip run.
#[derive(Debug, Default)]
pub(crate) struct Outcome {
    pub(crate) stats: GossipStats,
    /// Number of events processed.
    pub(crate) steps: u64,
    /// A hash of all events, including the bytes of datagrams.
    pub(crate) chain: u64,
    pub(crate) simulated: Duration,
    /// Mean bytes and datagrams sent per node and second, after the warm-up.
    pub(crate) bytes_per_second: f64,
    pub(crate) datagrams_per_second: f64,
    /// Time from healing until all views were equal, in runs with faults.
    pub(crate) converged_after: Option<Duration>,
    pub(crate) violations: BTreeMap<&'static str, String>,
}

/// Runs the gossip world on this thread.
pub(crate) fn run(plan: &GossipPlan, options: RunOptions) -> Outcome {
    let (event_log, findings) = options.observers();
    let trace = trace::GossipTrace::new(event_log, options);
    let run =
        || world::World::new(plan.settings.clone(), findings.clone(), trace).run(&plan.faults);
    let mut outcome = crate::panics::catch(&findings, run).unwrap_or_default();
    outcome.violations = findings.violations();
    outcome
}

#[cfg(test)]
mod tests {
    use super::*;

    fn short(profile: Profile, nodes: usize, seed: u64) -> Outcome {
        let duration = Duration::from_secs(60);
        let settings = Settings { profile, nodes, duration, ..Settings::of_seed(seed) };
        run(&GossipPlan::new(settings), RunOptions::quiet())
    }

    #[test]
    fn runs_are_deterministic_and_differ_by_seed() {
        for profile in [Profile::Calm, Profile::Third, Profile::Churn] {
            let [a, b, c] = [(7, 9), (7, 9), (7, 10)].map(|(n, s)| short(profile, n, s).chain);
            assert_eq!(a, b, "{profile:?}");
            assert_ne!(a, c, "{profile:?}");
        }
    }

    #[test]
    fn short_runs_of_every_profile_pass_and_measure_changes() {
        for seed in 0..12 {
            let outcome = run(&GossipPlan::new(Settings::of_seed(seed)), RunOptions::quiet());
            assert_eq!(outcome.violations, BTreeMap::new(), "cargo sim gossip --seed {seed}");
            assert!(outcome.stats.changes() > 0, "seed {seed} measured nothing");
        }
    }
}
