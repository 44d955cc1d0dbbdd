//! `verify`: runs the mass-failure world with an operator's layout, and judges that layout.

mod report;
mod risk;
mod verdict;

use std::collections::BTreeMap;
use std::time::Instant;

use anyhow::bail;
use clap::{Args, ValueEnum, value_parser};
use indicatif::{ProgressBar, ProgressStyle};
use serde::Serialize;
use sprawl_core::cluster::placement::OWNERS_MAX;

use report::{FailedRun, Report, Results};
use verdict::Requirement;

use super::failures::save_plan;
use super::select::BugArg;
use super::summary::RecoveryTimes;
use super::sweep::run_parallel;
use super::watchdog::run_watched;
use super::{checkout, exit};
use crate::search::case::{RunResult, TestCase};
use crate::trace::RunOptions;
use crate::worlds::cluster::{Layout, MassFailurePlan, Scenario};

/// The smallest cluster that can lose a node, and the largest that is simulated.
const NODES_MIN: usize = 3;
const NODES_MAX: usize = 300;
const PARTITIONS_MAX: u64 = 100_000;
/// The largest layout that is simulated with whole nodes.
const WHOLE_NODES_MAX: usize = 60;
const WHOLE_PARTITIONS_MAX: u64 = 1_000;
/// The most replicas that parallel runs hold by default, which bounds their memory.
const PARALLEL_REPLICAS_MAX: u64 = 300_000;

/// The part of each node that a run executes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "snake_case")]
enum Depth {
    /// Whole nodes, with clients of every feature
    Nodes,
    /// Gossip, the controller, the metadata and the shards, with publishers only
    Core,
}

#[derive(Args)]
#[command(after_help = "Exit codes: 0 the layout passes, 1 it does not, 10 to 14 a run failed, \
                        2 usage error.")]
pub(super) struct VerifyArgs {
    /// Number of nodes, 3 to 300
    #[arg(long, default_value_t = 3)]
    nodes: usize,
    /// Number of zones, over which the nodes are spread evenly
    #[arg(long, default_value_t = 1)]
    zones: usize,
    /// Replication factor of the topics, 1 to 5
    #[arg(long, default_value_t = 3)]
    replication: u32,
    /// Minimum ISR of the topics [default: half of the replicas, rounded up]
    #[arg(long)]
    min_in_sync: Option<u32>,
    /// Number of partitions in the cluster, at most 100000
    #[arg(long, default_value_t = 60, value_parser = value_parser!(u64).range(1..=PARTITIONS_MAX))]
    partitions: u64,
    /// The parts to run [default: nodes up to 60 nodes and 1000 partitions, core beyond]
    #[arg(long, value_enum)]
    simulate: Option<Depth>,
    /// Simulate only this kind of failure [default: all]
    #[arg(long, value_enum)]
    scenario: Option<Scenario>,
    /// Failure that the layout must survive to pass [default: zone, or third with one zone]
    #[arg(long, value_enum)]
    survive: Option<Requirement>,
    /// Number of runs of each kind of failure
    #[arg(long, default_value_t = 4, value_parser = value_parser!(u64).range(1..=10_000))]
    seeds: u64,
    /// First seed
    #[arg(long, default_value_t = 0)]
    from: u64,
    /// Number of parallel runs [default: one per core, fewer for large layouts]
    #[arg(long)]
    jobs: Option<usize>,
    /// Print the results as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    bug: BugArg,
}

impl VerifyArgs {
    pub(super) fn run(&self) -> u8 {
        let (layout, requirement) = match self.validated() {
            Ok(valid) => valid,
            Err(error) => {
                eprintln!("{error}");
                return exit::USAGE;
            }
        };
        let report = Report::new(self.simulate(layout), requirement);
        if self.json {
            println!("{:#}", report.to_json());
        } else {
            report.print();
        }
        report.exit_code()
    }

    /// Returns the layout and the failure that it must survive, unless no cluster can have it.
    fn validated(&self) -> anyhow::Result<(Layout, Requirement)> {
        let Self { nodes, zones, replication, partitions, .. } = *self;
        let min_in_sync = self.min_in_sync.unwrap_or(replication.div_ceil(2));
        let default = if zones > 1 { Requirement::Zone } else { Requirement::Third };
        let requirement = self.survive.unwrap_or(default);
        if nodes < NODES_MIN {
            bail!("--nodes is {nodes}; a cluster needs {NODES_MIN} nodes to survive a failure");
        }
        if nodes > NODES_MAX {
            bail!("--nodes is {nodes}; at most {NODES_MAX} nodes can be simulated");
        }
        if !(1..=nodes).contains(&zones) {
            bail!("--zones is {zones}; {nodes} nodes can be in 1 to {nodes} zones");
        }
        if !(1..=OWNERS_MAX).contains(&(replication as usize)) {
            bail!("--replication is {replication}; a topic has 1 to {OWNERS_MAX} replicas");
        }
        if replication as usize > nodes {
            bail!("--replication is {replication}, but each replica needs one of {nodes} nodes");
        }
        if !(1..=replication).contains(&min_in_sync) {
            bail!("--min-in-sync is {min_in_sync}; it must be 1 to --replication ({replication})");
        }
        if requirement == Requirement::Zone && zones == 1 {
            bail!("--survive zone needs --zones 2 or more: one zone is the whole cluster");
        }
        if self.scenario == Some(Scenario::ByZone) && zones == 1 {
            bail!("--scenario by-zone needs --zones 2 or more: one zone is the whole cluster");
        }
        if self.simulate == Some(Depth::Nodes) && !self.fits_whole_nodes() {
            bail!(
                "--simulate nodes takes at most {WHOLE_NODES_MAX} nodes and \
                 {WHOLE_PARTITIONS_MAX} partitions; use --simulate core"
            );
        }
        Ok((Layout { nodes, zones, replication, min_in_sync, partitions }, requirement))
    }

    fn fits_whole_nodes(&self) -> bool {
        self.nodes <= WHOLE_NODES_MAX && self.partitions <= WHOLE_PARTITIONS_MAX
    }

    fn depth(&self) -> Depth {
        self.simulate.unwrap_or(if self.fits_whole_nodes() { Depth::Nodes } else { Depth::Core })
    }

    fn jobs(&self) -> usize {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let fitting = PARALLEL_REPLICAS_MAX / (self.partitions * u64::from(self.replication));
        self.jobs.unwrap_or((fitting as usize).clamp(1, cores))
    }

    /// Runs every seed of every scenario, and shows the progress.
    fn simulate(&self, layout: Layout) -> Results {
        let mut scenarios = vec![Scenario::ByZone, Scenario::AtRandom, Scenario::Restarts];
        scenarios.retain(|&scenario| scenario != Scenario::ByZone || layout.zones > 1);
        scenarios.retain(|&scenario| self.scenario.is_none_or(|only| only == scenario));
        let count = scenarios.len() as u64 * self.seeds;
        let run = |number: u64| {
            // Each run has its own seed, and so its own placement.
            let seed = self.from.wrapping_add(number);
            let scenario = scenarios[(number / self.seeds) as usize];
            let plan = MassFailurePlan::of_layout(seed, scenario, layout);
            let case = TestCase::Third(match self.depth() {
                Depth::Nodes => plan,
                Depth::Core => plan.on_core_only(),
            });
            let result = run_watched(&case, RunOptions::quiet(), &self.bug);
            (case, result)
        };
        let progress = Progress::start(count);
        let mut runs = BTreeMap::new();
        run_parallel(0..count, Some(self.jobs()), None, run, |number, done| {
            runs.insert(number, done);
            progress.advance();
            true
        });
        progress.bar.finish_and_clear();
        let mut results = Results {
            layout,
            depth: self.depth(),
            seeds: self.seeds,
            scenarios: scenarios.iter().map(|&one| (one, RecoveryTimes::default())).collect(),
            placements: Vec::new(),
            failed_runs: Vec::new(),
        };
        for (number, (case, result)) in runs {
            results.failed_runs.extend(self.failure_of(&case, &result));
            if let RunResult::Third(_, stats) = result {
                results.scenarios[(number / self.seeds) as usize].1.add(&stats);
                results.placements.extend(stats.placement);
            }
        }
        results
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
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Command {
        #[command(flatten)]
        args: VerifyArgs,
    }

    fn validated(options: &str) -> anyhow::Result<(Layout, Requirement)> {
        Command::parse_from(["verify"].into_iter().chain(options.split(' '))).args.validated()
    }

    #[test]
    fn defaults_follow_the_layout() {
        let layout = Layout { nodes: 9, zones: 3, replication: 5, min_in_sync: 3, partitions: 60 };
        assert_eq!(
            validated("--nodes 9 --zones 3 --replication 5").ok(),
            Some((layout, Requirement::Zone))
        );
        assert_eq!(validated("--nodes 9").map(|valid| valid.1).ok(), Some(Requirement::Third));
    }

    #[test]
    fn impossible_layout_is_refused_by_its_option() {
        for options in [
            "--nodes 2",
            "--nodes 301",
            "--simulate nodes --nodes 61",
            "--simulate nodes --partitions 1001",
            "--scenario by-zone",
            "--zones 0",
            "--zones 4",
            "--replication 0",
            "--replication 4",
            "--replication 6 --nodes 9",
            "--min-in-sync 0",
            "--min-in-sync 4",
            "--survive zone",
        ] {
            let option = options.split(' ').next().expect("there is an option");
            let error = validated(options).expect_err(options);
            assert!(error.to_string().starts_with(option), "{options}");
        }
    }
}
