//! `verify`: judges whether a real or an imagined cluster survives a failure, and simulates its
//! recovery in the mass-failure world.
//!
//! The verdict comes from the core's risk model, as the figures of health and the console do. It
//! examines every possible failure, whereas a run tries one.

mod input;
mod new_cluster;
mod report;
mod runs;
mod search;
mod spec;
mod verdict;
mod wording;

use std::path::PathBuf;

use anyhow::bail;
use clap::{Args, value_parser};
use sprawl_core::cluster::metadata::NODES_MAX;
use sprawl_core::cluster::placement::{
    COPYSETS_PER_NODE_DEFAULT, COPYSETS_PER_NODE_MAX, OWNERS_MAX,
};
use sprawl_core::cluster::risk::{ClusterDescription, Failure};

use new_cluster::NewCluster;
use report::Report;
use runs::{NODES_MIN, PARTITIONS_MAX, RecoveryArgs};
use spec::{ClusterSpec, TopicGroup};
use verdict::{Requirement, parse_chance, parse_failure};

use super::exit;
use crate::worlds::cluster::even_zones;

/// The options that describe an imagined cluster. A real one has all of that already.
const LAYOUT_OPTIONS: [&str; 7] = [
    "nodes",
    "zones",
    "zone_sizes",
    "replication",
    "min_in_sync",
    "partitions",
    "copysets_per_node",
];

#[derive(Args)]
#[command(after_help = "Exit codes: 0 the layout passes, 1 it does not, 10 to 14 a run failed, \
                        2 usage error or unreadable cluster.")]
pub(super) struct VerifyArgs {
    /// Verify a running cluster, through sprawlctl [default URL: that of sprawlctl]
    #[arg(long, value_name = "URL", conflicts_with_all = LAYOUT_OPTIONS)]
    cluster: Option<Option<String>>,
    /// Verify the running cluster of this profile of sprawlctl
    #[arg(long, value_name = "NAME", conflicts_with_all = LAYOUT_OPTIONS)]
    profile: Option<String>,
    /// Verify the cluster of a support bundle, or of `sprawlctl cluster placement -o json`; - is
    /// standard input
    #[arg(long, conflicts_with_all = LAYOUT_OPTIONS, conflicts_with_all = ["cluster", "profile"])]
    file: Option<PathBuf>,
    /// Number of nodes, 3 to 1000; the runs have at most 300
    #[arg(long, default_value_t = 3)]
    nodes: usize,
    /// Number of zones, over which the nodes are spread evenly
    #[arg(long, default_value_t = 1)]
    zones: usize,
    /// Number of nodes in each zone, such as 5,3,3
    #[arg(long, value_name = "SIZES", value_delimiter = ',')]
    #[arg(conflicts_with_all = ["nodes", "zones"])]
    zone_sizes: Vec<usize>,
    /// Replication factor of the topics, 1 to 5
    #[arg(long, default_value_t = 3)]
    replication: u32,
    /// Minimum ISR of the topics [default: half of the replicas, rounded up]
    #[arg(long)]
    min_in_sync: Option<u32>,
    /// Number of partitions in the cluster, at most 100000
    #[arg(long, default_value_t = 60, value_parser = value_parser!(u64).range(1..=PARTITIONS_MAX))]
    partitions: u64,
    /// Number of copysets that each node is in; 0 places replicas on any nodes
    #[arg(long, value_name = "COUNT", default_value_t = COPYSETS_PER_NODE_DEFAULT)]
    copysets_per_node: u32,
    /// Failure to judge: zone, third, or a number of random nodes [default: zone, or third with one
    /// zone]
    #[arg(long, value_name = "FAILURE", value_parser = parse_failure)]
    survive: Option<Failure>,
    /// Highest acceptable chance that the failure loses a partition, loses the quorum, or leaves
    /// too few nodes, such as 1%
    #[arg(long, value_name = "PERCENT", default_value = "0%", value_parser = parse_chance)]
    max_risk: f64,
    /// A lower limit for the loss of a coordinator [default: --max-risk]
    #[arg(long, value_name = "PERCENT", value_parser = parse_chance)]
    max_coordinator_risk: Option<f64>,
    /// Another limit for the loss of the quorum [default: --max-risk]
    #[arg(long, value_name = "PERCENT", value_parser = parse_chance)]
    max_quorum_risk: Option<f64>,
    /// Print the results as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    recovery: RecoveryArgs,
}

/// The cluster that is judged.
struct Subject {
    spec: ClusterSpec,
    /// Its placement: the actual one if the cluster is real, and otherwise a calculated one.
    cluster: ClusterDescription,
    is_real: bool,
}

impl VerifyArgs {
    pub(super) fn run(&self) -> u8 {
        let report = match self.report() {
            Ok(report) => report,
            Err(error) => {
                eprintln!("{error:#}");
                return exit::USAGE;
            }
        };
        if self.json {
            println!("{:#}", report.to_json());
        } else {
            report.print();
        }
        report.exit_code()
    }

    fn report(&self) -> anyhow::Result<Report> {
        let subject = self.subject()?;
        let requirement = self.requirement(&subject.spec)?;
        let setup = self.recovery.setup(&subject.spec, requirement.failure)?;
        let runs = setup.map(|setup| self.recovery.run(setup));
        Ok(Report::new(subject, requirement, runs))
    }

    fn subject(&self) -> anyhow::Result<Subject> {
        if let Some(path) = &self.file {
            return input::read_file(path).map(Subject::real);
        }
        if self.cluster.is_some() || self.profile.is_some() {
            let address = self.cluster.as_ref().and_then(|address| address.as_deref());
            return input::ask_cluster(address, self.profile.as_deref()).map(Subject::real);
        }
        self.imagined_spec().map(Subject::imagined)
    }

    /// Returns the cluster that the options describe, unless no cluster can be like that.
    fn imagined_spec(&self) -> anyhow::Result<ClusterSpec> {
        let Self { replication, partitions, copysets_per_node, .. } = *self;
        let zone_sizes = self.imagined_zones()?;
        let nodes: usize = zone_sizes.iter().sum();
        let min_in_sync = self.min_in_sync.unwrap_or(replication.div_ceil(2));
        if !(1..=OWNERS_MAX).contains(&(replication as usize)) {
            bail!("--replication is {replication}; a topic has 1 to {OWNERS_MAX} replicas");
        }
        if replication as usize > nodes {
            bail!("--replication is {replication}, but each replica needs one of {nodes} nodes");
        }
        if !(1..=replication).contains(&min_in_sync) {
            bail!("--min-in-sync is {min_in_sync}; it must be 1 to --replication ({replication})");
        }
        if copysets_per_node > COPYSETS_PER_NODE_MAX {
            bail!("--copysets-per-node must be 0 to {COPYSETS_PER_NODE_MAX}");
        }
        let topics = vec![TopicGroup { replication, min_in_sync, partitions }];
        Ok(ClusterSpec { zone_sizes, copysets_per_node, topics })
    }

    fn imagined_zones(&self) -> anyhow::Result<Vec<usize>> {
        if !self.zone_sizes.is_empty() {
            let nodes = self.zone_sizes.iter().copied().fold(0_usize, usize::saturating_add);
            if self.zone_sizes.contains(&0) || !(NODES_MIN..=NODES_MAX).contains(&nodes) {
                bail!("--zone-sizes must each be above 0, and total {NODES_MIN} to {NODES_MAX}");
            }
            return Ok(self.zone_sizes.clone());
        }
        let Self { nodes, zones, .. } = *self;
        if nodes < NODES_MIN {
            bail!("--nodes is {nodes}; a cluster needs {NODES_MIN} nodes to survive a failure");
        }
        if nodes > NODES_MAX {
            bail!("--nodes is {nodes}; a cluster has at most {NODES_MAX} nodes");
        }
        if !(1..=nodes).contains(&zones) {
            bail!("--zones is {zones}; {nodes} nodes can be in 1 to {nodes} zones");
        }
        Ok(even_zones(nodes, zones))
    }

    /// Returns the question, unless its failure cannot happen to this cluster.
    fn requirement(&self, spec: &ClusterSpec) -> anyhow::Result<Requirement> {
        let has_zones = spec.zone_sizes.len() > 1;
        let nodes = spec.nodes();
        let default = if has_zones { Failure::Zone } else { Failure::Third };
        let failure = self.survive.unwrap_or(default);
        if failure == Failure::Zone && !has_zones {
            bail!("--survive zone needs two or more zones: one zone is the whole cluster");
        }
        if let Failure::Nodes(count) = failure
            && count > nodes
        {
            bail!("--survive is {count}, but the cluster has only {nodes} nodes");
        }
        let mut requirement = Requirement::new(failure, self.max_risk);
        if let Some(limit) = self.max_coordinator_risk {
            if limit > self.max_risk {
                bail!("--max-coordinator-risk is above --max-risk, which covers coordinators too");
            }
            requirement.max_coordinator_risk = limit;
        }
        if let Some(limit) = self.max_quorum_risk {
            requirement.max_quorum_risk = limit;
        }
        Ok(requirement)
    }
}

impl Subject {
    fn real(cluster: ClusterDescription) -> Self {
        Self { spec: ClusterSpec::of(&cluster), cluster, is_real: true }
    }

    fn imagined(spec: ClusterSpec) -> Self {
        Self { cluster: NewCluster::describe(&spec), spec, is_real: false }
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use clap::error::ErrorKind;

    use super::*;

    #[derive(Parser)]
    struct Command {
        #[command(flatten)]
        args: VerifyArgs,
    }

    fn parse(options: &str) -> Result<VerifyArgs, clap::Error> {
        let words = ["verify"].into_iter().chain(options.split(' '));
        Command::try_parse_from(words).map(|command| command.args)
    }

    fn validated(options: &str) -> anyhow::Result<(ClusterSpec, Requirement)> {
        let args = parse(options)?;
        let spec = args.imagined_spec()?;
        let requirement = args.requirement(&spec)?;
        args.recovery.setup(&spec, requirement.failure)?;
        Ok((spec, requirement))
    }

    #[test]
    fn defaults_follow_the_layout() {
        let topics = vec![TopicGroup { replication: 5, min_in_sync: 3, partitions: 60 }];
        let spec = ClusterSpec { topics, ..ClusterSpec::example(&[3, 3, 3]) };
        assert_eq!(
            validated("--nodes 9 --zones 3 --replication 5").ok(),
            Some((spec, Requirement::new(Failure::Zone, 0.0)))
        );
        let (_, requirement) = validated("--nodes 9").expect("valid options");
        assert_eq!(requirement.failure, Failure::Third);
    }

    #[test]
    fn zones_may_be_uneven_and_limits_may_differ() {
        let options = "--zone-sizes 5,3,1 --survive 2 --max-risk 25% --max-quorum-risk 0";
        let (spec, requirement) = validated(options).expect("valid options");
        assert_eq!(spec.zone_sizes, [5, 3, 1]);
        let expected = Requirement::new(Failure::Nodes(2), 0.25);
        assert_eq!(requirement, Requirement { max_quorum_risk: 0.0, ..expected });
    }

    #[test]
    fn impossible_layout_is_refused_by_its_option() {
        for options in [
            "--nodes 2",
            "--nodes 1001",
            "--simulate nodes --nodes 61",
            "--simulate nodes --partitions 1001",
            "--scenario by-zone",
            "--zones 0",
            "--zones 4",
            "--zone-sizes 1,1",
            "--zone-sizes 3,0",
            "--replication 0",
            "--replication 4",
            "--replication 6 --nodes 9",
            "--min-in-sync 0",
            "--min-in-sync 4",
            "--copysets-per-node 100",
            "--survive zone",
            "--survive 4",
            "--max-coordinator-risk 1%",
        ] {
            let option = options.split(' ').next().expect("there is an option");
            let error = validated(options).expect_err(options);
            assert!(error.to_string().starts_with(option), "{options}");
        }
    }

    #[test]
    fn options_cannot_contradict_a_real_cluster() {
        for options in [
            "--file a.json --nodes 9",
            "--file a.json --cluster",
            "--cluster --replication 5",
            "--profile prod --zone-sizes 2,2",
            "--zone-sizes 2,2 --nodes 9",
            "--skip-runs --seeds 2",
        ] {
            let kind = parse(options).err().map(|error| error.kind());
            assert_eq!(kind, Some(ErrorKind::ArgumentConflict), "{options}");
        }
        assert!(parse("--cluster --survive third --skip-runs").is_ok());
    }
}
