//! The results of `verify`, as text and as JSON.

use std::time::Duration;

use serde::Serialize;
use serde_json::{Value, json};

use super::Depth;
use super::risk::{self, Risk};
use super::verdict::{Requirement, Weakness, percent};
use crate::cli::exit;
use crate::cli::summary::RecoveryTimes;
use crate::worlds::cluster::{Layout, OUTAGE_LIMIT, Placement, Scenario};

/// A run in which the nodes broke a guarantee, or that proves nothing.
#[derive(Serialize)]
pub(super) struct FailedRun {
    #[serde(skip)]
    pub(super) exit_code: u8,
    pub(super) problems: Vec<String>,
    /// The command that repeats the run, or the reason why its plan could not be saved.
    pub(super) replay: String,
}

/// The results of all runs.
pub(super) struct Results {
    pub(super) layout: Layout,
    pub(super) depth: Depth,
    pub(super) seeds: u64,
    pub(super) scenarios: Vec<(Scenario, RecoveryTimes)>,
    pub(super) placements: Vec<Placement>,
    pub(super) failed_runs: Vec<FailedRun>,
}

/// The results, with their judgement.
pub(super) struct Report {
    results: Results,
    requirement: Requirement,
    /// A cluster with one zone has no risk for the loss of a zone: it would be certain.
    zone_risk: Option<Risk>,
    third_risk: Risk,
    weaknesses: Vec<Weakness>,
}

impl Report {
    pub(super) fn new(results: Results, requirement: Requirement) -> Self {
        let Results { layout, ref placements, .. } = results;
        let zone_risk =
            (layout.zones > 1).then(|| Risk::of(layout, placements, &risk::zones(layout)));
        let third_risk = Risk::of(layout, placements, &risk::thirds(layout.nodes));
        let risk = match requirement {
            Requirement::Zone => zone_risk.unwrap_or_default(),
            Requirement::Third => third_risk,
        };
        let scenario = requirement.scenario();
        let mut weaknesses = requirement.weaknesses(layout, risk);
        let has_losses = |(run, times): &(_, RecoveryTimes)| *run == scenario && times.has_losses();
        if weaknesses.is_empty() && results.scenarios.iter().any(has_losses) {
            weaknesses.push(Weakness {
                problem: "in a run, the surviving replicas of a partition were not in sync".into(),
                remedy: "raise the minimum ISR".to_owned(),
            });
        }
        Self { results, requirement, zone_risk, third_risk, weaknesses }
    }

    pub(super) fn exit_code(&self) -> u8 {
        // The lowest code of a run is the most severe.
        let of_runs = self.results.failed_runs.iter().map(|run| run.exit_code).min();
        of_runs.unwrap_or(if self.weaknesses.is_empty() { 0 } else { exit::LAYOUT })
    }

    pub(super) fn print(&self) {
        let Layout { nodes, zones, replication, min_in_sync, partitions } = self.results.layout;
        println!(
            "Layout: nodes {nodes}, zones {zones}, partitions {partitions}, replication \
             {replication}, minimum ISR {min_in_sync}"
        );
        match self.results.depth {
            Depth::Nodes => println!("Simulated: whole nodes, with clients of every feature."),
            Depth::Core => println!(
                "Simulated: the core of each node (gossip, controller, metadata and one shard), \
                 with publishers only. Raft and CPU time are models."
            ),
        }
        println!("Runs per failure: {}. All times are simulated.", self.results.seeds);
        for (scenario, times) in &self.results.scenarios {
            println!("\n{}", self.title(*scenario));
            times.print();
        }
        self.print_risks();
        println!("\nVerdict: {}", self.verdict());
        for Weakness { problem, remedy } in &self.weaknesses {
            println!("  Problem: {problem}.\n  Remedy:  {remedy}.");
        }
        for FailedRun { problems, replay, .. } in &self.results.failed_runs {
            println!("  {replay}");
            problems.iter().for_each(|problem| println!("    {problem}"));
        }
        if self.exit_code() == 0 && !self.third_risk.is_zero() {
            let third = Requirement::Third.describe(self.results.layout);
            println!("  It does not survive every {third}: see the risks above.");
        }
    }

    pub(super) fn to_json(&self) -> Value {
        let scenario =
            |(scenario, times): &(Scenario, RecoveryTimes)| (scenario.name(), times.to_json());
        json!({
            "layout": self.results.layout,
            "simulated": self.results.depth,
            "seeds": self.results.seeds,
            "recovery": serde_json::Map::from_iter(self.results.scenarios.iter().map(scenario)),
            "risk": {"zone": self.zone_risk, "third": self.third_risk},
            "survive": self.requirement,
            "passed": self.exit_code() == 0,
            "verdict": self.verdict(),
            "weaknesses": self.weaknesses,
            "failed_runs": self.results.failed_runs,
        })
    }

    fn title(&self, scenario: Scenario) -> String {
        let Layout { nodes, zones, .. } = self.results.layout;
        let third = nodes / 3;
        match scenario {
            Scenario::ByZone => format!("Loss of 1 of {zones} zones, with its disks"),
            Scenario::AtRandom => format!("Loss of {third} of {nodes} nodes, with their disks"),
            Scenario::Restarts => format!("Restart of {third} of {nodes} nodes after a power loss"),
        }
    }

    fn print_risks(&self) {
        type Row = (&'static str, fn(Risk) -> f64);
        let rows: [Row; 5] = [
            ("share of the partitions that is lost", |risk| risk.partitions_lost),
            ("chance that any partition is lost", |risk| risk.any_partition_lost),
            ("chance that a coordinator is lost", |risk| risk.any_coordinator_lost),
            ("chance that the quorum is lost", |risk| risk.quorum_lost),
            ("chance that too few nodes are left", |risk| risk.too_few_nodes),
        ];
        println!("\nRisk of loss, from the placement of the replicas");
        println!("| {:<36} | {:>11} | {:>14} |", "after the loss of", "a zone", "a random third");
        println!("|{:-<38}|{:-<13}|{:-<16}|", "", "", "");
        for (what, fraction) in rows {
            let zone = self.zone_risk.map_or("–".to_owned(), |risk| percent(fraction(risk)));
            println!("| {what:<36} | {zone:>11} | {:>14} |", percent(fraction(self.third_risk)));
        }
    }

    fn verdict(&self) -> String {
        let failure = self.requirement.describe(self.results.layout);
        let slowest =
            self.results.scenarios.iter().filter_map(|(_, times)| times.slowest_failover());
        let slowest = slowest.max().unwrap_or(Duration::ZERO).as_secs_f64();
        let clients = match self.results.depth {
            Depth::Nodes => "Every feature",
            Depth::Core => "Publishes",
        };
        let required = self.requirement.scenario();
        let is_simulated = self.results.scenarios.iter().any(|(run, _)| *run == required);
        match self.exit_code() {
            0 if !is_simulated => format!(
                "PASS. By its placement, this layout survives every {failure}. That failure was \
                 not simulated; omit --scenario to include it."
            ),
            0 => format!(
                "PASS. This layout survives every {failure}. {clients} resumed within \
                 {slowest:.2} s; the limit is {OUTAGE_LIMIT:?}."
            ),
            exit::LAYOUT => format!("FAIL. This layout does not survive every {failure}."),
            exit::COVERAGE => "FAIL. Some runs did too little to prove anything.".to_owned(),
            _ => "FAIL. The nodes broke a guarantee. Report this with the saved plan.".to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn verdict_after(scenario: Scenario) -> String {
        let results = Results {
            layout: Layout { nodes: 3, zones: 3, replication: 3, min_in_sync: 2, partitions: 1 },
            depth: Depth::Core,
            seeds: 1,
            scenarios: vec![(scenario, RecoveryTimes::default())],
            placements: Vec::new(),
            failed_runs: Vec::new(),
        };
        Report::new(results, Requirement::Zone).verdict()
    }

    #[test]
    fn verdict_gives_a_time_only_if_its_failure_was_simulated() {
        assert!(verdict_after(Scenario::ByZone).contains("resumed within"));
        assert!(verdict_after(Scenario::Restarts).contains("not simulated"));
    }
}
