//! Simulates the recovery from each kind of failure, on a layout close to the one that is judged.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::bail;
use clap::{Args, ValueEnum, value_parser};
use indicatif::{ProgressBar, ProgressStyle};
use serde::Serialize;
use sprawl_core::cluster::risk::{ClusterDescription, Failure};

use super::spec::ClusterSpec;
use crate::cli::failures::save_plan;
use crate::cli::select::BugArg;
use crate::cli::summary::RecoveryTimes;
use crate::cli::sweep::run_parallel;
use crate::cli::watchdog::run_watched;
use crate::cli::{checkout, exit};
use crate::search::case::{RunResult, TestCase};
use crate::trace::RunOptions;
use crate::worlds::cluster::{Layout, MassFailurePlan, Scenario};

/// The smallest cluster that can lose a node, and the largest layout that is simulated.
pub(super) const NODES_MIN: usize = 3;
const NODES_MAX: usize = 300;
pub(super) const PARTITIONS_MAX: u64 = 100_000;
/// The largest layout that is simulated with whole nodes.
const WHOLE_NODES_MAX: usize = 60;
const WHOLE_PARTITIONS_MAX: u64 = 1_000;
/// The most replicas that parallel runs hold by default, which bounds their memory.
const PARALLEL_REPLICAS_MAX: u64 = 300_000;

/// The part of each node that a run executes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "snake_case")]
pub(super) enum Depth {
    /// Whole nodes, with clients of every feature
    Nodes,
    /// Gossip, the controller, the metadata and the shards, with publishers only
    Core,
}

#[derive(Args)]
pub(super) struct RecoveryArgs {
    /// Give only the risks and the verdict, at once
    #[arg(long, conflicts_with_all = ["simulate", "scenario", "seeds", "from", "jobs"])]
    skip_runs: bool,
    /// The parts to run [default: nodes up to 60 nodes and 1000 partitions, core beyond]
    #[arg(long, value_enum)]
    simulate: Option<Depth>,
    /// Simulate only this kind of failure [default: all]
    #[arg(long, value_enum)]
    scenario: Option<Scenario>,
    /// Number of runs of each kind of failure
    #[arg(long, default_value_t = 4, value_parser = value_parser!(u64).range(1..=10_000))]
    seeds: u64,
    /// First seed
    #[arg(long, default_value_t = 0)]
    from: u64,
    /// Number of parallel runs [default: one per core, fewer for large layouts]
    #[arg(long)]
    jobs: Option<usize>,
    #[command(flatten)]
    bug: BugArg,
}

/// The choices that all runs share.
pub(super) struct Setup {
    pub(super) layout: Layout,
    pub(super) depth: Depth,
    /// The number of nodes that fail, unless a zone does.
    pub(super) victims: usize,
    pub(super) seeds: u64,
}

/// The results of all runs.
pub(super) struct Runs {
    pub(super) setup: Setup,
    pub(super) scenarios: Vec<(Scenario, RecoveryTimes)>,
    /// The settled placement that each failure met.
    pub(super) placements: Vec<ClusterDescription>,
    pub(super) failed: Vec<FailedRun>,
}

/// A run in which the nodes broke a guarantee, or that proves nothing.
#[derive(Serialize)]
pub(super) struct FailedRun {
    #[serde(skip)]
    pub(super) exit_code: u8,
    pub(super) problems: Vec<String>,
    /// The command that repeats the run, or the reason why its plan could not be saved.
    pub(super) replay: String,
}

impl RecoveryArgs {
    /// Returns the setup of the runs, or `None` if they are skipped or the cluster is too small.
    pub(super) fn setup(
        &self,
        spec: &ClusterSpec,
        failure: Failure,
    ) -> anyhow::Result<Option<Setup>> {
        if self.skip_runs || spec.nodes() < NODES_MIN {
            return Ok(None);
        }
        let layout = closest_layout(spec);
        let nodes = layout.nodes();
        if self.scenario == Some(Scenario::ByZone) && layout.zone_sizes.len() == 1 {
            bail!("--scenario by-zone needs two or more zones: one zone is the whole cluster");
        }
        let fits_whole_nodes =
            nodes <= WHOLE_NODES_MAX && layout.partitions <= WHOLE_PARTITIONS_MAX;
        if self.simulate == Some(Depth::Nodes) && !fits_whole_nodes {
            bail!(
                "--simulate nodes takes at most {WHOLE_NODES_MAX} nodes and \
                 {WHOLE_PARTITIONS_MAX} partitions; use --simulate core"
            );
        }
        let depth = if fits_whole_nodes { Depth::Nodes } else { Depth::Core };
        let depth = self.simulate.unwrap_or(depth);
        // The limits on the outages are promised for up to a third of the nodes.
        let victims = match failure {
            Failure::Nodes(count) => count.min(nodes / 3),
            Failure::Zone | Failure::Third => nodes / 3,
        };
        Ok(Some(Setup { layout, depth, victims, seeds: self.seeds }))
    }

    /// Runs every seed of every scenario, and shows the progress.
    pub(super) fn run(&self, setup: Setup) -> Runs {
        let has_zones = setup.layout.zone_sizes.len() > 1;
        let mut scenarios = vec![Scenario::ByZone, Scenario::AtRandom, Scenario::Restarts];
        scenarios.retain(|&scenario| scenario != Scenario::ByZone || has_zones);
        scenarios.retain(|&scenario| self.scenario.is_none_or(|only| only == scenario));
        let count = scenarios.len() as u64 * self.seeds;
        let run = |number: u64| {
            // Each run has its own seed, and so its own placement.
            let seed = self.from.wrapping_add(number);
            let scenario = scenarios[(number / self.seeds) as usize];
            let plan = MassFailurePlan::of_layout(seed, scenario, &setup.layout, setup.victims);
            let case = TestCase::Third(match setup.depth {
                Depth::Nodes => plan,
                Depth::Core => plan.on_core_only(),
            });
            let result = run_watched(&case, RunOptions::quiet(), &self.bug);
            (case, result)
        };
        let progress = Progress::start(count);
        let mut results = BTreeMap::new();
        run_parallel(0..count, Some(self.jobs(&setup.layout)), None, run, |number, done| {
            results.insert(number, done);
            progress.advance();
            true
        });
        progress.bar.finish_and_clear();
        let mut runs = Runs {
            setup,
            scenarios: scenarios.iter().map(|&one| (one, RecoveryTimes::default())).collect(),
            placements: Vec::new(),
            failed: Vec::new(),
        };
        for (number, (case, result)) in results {
            runs.failed.extend(self.failure_of(&case, &result));
            if let RunResult::Third(_, stats) = result {
                runs.scenarios[(number / self.seeds) as usize].1.add(&stats);
                runs.placements.extend(stats.placement);
            }
        }
        runs
    }

    fn jobs(&self, layout: &Layout) -> usize {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let fitting = PARALLEL_REPLICAS_MAX / (layout.partitions * u64::from(layout.replication));
        self.jobs.unwrap_or((fitting as usize).clamp(1, cores))
    }

    /// Describes a run that failed, and saves its plan.
    fn failure_of(&self, case: &TestCase, result: &RunResult) -> Option<FailedRun> {
        let violations = result.violations();
        let exit_code = match exit::of_violations(violations.keys().copied()) {
            0 => result.vacuous().map(|_| exit::COVERAGE)?,
            code => code,
        };
        let problems = violations.iter().map(|(invariant, what)| format!("{invariant}: {what}"));
        let problems = problems.chain(result.vacuous().map(str::to_owned)).collect();
        let replay = match save_plan(&format!("verify-{}", case.name()), case) {
            Ok(path) => {
                format!("{} replay {}{}", self.bug.tool(), path.display(), self.bug.argument())
            }
            Err(error) => {
                format!(
                    "failed to save the plan in {}: {error}",
                    checkout::failures_dir().display()
                )
            }
        };
        Some(FailedRun { exit_code, problems, replay })
    }
}

impl Runs {
    /// Returns the recoveries from a failure, if some runs have simulated it.
    pub(super) fn of_failure(&self, failure: Failure) -> Option<&RecoveryTimes> {
        let wanted = match failure {
            Failure::Zone => Scenario::ByZone,
            Failure::Nodes(count) if count != self.setup.victims => return None,
            Failure::Third | Failure::Nodes(_) => Scenario::AtRandom,
        };
        self.scenarios.iter().find(|(scenario, _)| *scenario == wanted).map(|(_, times)| times)
    }

    /// Returns the longest outage of a client that failed over, in any run.
    pub(super) fn slowest_failover(&self) -> Option<Duration> {
        self.scenarios.iter().filter_map(|(_, times)| times.slowest_failover()).max()
    }
}

/// Returns the layout that is closest to a cluster. A run has one kind of topic and a limited size.
fn closest_layout(spec: &ClusterSpec) -> Layout {
    let all = spec.nodes();
    let nodes = all.min(NODES_MAX);
    // Rounding the running total keeps the sum of the shrunk zones exact.
    let mut zone_sizes: Vec<usize> = Vec::new();
    let mut before = 0_usize;
    for &size in &spec.zone_sizes {
        zone_sizes.push((before + size) * nodes / all - before * nodes / all);
        before += size;
    }
    zone_sizes.retain(|size| *size > 0);
    let topics = spec.commonest_topics();
    let replication = topics.replication.min(nodes as u32);
    Layout {
        zone_sizes,
        copysets_per_node: spec.copysets_per_node,
        replication,
        min_in_sync: topics.min_in_sync.min(replication),
        partitions: spec.partitions().clamp(1, PARTITIONS_MAX),
    }
}

/// The progress on standard error: a bar on a terminal, and otherwise a line per run.
struct Progress {
    bar: ProgressBar,
    runs: u64,
    started: Instant,
}

impl Progress {
    fn start(runs: u64) -> Self {
        let style = ProgressStyle::with_template("{bar:30} {pos}/{len} failures, {eta} left");
        let bar = ProgressBar::new(runs).with_style(style.expect("the template is valid"));
        bar.tick();
        Self { bar, runs, started: Instant::now() }
    }

    fn advance(&self) {
        self.bar.inc(1);
        if self.bar.is_hidden() {
            let done = self.bar.position();
            let seconds = self.started.elapsed().as_secs();
            eprintln!("simulated {done} of {} failures in {seconds} s", self.runs);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::spec::TopicGroup;
    use super::*;

    #[test]
    fn layout_is_as_close_as_a_run_allows() {
        let small = ClusterSpec::example(&[5, 3, 1]);
        assert_eq!(ClusterSpec::from(&closest_layout(&small)), small);

        let mut large = ClusterSpec::example(&[600, 299, 100, 1]);
        large.topics.push(TopicGroup { replication: 5, min_in_sync: 3, partitions: 200_000 });
        let layout = closest_layout(&large);
        assert_eq!(layout.zone_sizes, [180, 89, 30, 1]);
        assert_eq!((layout.replication, layout.partitions), (5, PARTITIONS_MAX));

        let empty = ClusterSpec { topics: Vec::new(), ..small };
        assert_eq!(closest_layout(&empty).partitions, 1);
    }
}
