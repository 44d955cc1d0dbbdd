//! `gossip`: simulates only the membership protocol, in one long run or in many short runs with
//! faults.

use std::time::{Duration, Instant};

use clap::Args;
use sprawl_core::cluster::gossip::MemberEventKind;

use super::failures::commit;
use super::which::Bug;
use super::{exit, span};
use crate::worlds::apart;
use crate::worlds::gossip::{Outcome, Profile, Settings, Spans, Tally, run};

/// Limit on the 99th percentile of the time until all live nodes know a change, in runs without
/// faults.
const KNOWN_P99: Duration = Duration::from_millis(50);
/// Limit on the median time until all live nodes detect a crash.
const DETECTED_P50: Duration = Duration::from_secs(3);
/// Minimum number of changes for the 99th percentile to be checked.
const ENOUGH: usize = 200;

/// Options that a short run samples from its seed.
const DRAWN: [&str; 4] = ["nodes", "hours", "profile", "pause_ms"];
/// Maximum duration of a run.
const HOURS_MAX: f64 = 100_000.0;

/// Parses the duration of a run in hours.
fn hours(text: &str) -> Result<f64, String> {
    let hours = text.parse().ok().filter(|hours| *hours > 0.0 && *hours <= HOURS_MAX);
    hours.ok_or_else(|| format!("expected a number above 0 and at most {HOURS_MAX}"))
}

#[derive(Args)]
pub(super) struct Gossip {
    /// Number of nodes
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u16).range(2..=2000))]
    nodes: u16,
    /// Simulated duration in hours
    #[arg(long, default_value_t = 1.0, value_parser = hours)]
    hours: f64,
    /// Fault profile
    #[arg(long, value_enum, default_value = "calm")]
    profile: Profile,
    /// Maximum duration of occasional process pauses, in milliseconds
    #[arg(long, default_value_t = 0)]
    pause_ms: u64,
    /// Seed [default: 0]
    #[arg(long)]
    seed: Option<u64>,
    /// Run this many short runs instead, starting at --seed, with settings chosen by each seed
    #[arg(long, conflicts_with_all = DRAWN)]
    seeds: Option<u64>,
    /// Start no more short runs after this much real time
    #[arg(long, value_parser = span)]
    budget: Option<Duration>,
    /// Run only the short run of --seed
    #[arg(long, requires = "seed", conflicts_with_all = DRAWN)]
    short: bool,
    #[command(flatten)]
    bug: Bug,
}

impl Gossip {
    pub(super) fn run(self) -> u8 {
        let plant = self.bug.plant();
        let live = |settings: &Settings| {
            apart(|| {
                plant();
                run(settings)
            })
        };
        let seed = self.seed.unwrap_or(0);
        let began = Instant::now();
        let mut sum = Sum::default();
        let command = format!("{} gossip{}", self.bug.tool(), self.bug.argument());
        if self.seeds.is_some() || self.short {
            for seed in seed..seed + self.seeds.unwrap_or(1) {
                if self.budget.is_some_and(|budget| began.elapsed() > budget) {
                    break;
                }
                let settings = Settings::of_seed(seed);
                sum.add(
                    &format!("{command} --short --seed {seed}"),
                    settings.profile,
                    &live(&settings),
                );
            }
        } else {
            let settings = self.settings(seed);
            let again = format!(
                "{command} --nodes {} --hours {} --profile {:?} --pause-ms {} --seed {seed}",
                self.nodes, self.hours, self.profile, self.pause_ms
            );
            sum.add(&again.to_lowercase(), settings.profile, &live(&settings));
        }
        sum.judge();
        sum.print(began.elapsed());
        sum.code()
    }

    fn settings(&self, seed: u64) -> Settings {
        Settings {
            seed,
            nodes: usize::from(self.nodes),
            profile: self.profile,
            lasts: Duration::from_secs_f64(self.hours * 3_600.0),
            pause_max: Duration::from_millis(self.pause_ms),
            check_each: 997,
            known_max: Duration::from_secs(2),
        }
    }
}

/// Statistics summed over all runs.
#[derive(Default)]
struct Sum {
    runs: u64,
    /// Statistics of the runs whose percentiles are checked against limits.
    tally: Tally,
    /// Statistics of the churn runs, which are only checked for activity.
    churned: Tally,
    steps: u64,
    chain: u64,
    simulated: Duration,
    traffic: (f64, f64),
    converged: Vec<Duration>,
    violations: std::collections::BTreeMap<&'static str, String>,
}

impl Sum {
    fn add(&mut self, again: &str, profile: Profile, outcome: &Outcome) {
        self.runs += 1;
        match profile {
            Profile::Calm | Profile::Third => self.tally.add(&outcome.tally),
            Profile::Churn => self.churned.add(&outcome.tally),
        }
        self.steps += outcome.steps;
        self.chain ^= outcome.chain;
        self.simulated += outcome.simulated;
        self.traffic.0 += outcome.bytes_a_second;
        self.traffic.1 += outcome.datagrams_a_second;
        self.converged.extend(outcome.converged_after);
        if !outcome.violations.is_empty() {
            println!("{again}   # at commit {}", commit());
        }
        for (invariant, detail) in &outcome.violations {
            let short: String = detail.chars().take(2_000).collect();
            println!("  {invariant}: {short}");
            self.violations.entry(invariant).or_insert(short);
        }
    }

    /// Checks the percentiles over all runs against their limits.
    fn judge(&mut self) {
        let known = self.tally.all_known();
        let [p99] = known.at([99]);
        if known.len() >= ENOUGH && p99 > KNOWN_P99 {
            let detail = format!("p99 propagation time of {} changes is {p99:?}", known.len());
            self.violations.entry("ChangeKnownWithin").or_insert(detail);
        }
        let [p50] = self.tally.detected_by_all.at([50]);
        if p50 > DETECTED_P50 {
            let detail = format!("median crash detection time is {p50:?}");
            self.violations.entry("FailureDetectedWithin").or_insert(detail);
        }
    }

    fn print(&self, elapsed: Duration) {
        let (hours, seconds) = (self.simulated.as_secs_f64() / 3_600.0, elapsed.as_secs_f64());
        println!("gossip: {} runs, {hours:.2} h simulated in {seconds:.1} s", self.runs);
        let speed = self.simulated.as_secs_f64() / seconds;
        let rate = self.steps as f64 / seconds / 1e6;
        println!("speed: {speed:.0} times real time, {} events, {rate:.2} M/s", self.steps);
        println!("chain: {:016x}", self.chain);
        let line = |name: &str, spans: &Spans| {
            let [p50, p99, max] = spans.at([50, 99, 100]);
            println!("{name:<34} {:>7}  p50 {p50:.1?}, p99 {p99:.1?}, max {max:.1?}", spans.len());
        };
        line("propagation: all changes", &self.tally.all_known());
        for (kind, spans) in &self.tally.known {
            line(&format!("propagation: {kind:?}").to_lowercase(), spans);
        }
        for (kind, spans) in &self.tally.known_paused {
            line(&format!("  with a pause: {kind:?}").to_lowercase(), spans);
        }
        line("crash detected by one node", &self.tally.detected);
        line("crash detected by all nodes", &self.tally.detected_by_all);
        let (doubted, wrong) = (self.tally.doubted, self.tally.false_verdicts);
        println!("live nodes suspected: {doubted}, declared failed: {wrong}");
        let runs = self.runs as f64;
        let (bytes, datagrams) = (self.traffic.0 / runs, self.traffic.1 / runs);
        if self.churned.changes() > 0 {
            let Tally { doubted, false_verdicts, .. } = self.churned;
            let changes = self.churned.changes();
            println!(
                "under churn: {changes} changes; live nodes suspected: {doubted}, declared failed: {false_verdicts}"
            );
        }
        println!("sent per node per second: {bytes:.0} bytes, {datagrams:.1} datagrams");
        if let Some(kib) = resident_kib() {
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

    fn code(&self) -> u8 {
        match exit::of_violations(self.violations.keys().copied()) {
            0 if self.tally.changes() + self.churned.changes() == 0 || self.known_nothing() => {
                exit::COVERAGE
            }
            code => code,
        }
    }

    /// Whether 20 or more runs together lack a join, a leave or a failure.
    fn known_nothing(&self) -> bool {
        let seen = |kind| {
            self.tally.known.contains_key(&kind) || self.tally.known_paused.contains_key(&kind)
        };
        let all = [MemberEventKind::Joined, MemberEventKind::Left, MemberEventKind::Failed];
        self.runs >= 20 && !all.into_iter().all(seen)
    }
}

/// Returns the peak resident memory of this process.
fn resident_kib() -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let line = status.lines().find(|line| line.starts_with("VmHWM:"))?;
    line.split_whitespace().nth(1)?.parse().ok()
}
