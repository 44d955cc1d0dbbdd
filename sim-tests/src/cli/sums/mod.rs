//! What many runs came to, of each world.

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

/// The sums of the runs so far.
pub(super) struct Sums {
    began: Option<Instant>,
    nodes: node::Nodes,
    clusters: cluster::Clusters,
    thirds: third::Thirds,
    of_nodes: Matrix,
    of_clusters: Matrix,
}

impl Sums {
    /// Of runs that begin now.
    pub(super) fn new() -> Self {
        Self { began: Some(Instant::now()), ..Self::untimed() }
    }

    /// Sums that say nothing of real time, so that the same runs print the same bytes.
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

    /// Prints those of which there are runs; gives the exit code of the worst.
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
            // The worst has the lowest code.
            false => codes.into_iter().filter(|code| *code != 0).min().unwrap_or(0),
        }
    }
}

impl Sums {
    /// Prints what faults have met: how much, or, where it is to be all, a table. Gives the exit
    /// code of what is missing then.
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

/// How many runs took how long: CI reads it.
fn summary(seeds: u64, elapsed: Option<Duration>) -> String {
    let took = elapsed.map(|elapsed| format!(" in {:.1} s", elapsed.as_secs_f64()));
    format!("summary: {seeds} seeds{}", took.unwrap_or_default())
}

/// How much time passed in them, and how much faster than it does.
fn pace(simulated: Duration, elapsed: Option<Duration>) -> String {
    let Some(elapsed) = elapsed else { return format!("simulated: {simulated:.1?}") };
    let (hours, speed) = (simulated.as_secs_f64() / 3_600.0, simulated.div_duration_f64(elapsed));
    format!("simulated: {hours:.1} h, {speed:.0} times as fast as real time")
}

/// So many of 100 of these, which ascend, are at most this.
fn quantile(sorted: &[Duration], part: usize) -> Duration {
    let last = sorted.len().saturating_sub(1);
    sorted.get(last * part / 100).copied().unwrap_or_default()
}
