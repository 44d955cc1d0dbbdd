//! Summaries of many runs, one per world.

mod ageing;
mod cluster;
mod http;
mod marks;
mod mass_failure;
mod matrix;
mod node;
mod partitions;
mod protocols;
mod recovery;
mod tasks;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use marks::MarkSummary;
use matrix::CoverageMatrix;
pub(super) use recovery::RecoveryTimes;
use tasks::TaskSummary;

use super::exit;
use crate::search::case::RunResult;

use crate::coverage::Phase;
use crate::coverage::marks::{PARTITION_MARKS, cluster_marks};
use crate::plan;
use crate::worlds::cluster::partitions::TaskWorld;

/// The statistics of the runs so far.
pub(super) struct Summary {
    started: Option<Instant>,
    nodes: node::NodeSummary,
    clusters: cluster::ClusterSummary,
    partitions: partitions::PartitionsSummary,
    ageing: ageing::AgeingSummary,
    http: http::HttpSummary,
    protocols: protocols::ProtocolsSummary,
    tasks: BTreeMap<TaskWorld, TaskSummary>,
    cluster_marks: MarkSummary,
    partition_marks: MarkSummary,
    /// Whether the plans are unrestricted, so that enough of them must hit every mark.
    requires_marks: bool,
    mass_failures: mass_failure::MassFailureSummary,
    /// The runs of the worlds whose own commands have their statistics, and what they violated.
    others: (u64, BTreeSet<&'static str>),
    node_coverage: CoverageMatrix,
    cluster_coverage: CoverageMatrix,
}

impl Summary {
    /// Creates a summary that measures real time from now.
    pub(super) fn new() -> Self {
        Self { started: Some(Instant::now()), ..Self::untimed() }
    }

    /// Creates a summary without real time, so that identical runs print identical output.
    pub(super) fn untimed() -> Self {
        Self {
            started: None,
            nodes: Default::default(),
            clusters: Default::default(),
            partitions: Default::default(),
            ageing: Default::default(),
            http: Default::default(),
            protocols: Default::default(),
            tasks: BTreeMap::new(),
            cluster_marks: MarkSummary::new(&cluster_marks()),
            partition_marks: MarkSummary::new(PARTITION_MARKS),
            requires_marks: false,
            mass_failures: Default::default(),
            others: Default::default(),
            node_coverage: CoverageMatrix::new(plan::classes(), &Phase::SINGLE_NODE),
            cluster_coverage: CoverageMatrix::new(
                crate::worlds::cluster::classes(),
                Phase::CLUSTER,
            ),
        }
    }

    pub(super) fn require_marks(&mut self) {
        self.requires_marks = true;
    }

    pub(super) fn add(&mut self, result: &RunResult) {
        match result {
            RunResult::Node(outcome) => {
                self.nodes.add(outcome);
                self.node_coverage.add(&outcome.reached);
            }
            RunResult::Cluster(outcome) => {
                self.clusters.add(outcome);
                self.cluster_marks.add(outcome);
                self.cluster_coverage.add(&outcome.reached);
            }
            RunResult::Partitions(outcome) => {
                self.partitions.add(outcome);
                self.partition_marks.add(outcome);
            }
            RunResult::Http(outcome, options) => self.http.add(outcome, options),
            RunResult::Protocols(outcome) => self.protocols.add(outcome),
            RunResult::Ageing(outcome, peaks) => self.ageing.add(outcome, peaks),
            RunResult::Tasks(outcome, world) => {
                self.tasks.entry(*world).or_insert_with(|| TaskSummary::new(*world)).add(outcome);
            }
            RunResult::Mirror(..) | RunResult::Storage(_) | RunResult::Gossip(_) => {
                self.others.0 += 1;
                self.others.1.extend(result.violations().keys());
            }
            RunResult::Third(outcome, stats) => self.mass_failures.add(outcome, stats),
        }
    }

    /// Prints the summary of each world that has runs, and returns the most severe exit code.
    pub(super) fn report(&mut self) -> u8 {
        let mut codes = Vec::new();
        let elapsed = self.started.map(|started| started.elapsed());
        if self.nodes.seeds() > 0 {
            self.nodes.print(elapsed);
            codes.push(self.nodes.exit_code());
        }
        if self.clusters.seeds() > 0 {
            self.clusters.print(elapsed);
            codes.push(self.clusters.exit_code());
            codes.push(self.cluster_marks.report(self.requires_marks));
        }
        if self.partitions.seeds() > 0 {
            codes.push(self.partitions.report(elapsed));
            codes.push(self.partition_marks.report(self.requires_marks));
        }
        if self.http.seeds() > 0 {
            codes.push(self.http.report(elapsed, self.requires_marks));
        }
        if self.protocols.seeds() > 0 {
            codes.push(self.protocols.report(elapsed));
        }
        if self.ageing.seeds() > 0 {
            codes.push(self.ageing.report(elapsed));
        }
        for summary in self.tasks.values() {
            codes.push(summary.report(elapsed, self.requires_marks));
        }
        if self.mass_failures.seeds() > 0 {
            self.mass_failures.print(elapsed);
            codes.push(self.mass_failures.exit_code());
        }
        if let (runs @ 1.., violated) = &self.others {
            let names = Vec::from_iter(violated.iter().copied());
            let list = if names.is_empty() { "none".to_owned() } else { names.join(", ") };
            println!("mirror, storage and gossip: {runs} runs; violated: {list}");
            codes.push(exit::of_violations(names.iter().copied()));
        }
        match codes.is_empty() {
            true => {
                eprintln!("no seed ran; check --seeds, --from, --with and --budget");
                exit::COVERAGE
            }
            // The lowest nonzero code is the most severe.
            false => codes.into_iter().filter(|code| *code != 0).min().unwrap_or(0),
        }
    }
}

impl Summary {
    /// Prints the fault coverage in one line. With `require_full`, also prints the matrix, and
    /// returns a failure code if a pair is missing.
    pub(super) fn report_coverage(&self, require_full: bool) -> u8 {
        let mut code = 0;
        for (seeds, matrix) in [
            (self.nodes.seeds(), &self.node_coverage),
            (self.clusters.seeds(), &self.cluster_coverage),
        ] {
            if seeds > 0 && matrix.report(require_full) > 0 {
                code = exit::COVERAGE;
            }
        }
        code
    }
}

/// Formats the number of seeds and the real time. `.ci/simulator.sh` parses this line.
fn summary_line(seeds: u64, elapsed: Option<Duration>) -> String {
    let took = elapsed.map(|elapsed| format!(" in {:.1} s", elapsed.as_secs_f64()));
    format!("summary: {seeds} seeds{}", took.unwrap_or_default())
}

/// Formats the simulated time and its ratio to real time.
fn speed_line(simulated: Duration, elapsed: Option<Duration>) -> String {
    let Some(elapsed) = elapsed else { return format!("simulated: {simulated:.1?}") };
    let length = match simulated.as_secs() {
        seconds @ ..3_600 => format!("{seconds} s"),
        seconds => format!("{:.1} h", seconds as f64 / 3_600.0),
    };
    let speed = simulated.div_duration_f64(elapsed);
    format!("simulated: {length}, {speed:.0} times as fast as real time")
}

/// Formats counts as `crash 3, pause 1`.
fn list_counts(counts: &BTreeMap<&'static str, u64>) -> String {
    let all: Vec<_> = counts.iter().map(|(what, count)| format!("{what} {count}")).collect();
    if all.is_empty() { "none".to_owned() } else { all.join(", ") }
}

/// Whether `count` is more than a tenth of the runs. Fewer than 100 runs get some room for chance.
fn is_over_a_tenth(count: u64, runs: u64) -> bool {
    let allowed = if runs < 100 { 4 + runs * 6 / 100 } else { runs / 10 };
    count > allowed
}

/// Returns the given percentile of an ascending list.
fn percentile(sorted: &[Duration], percent: usize) -> Duration {
    let last = sorted.len().saturating_sub(1);
    sorted.get(last * percent / 100).copied().unwrap_or_default()
}
