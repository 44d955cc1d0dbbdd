//! `gossip`: simulates only the membership protocol, in one long run or in many short runs with
//! faults.

use std::time::{Duration, Instant};

use anyhow::anyhow;
use clap::Args;
use sprawl_core::cluster::gossip::MemberEventKind;

use super::failures::{git_commit, report_plan};
use super::select::BugArg;
use super::watchdog::run_watched;
use super::{exit, parse_duration};
use crate::search::case::{RunResult, TestCase};
use crate::trace::RunOptions;
use crate::worlds::gossip::{DurationSamples, GossipPlan, GossipStats, Outcome, Profile, Settings};

/// Limit on the 99th percentile of the time for a membership change to reach all live nodes, in
/// runs without faults.
const PROPAGATION_P99_MAX: Duration = Duration::from_millis(50);
/// Limit on the median time until all live nodes detect a crash.
const DETECTION_P50_MAX: Duration = Duration::from_secs(3);
/// Minimum number of measured membership changes before their p99 propagation time is checked.
const SAMPLES_MIN: usize = 200;

/// Command-line options whose values a short run derives from its seed instead.
const SAMPLED_OPTIONS: [&str; 4] = ["nodes", "hours", "profile", "pause_ms"];
/// Maximum duration of a run.
const HOURS_MAX: f64 = 100_000.0;

/// Parses the duration of a run in hours.
fn parse_hours(text: &str) -> anyhow::Result<f64> {
    let hours = text.parse().ok().filter(|hours| *hours > 0.0 && *hours <= HOURS_MAX);
    hours.ok_or_else(|| anyhow!("expected a number above 0 and at most {HOURS_MAX}"))
}

#[derive(Args)]
pub(super) struct GossipArgs {
    /// Number of nodes
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u16).range(2..=2000))]
    nodes: u16,
    /// Simulated duration in hours
    #[arg(long, default_value_t = 1.0, value_parser = parse_hours)]
    hours: f64,
    /// Fault profile
    #[arg(long, value_enum, default_value = "calm")]
    profile: Profile,
    /// Maximum duration of occasional process pauses, in milliseconds
    #[arg(long, default_value_t = 0)]
    pause_ms: u64,
    /// Seed [default: 0]
    #[arg(long, visible_alias = "from")]
    seed: Option<u64>,
    /// Run this many short runs instead, starting at --seed, with settings chosen by each seed
    #[arg(long, conflicts_with_all = SAMPLED_OPTIONS)]
    seeds: Option<u64>,
    /// Start no more short runs after this much real time
    #[arg(long, value_parser = parse_duration)]
    budget: Option<Duration>,
    /// Run only the short run of --seed
    #[arg(long, requires = "seed", conflicts_with_all = SAMPLED_OPTIONS)]
    short: bool,
    #[command(flatten)]
    bug: BugArg,
}

impl GossipArgs {
    pub(super) fn run(self) -> u8 {
        let run_one = |replay_command: &str, settings: &Settings| {
            let case = TestCase::Gossip(GossipPlan::new(settings.clone()));
            let RunResult::Gossip(outcome) = run_watched(&case, RunOptions::quiet(), &self.bug)
            else {
                unreachable!("a result is of the world of its plan");
            };
            if !outcome.violations.is_empty() {
                println!("{replay_command}   # at commit {}", git_commit());
                report_plan(&self.bug, &case);
            }
            outcome
        };
        let seed = self.seed.unwrap_or(0);
        let started = Instant::now();
        let mut summary = GossipSummary::default();
        let command = format!("{} gossip{}", self.bug.tool(), self.bug.argument());
        if self.seeds.is_some() || self.short {
            for seed in seed..seed + self.seeds.unwrap_or(1) {
                if self.budget.is_some_and(|budget| started.elapsed() > budget) {
                    break;
                }
                let settings = Settings::of_seed(seed);
                let replay_command = format!("{command} --short --seed {seed}");
                summary.add(settings.profile, &run_one(&replay_command, &settings));
            }
        } else {
            let settings = self.settings(seed);
            let replay_command = format!(
                "{command} --nodes {} --hours {} --profile {:?} --pause-ms {} --seed {seed}",
                self.nodes, self.hours, self.profile, self.pause_ms
            );
            summary.add(settings.profile, &run_one(&replay_command.to_lowercase(), &settings));
        }
        summary.check_percentiles();
        summary.print(started.elapsed());
        summary.exit_code()
    }

    fn settings(&self, seed: u64) -> Settings {
        Settings {
            seed,
            nodes: usize::from(self.nodes),
            profile: self.profile,
            duration: Duration::from_secs_f64(self.hours * 3_600.0),
            pause_max: Duration::from_millis(self.pause_ms),
            check_each: 997,
            propagation_max: Duration::from_secs(2),
        }
    }
}

/// Statistics summed over all runs.
#[derive(Default)]
struct GossipSummary {
    runs: u64,
    /// Statistics of the runs whose percentiles are checked against limits.
    stats: GossipStats,
    /// Statistics of the churn runs. Percentile limits do not apply to them; they are only checked
    /// for activity.
    churn_stats: GossipStats,
    steps: u64,
    chain: u64,
    simulated: Duration,
    traffic: (f64, f64),
    converged: Vec<Duration>,
    violations: std::collections::BTreeMap<&'static str, String>,
}

impl GossipSummary {
    fn add(&mut self, profile: Profile, outcome: &Outcome) {
        self.runs += 1;
        match profile {
            Profile::Calm | Profile::Third => self.stats.add(&outcome.stats),
            Profile::Churn => self.churn_stats.add(&outcome.stats),
        }
        self.steps += outcome.steps;
        self.chain ^= outcome.chain;
        self.simulated += outcome.simulated;
        self.traffic.0 += outcome.bytes_per_second;
        self.traffic.1 += outcome.datagrams_per_second;
        self.converged.extend(outcome.converged_after);
        for (invariant, detail) in &outcome.violations {
            let short: String = detail.chars().take(2_000).collect();
            println!("  {invariant}: {short}");
            self.violations.entry(invariant).or_insert(short);
        }
    }

    /// Checks the percentiles over all runs against their limits.
    fn check_percentiles(&mut self) {
        let propagation = self.stats.all_propagation();
        let [p99] = propagation.percentiles([99]);
        if propagation.len() >= SAMPLES_MIN && p99 > PROPAGATION_P99_MAX {
            let detail =
                format!("p99 propagation time of {} changes is {p99:?}", propagation.len());
            self.violations.entry("ChangeKnownWithin").or_insert(detail);
        }
        let [p50] = self.stats.detected_by_all.percentiles([50]);
        if p50 > DETECTION_P50_MAX {
            let detail = format!("median crash detection time is {p50:?}");
            self.violations.entry("FailureDetectedWithin").or_insert(detail);
        }
    }

    fn print(&self, elapsed: Duration) {
        let hours = self.simulated.as_secs_f64() / 3_600.0;
        let seconds = elapsed.as_secs_f64();
        println!("gossip: {} runs, {hours:.2} h simulated in {seconds:.1} s", self.runs);
        let speed = self.simulated.as_secs_f64() / seconds;
        let rate = self.steps as f64 / seconds / 1e6;
        println!("speed: {speed:.0} times real time, {} events, {rate:.2} M/s", self.steps);
        println!("chain: {:016x}", self.chain);
        let line = |name: &str, samples: &DurationSamples| {
            let [p50, p99, max] = samples.percentiles([50, 99, 100]);
            println!(
                "{name:<34} {:>7}  p50 {p50:.1?}, p99 {p99:.1?}, max {max:.1?}",
                samples.len()
            );
        };
        line("propagation: all changes", &self.stats.all_propagation());
        for (kind, samples) in &self.stats.propagation {
            line(&format!("propagation: {kind:?}").to_lowercase(), samples);
        }
        for (kind, samples) in &self.stats.propagation_paused {
            line(&format!("  with a pause: {kind:?}").to_lowercase(), samples);
        }
        line("crash detected by one node", &self.stats.detected);
        line("crash detected by all nodes", &self.stats.detected_by_all);
        let suspected = self.stats.false_suspicions;
        let false_failures = self.stats.false_failures;
        println!("live nodes suspected: {suspected}, declared failed: {false_failures}");
        let runs = self.runs as f64;
        let bytes = self.traffic.0 / runs;
        let datagrams = self.traffic.1 / runs;
        if self.churn_stats.changes() > 0 {
            let GossipStats { false_suspicions: suspected, false_failures: false_verdicts, .. } =
                self.churn_stats;
            let changes = self.churn_stats.changes();
            println!(
                "under churn: {changes} changes; live nodes suspected: {suspected}, declared \
                 failed: {false_verdicts}"
            );
        }
        println!("sent per node per second: {bytes:.0} bytes, {datagrams:.1} datagrams");
        if let Some(kib) = peak_resident_kib() {
            println!("peak memory: {} MiB", kib / 1_024);
        }
        if !self.converged.is_empty() {
            let most = self.converged.iter().max().expect("the list is not empty");
            println!("converged after healing: {} runs, max {most:.1?}", self.converged.len());
        }
        for invariant in self.violations.keys() {
            println!("violated: {invariant}: {}", self.violations[invariant]);
        }
        if self.violations.is_empty() {
            println!("violated: none");
        }
    }

    fn exit_code(&self) -> u8 {
        match exit::of_violations(self.violations.keys().copied()) {
            0 if self.stats.changes() + self.churn_stats.changes() == 0
                || self.lacks_event_kind() =>
            {
                exit::COVERAGE
            }
            code => code,
        }
    }

    /// Whether at least 20 runs have finished without ever measuring a join, a leave or a failure
    /// (any one of the three).
    fn lacks_event_kind(&self) -> bool {
        let seen = |kind| {
            self.stats.propagation.contains_key(&kind)
                || self.stats.propagation_paused.contains_key(&kind)
        };
        let all = [MemberEventKind::Joined, MemberEventKind::Left, MemberEventKind::Failed];
        self.runs >= 20 && !all.into_iter().all(seen)
    }
}

/// Returns the peak resident memory of this process.
fn peak_resident_kib() -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let line = status.lines().find(|line| line.starts_with("VmHWM:"))?;
    line.split_whitespace().nth(1)?.parse().ok()
}
