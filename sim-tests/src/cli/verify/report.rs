//! The results of `verify`, as text and as JSON.

use serde_json::{Map, Value, json};
use sprawl_core::cluster::risk::{ClusterDescription, Failure, Risk};

use super::Subject;
use super::runs::{Depth, FailedRun, Runs, Setup};
use super::search::Remedy;
use super::spec::{ClusterSpec, is_of_coordinator, zones_of};
use super::verdict::{Requirement, describe_failure, describe_risk};
use super::wording::{count, list, number, percent, size};
use crate::cli::exit;
use crate::worlds::cluster::{OUTAGE_LIMIT, Scenario};

/// The risks of a cluster and the results of the runs, with their judgement.
pub(super) struct Report {
    subject: Subject,
    requirement: Requirement,
    runs: Option<Runs>,
    /// The risk of the required failure.
    risk: Risk,
    /// The risks of a zone, if there are several, of a third, and of the required failure.
    risks: Vec<(Failure, Risk)>,
    /// The reasons why the cluster does not meet the requirement.
    problems: Vec<String>,
    remedy: Option<Remedy>,
}

impl Report {
    pub(super) fn new(subject: Subject, requirement: Requirement, runs: Option<Runs>) -> Self {
        let required = requirement.failure;
        let risk = subject.cluster.risk(required);
        let mut failures = subject.cluster.usual_failures();
        if !failures.contains(&required) {
            failures.push(required);
        }
        let risks = failures.into_iter().map(|one| (one, subject.cluster.risk(one))).collect();
        let mut problems = requirement.problems(&risk);
        let remedy = (!problems.is_empty()).then(|| Remedy::find(&subject.spec, &requirement));
        // No accepted risk covers a loss that has happened.
        if subject.cluster.stranded_count() > 0 {
            problems.insert(0, "partitions are stranded before any further failure".to_owned());
        }

        // The runs of a real cluster have a placement of their own, which says nothing about it.
        let times = runs.as_ref().and_then(|runs| runs.of_failure(required));
        if !subject.is_real
            && risk.any_partition_lost <= 0.0
            && times.is_some_and(|times| times.has_losses())
        {
            problems.push(
                "in a run, the surviving replicas of a partition were not in sync; raise the \
                 minimum ISR"
                    .to_owned(),
            );
        }
        Self { subject, requirement, runs, risk, risks, problems, remedy }
    }

    pub(super) fn exit_code(&self) -> u8 {
        // The lowest code of a run is the most severe.
        let of_runs = self.failed_runs().iter().map(|run| run.exit_code).min();
        of_runs.unwrap_or(if self.problems.is_empty() { 0 } else { exit::LAYOUT })
    }

    pub(super) fn print(&self) {
        println!("Layout: {}", self.subject.spec.describe());
        if self.subject.is_real {
            describe_real(&self.subject.cluster).iter().for_each(|line| println!("{line}"));
        }
        match &self.runs {
            Some(runs) => self.print_runs(runs),
            None => println!("No recovery was simulated."),
        }
        self.print_risks();
        if let Some(stranded) = describe_stranded(&self.subject.cluster) {
            println!("\n{stranded}");
        }
        println!("\nVerdict: {}", self.verdict());
        self.details().iter().for_each(|line| println!("  {line}"));
        for FailedRun { problems, replay, .. } in self.failed_runs() {
            println!("  {replay}");
            problems.iter().for_each(|problem| println!("    {problem}"));
        }
    }

    pub(super) fn to_json(&self) -> Value {
        let mut recovery = Map::new();
        for (scenario, times) in self.runs.iter().flat_map(|runs| &runs.scenarios) {
            recovery.insert(scenario.name(), times.to_json());
        }
        let mut risks = json!({"zone": null});
        let partitions = self.subject.cluster.partition_count().max(1) as f64;
        for (failure, risk) in &self.risks {
            let mut fields = json!(risk);
            let share = risk.any_partition_lost * risk.mean_lost_partitions / partitions;
            fields["partitions_lost"] = json!(share);
            risks[failure.name()] = fields;
        }
        let remedy = self.remedy_lines().join(" ");
        let weakness = |problem: &String| json!({"problem": problem, "remedy": remedy});
        let weaknesses: Vec<Value> = self.problems.iter().map(weakness).collect();
        let cheapest = match &self.remedy {
            Some(Remedy::Cheapest(found)) => {
                json!({"layout": found.spec.to_json(), "risk": found.risk})
            }
            Some(Remedy::Impossible(_)) | None => Value::Null,
        };
        let setup = self.runs.as_ref().map(|runs| &runs.setup);
        let simulated_layout = setup.map(|setup| ClusterSpec::from(&setup.layout).to_json());
        let passed = self.exit_code() == 0;
        json!({
            "layout": self.subject.spec.to_json(),
            "is_real": self.subject.is_real,
            "total_partitions": self.subject.cluster.partition_count(),
            "stranded_partitions": self.subject.cluster.stranded_count(),
            "simulated": setup.map(|setup| setup.depth),
            "simulated_layout": simulated_layout,
            "seeds": setup.map_or(0, |setup| setup.seeds),
            "recovery": recovery,
            "risk": risks,
            "survive": self.requirement.failure.name(),
            "max_risk": self.requirement.max_risk,
            "max_coordinator_risk": self.requirement.max_coordinator_risk,
            "max_quorum_risk": self.requirement.max_quorum_risk,
            "passed": passed,
            "verdict": self.verdict(),
            "weaknesses": weaknesses,
            "cheapest": cheapest,
            "failed_runs": self.failed_runs(),
        })
    }

    fn failed_runs(&self) -> &[FailedRun] {
        self.runs.as_ref().map(|runs| runs.failed.as_slice()).unwrap_or_default()
    }

    fn print_runs(&self, runs: &Runs) {
        let simulated = ClusterSpec::from(&runs.setup.layout);
        if self.subject.is_real || simulated != self.subject.spec {
            println!("The runs use a new cluster of equal nodes: {}.", simulated.describe());
        }
        match runs.setup.depth {
            Depth::Nodes => println!("Simulated: whole nodes, with clients of every feature."),
            Depth::Core => println!(
                "Simulated: the core of each node (gossip, controller, metadata and one shard), \
                 with publishers only. Raft and CPU time are models."
            ),
        }
        println!("Runs per failure: {}. All times are simulated.", runs.setup.seeds);
        for (scenario, times) in &runs.scenarios {
            println!("\n{}", title(&runs.setup, *scenario));
            times.print();
        }
        let failure = Failure::Nodes(runs.setup.victims);
        let risks = runs.placements.iter().map(|placement| placement.risk(failure));
        let worst = risks.max_by(|a, b| a.any_partition_lost.total_cmp(&b.any_partition_lost));
        if let Some(worst) = worst {
            println!(
                "\nWith the worst placement of the runs, the loss of {} takes a partition with a \
                 chance of {}, and a coordinator with {}.",
                describe_failure(failure),
                percent(worst.any_partition_lost),
                percent(worst.any_coordinator_lost)
            );
        }
    }

    fn print_risks(&self) {
        let source = if self.subject.is_real { "actual" } else { "calculated" };
        println!("\nRisk of loss, from the {source} placement of the replicas");
        let titles = self.risks.iter().map(|(failure, _)| describe_failure(*failure));
        println!("{}", table_row("after the loss of", titles));
        println!("|{:-<36}|{}", "", format!("{:-<18}|", "").repeat(self.risks.len()));
        let print = |what: &str, cell: &dyn Fn(&Risk) -> String| {
            println!("{}", table_row(what, self.risks.iter().map(|(_, risk)| cell(risk))));
        };
        print("nodes that fail", &|risk| risk.failed_nodes.to_string());
        print("chance that any partition is lost", &|risk| percent(risk.any_partition_lost));
        print("  partitions then lost, on average", &|risk| number(risk.mean_lost_partitions));
        print("  partitions then lost, at worst", &|risk| risk.worst_lost_partitions.to_string());
        if self.subject.is_real {
            let known = |bytes: Option<u64>| bytes.map_or_else(|| "unknown".to_owned(), size);
            print("  data then lost, on average", &|risk| known(risk.mean_lost_bytes));
            print("  data then lost, at worst", &|risk| known(risk.worst_lost_bytes));
        }
        print("chance that a coordinator is lost", &|risk| percent(risk.any_coordinator_lost));
        print("chance that the quorum is lost", &|risk| percent(risk.quorum_lost));
        print("chance that too few nodes are left", &|risk| percent(risk.too_few_nodes));
        for (failure, _) in self.risks.iter().filter(|(_, risk)| risk.sampled) {
            println!("The losses for {} are estimated from a sample.", describe_failure(*failure));
        }
    }

    fn verdict(&self) -> String {
        let failure = describe_failure(self.requirement.failure);
        match self.exit_code() {
            0 if self.would_fail_a_third() => {
                format!("PASS for the loss of {failure}, but not for that of a random third.")
            }
            0 if self.risk.is_zero() => format!("PASS for the loss of {failure}."),
            0 => format!("PASS for the loss of {failure}, within the accepted risk."),
            exit::LAYOUT => format!("FAIL for the loss of {failure}."),
            exit::COVERAGE => "FAIL. Some runs did too little to prove anything.".to_owned(),
            _ => "FAIL. The nodes broke a guarantee. Report this with the saved plan.".to_owned(),
        }
    }

    /// Returns the lines that explain the verdict.
    fn details(&self) -> Vec<String> {
        if self.exit_code() != 0 {
            let problems = self.problems.iter().map(|problem| format!("Problem: {problem}."));
            return problems.chain(self.remedy_lines()).collect();
        }
        let failure = describe_failure(self.requirement.failure);
        let mut lines =
            vec![format!("After the loss of {failure}: {}.", describe_risk(&self.risk))];
        if let Some(third) = self.risk_of_third()
            && !third.is_zero()
            && self.requirement.failure != Failure::Third
        {
            lines.push(format!("After the loss of a random third: {}.", describe_risk(third)));
        }
        if self.would_fail_a_third() {
            lines.push("To get a layout for that too, use --survive third.".to_owned());
        }
        lines.extend(self.runs.as_ref().map(|runs| self.describe_recovery(runs)));
        lines
    }

    fn risk_of_third(&self) -> Option<&Risk> {
        self.risks.iter().find(|(failure, _)| *failure == Failure::Third).map(|(_, risk)| risk)
    }

    fn would_fail_a_third(&self) -> bool {
        self.risk_of_third().is_some_and(|risk| !self.requirement.exceeded(risk).is_empty())
    }

    fn describe_recovery(&self, runs: &Runs) -> String {
        let is_simulated = runs.of_failure(self.requirement.failure).is_some();
        let Some(slowest) = runs.slowest_failover().filter(|_| is_simulated) else {
            return "No run measured a recovery from that failure.".to_owned();
        };
        let clients = match runs.setup.depth {
            Depth::Nodes => "Every feature",
            Depth::Core => "Publishes",
        };
        let seconds = slowest.as_secs_f64();
        format!("{clients} resumed within {seconds:.2} s; the limit is {OUTAGE_LIMIT:?}.")
    }

    fn remedy_lines(&self) -> Vec<String> {
        // Stranded partitions make every failure a loss, so advice on the layout would mislead.
        if self.subject.cluster.stranded_count() > 0 {
            let remedy = "Remedy: start the nodes that are down, or recover the partitions as the \
                          cluster's health advises. Then verify again.";
            return vec![remedy.to_owned()];
        }
        match &self.remedy {
            Some(remedy) => remedy.describe(&self.subject.spec, &self.requirement),
            None => Vec::new(),
        }
    }
}

/// Names what the layout of a real cluster leaves out.
fn describe_real(cluster: &ClusterDescription) -> Vec<String> {
    let mut zones = Vec::new();
    for (zone, nodes) in zones_of(cluster) {
        let voters = cluster.nodes.iter().filter(|node| node.voter && node.zone == zone).count();
        let name = if zone.is_empty() { "no zone" } else { zone };
        zones.push(format!("{name} ({}, {})", count(nodes, "node"), count(voters, "voter")));
    }
    let mut lines = vec![format!("Zones: {}", list(&zones))];

    let down = cluster.nodes.iter().filter(|node| !node.up);
    let down: Vec<String> = down.map(|node| node.name.clone()).collect();
    if !down.is_empty() {
        lines.push(format!("Down, and counted as lost: {}", list(&down)));
    }

    let topics = || cluster.topics.iter().filter(|topic| !is_of_coordinator(topic));
    let fewest = topics().map(|topic| topic.replication).min().unwrap_or(0);
    if topics().any(|topic| topic.replication > fewest) {
        let weakest = topics().filter(|topic| topic.replication == fewest);
        let names: Vec<String> = weakest.map(|topic| topic.name.clone()).collect();
        lines.push(format!("Topics with {}: {}", count(fewest as usize, "replica"), list(&names)));
    }

    let total = cluster.partition_count();
    let of_coordinators: u64 =
        cluster.replica_sets.iter().map(|set| set.coordinators).fold(0, u64::saturating_add);
    lines.push(format!(
        "Partitions: {total} in all, as health counts them. The layout leaves out the \
         {of_coordinators} of the coordinators."
    ));
    lines
}

/// Reports the partitions that are unavailable before any further failure, if there are any.
fn describe_stranded(cluster: &ClusterDescription) -> Option<String> {
    let stranded = cluster.stranded_count();
    (stranded > 0).then(|| {
        format!(
            "Stranded already: {stranded} of {} partitions, of which no running node has a \
             complete replica. The risks above count them as lost.",
            cluster.partition_count()
        )
    })
}

fn title(setup: &Setup, scenario: Scenario) -> String {
    let nodes = setup.layout.nodes();
    let zones = setup.layout.zone_sizes.len();
    let victims = setup.victims;
    match scenario {
        Scenario::ByZone => format!("Loss of 1 of {zones} zones, with its disks"),
        Scenario::AtRandom => format!("Loss of {victims} of {nodes} nodes, with their disks"),
        Scenario::Restarts => format!("Restart of {victims} of {nodes} nodes after a power loss"),
    }
}

fn table_row(what: &str, cells: impl Iterator<Item = String>) -> String {
    let mut row = format!("| {what:<34} |");
    for cell in cells {
        row += &format!(" {cell:>16} |");
    }
    row
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nine_nodes() -> Subject {
        Subject::imagined(ClusterSpec::example(&[3, 3, 3]))
    }

    fn report(subject: Subject, failure: Failure, max_risk: f64) -> Report {
        Report::new(subject, Requirement::new(failure, max_risk), None)
    }

    #[test]
    fn pass_for_a_zone_says_that_a_random_third_loses_data() {
        let passed = report(nine_nodes(), Failure::Zone, 0.0);
        assert_eq!(passed.exit_code(), 0);
        assert!(passed.verdict().ends_with("but not for that of a random third."));
        assert!(passed.details()[1].contains("partitions are lost"));

        let small = Subject::imagined(ClusterSpec::example(&[1, 1, 1]));
        assert_eq!(report(small, Failure::Zone, 0.0).verdict(), "PASS for the loss of a zone.");
    }

    #[test]
    fn verdict_follows_the_failure_and_the_accepted_risk() {
        let accepted = report(nine_nodes(), Failure::Third, 0.08);
        assert!(accepted.verdict().ends_with("within the accepted risk."));
        assert!(accepted.details()[0].contains("partitions are lost"));
        assert_eq!(report(nine_nodes(), Failure::Nodes(2), 0.0).exit_code(), 0);

        let refused = report(nine_nodes(), Failure::Third, 0.01);
        assert_eq!(refused.exit_code(), exit::LAYOUT);
        let json = refused.to_json();
        assert_eq!(json["passed"], false);
        assert_eq!(json["cheapest"]["layout"]["replication"], 4);
        assert_eq!(json["risk"]["third"]["failed_nodes"], 3);
    }

    #[test]
    fn cluster_with_stranded_partitions_fails_whatever_risk_is_accepted() {
        let mut cluster = nine_nodes().cluster;
        assert_eq!(describe_stranded(&cluster), None);
        for at in cluster.replica_sets[0].nodes.clone() {
            cluster.nodes[at].up = false;
        }
        assert!(describe_stranded(&cluster).is_some());
        let stranded = report(Subject::real(cluster), Failure::Zone, 1.0);
        assert_eq!(stranded.verdict(), "FAIL for the loss of a zone.");
        assert!(stranded.details()[0].contains("stranded"));
        assert!(stranded.remedy_lines()[0].starts_with("Remedy: start the nodes"));
    }

    #[test]
    fn real_cluster_has_the_partition_count_of_health() {
        let cluster = nine_nodes().cluster;
        let total = cluster.partition_count();
        let line = describe_real(&cluster).pop().expect("a line");
        assert!(line.starts_with(&format!("Partitions: {total} in all")), "{line}");
        assert!(line.ends_with(&format!("the {} of the coordinators.", total - 600)), "{line}");
    }

    #[test]
    fn real_cluster_is_judged_by_its_actual_state() {
        let mut cluster = nine_nodes().cluster;
        cluster.nodes[0].up = false;
        cluster.nodes[0].name = "n0\u{1b}[2J".to_owned();
        assert_eq!(describe_real(&cluster)[1], r"Down, and counted as lost: n0\u{1b}[2J");
        let degraded = report(Subject::real(cluster), Failure::Nodes(2), 0.0);
        assert_eq!(degraded.exit_code(), exit::LAYOUT);
        assert!(degraded.remedy_lines()[0].starts_with("Remedy: keep the layout"));
    }
}
