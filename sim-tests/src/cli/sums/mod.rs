//! Summaries of many runs, one per world.

mod cluster;
mod matrix;
mod node;
mod third;

use std::time::{Duration, Instant};

use matrix::Matrix;

use super::exit;
use crate::search::case::Ran;

use crate::coverage::Phase;
use crate::plan;

/// The statistics of the runs so far.
pub(super) struct Sums {
    began: Option<Instant>,
    nodes: node::Nodes,
    clusters: cluster::Clusters,
    thirds: third::Thirds,
    of_nodes: Matrix,
    of_clusters: Matrix,
}

impl Sums {
    /// Creates a summary that measures real time from now.
    pub(super) fn new() -> Self {
        Self { began: Some(Instant::now()), ..Self::untimed() }
    }

    /// Creates a summary without real time, so that identical runs print identical output.
    pub(super) fn untimed() -> Self {
        Self {
            began: None,
            nodes: Default::default(),
            clusters: Default::default(),
            thirds: Default::default(),
            of_nodes: Matrix::new(plan::classes(), &Phase::OF_A_NODE),
            of_clusters: Matrix::new(crate::worlds::cluster::classes(), Phase::OF_A_CLUSTER),
        }
    }

    pub(super) fn add(&mut self, ran: &Ran) {
        match ran {
            Ran::Node(outcome) => {
                self.nodes.add(outcome);
                self.of_nodes.add(&outcome.reached);
            }
            Ran::Cluster(outcome) => {
                self.clusters.add(outcome);
                self.of_clusters.add(&outcome.reached);
            }
            Ran::Third(outcome, seen) => self.thirds.add(outcome, seen),
        }
    }

    /// Prints the summary of each world that has runs, and returns the most severe exit code.
    pub(super) fn conclude(&mut self) -> u8 {
        let (mut codes, elapsed) = (Vec::new(), self.began.map(|began| began.elapsed()));
        if self.nodes.seeds() > 0 {
            self.nodes.print(elapsed);
            codes.push(self.nodes.code());
        }
        if self.clusters.seeds() > 0 {
            self.clusters.print(elapsed);
            codes.push(self.clusters.code());
        }
        if self.thirds.seeds() > 0 {
            self.thirds.print(elapsed);
            codes.push(self.thirds.code());
        }
        match codes.is_empty() {
            true => exit::COVERAGE,
            // The lowest nonzero code is the most severe.
            false => codes.into_iter().filter(|code| *code != 0).min().unwrap_or(0),
        }
    }
}

impl Sums {
    /// Prints the fault coverage in one line. With `require_full`, also prints the matrix, and
    /// returns a failure code if a pair is missing.
    pub(super) fn measure(&self, is_whole: bool) -> u8 {
        let mut code = 0;
        for (seeds, matrix) in
            [(self.nodes.seeds(), &self.of_nodes), (self.clusters.seeds(), &self.of_clusters)]
        {
            if seeds > 0 && matrix.measure(is_whole) > 0 {
                code = exit::COVERAGE;
            }
        }
        code
    }
}

/// Formats the number of seeds and the real time. `.ci/enough` parses this line.
fn summary(seeds: u64, elapsed: Option<Duration>) -> String {
    let took = elapsed.map(|elapsed| format!(" in {:.1} s", elapsed.as_secs_f64()));
    format!("summary: {seeds} seeds{}", took.unwrap_or_default())
}

/// Formats the simulated time and its ratio to real time.
fn pace(simulated: Duration, elapsed: Option<Duration>) -> String {
    let Some(elapsed) = elapsed else { return format!("simulated: {simulated:.1?}") };
    let (hours, speed) = (simulated.as_secs_f64() / 3_600.0, simulated.div_duration_f64(elapsed));
    format!("simulated: {hours:.1} h, {speed:.0} times as fast as real time")
}

/// Returns the given percentile of an ascending list.
fn quantile(sorted: &[Duration], part: usize) -> Duration {
    let last = sorted.len().saturating_sub(1);
    sorted.get(last * part / 100).copied().unwrap_or_default()
}
