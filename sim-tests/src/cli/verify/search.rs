//! Finds the cheapest layout that meets a requirement.
//!
//! The cheapest has the fewest nodes, then the fewest replicas, then the fewest zones, and then the
//! smallest change of its copysets. It never has fewer nodes, replicas or zones than the present
//! one, or a lower minimum ISR, because the user may need those for other reasons.

use sprawl_core::cluster::controller::{VOTERS_MAX, voters_wanted};
use sprawl_core::cluster::metadata::NODES_MAX;
use sprawl_core::cluster::placement::{COPYSETS_PER_NODE_DEFAULT, OWNERS_MAX};
use sprawl_core::cluster::risk::{Failure, Risk};

use super::new_cluster::NewCluster;
use super::spec::ClusterSpec;
use super::verdict::{Harm, Requirement, describe_risk};
use super::wording::count;
use crate::worlds::cluster::even_zones;

/// The fewest zones that keep a majority of the voters whichever of them fails.
const ZONES_WANTED: usize = 3;
/// The size up to which a small cluster may grow: it then has all voters.
const GROWN_NODES_MIN: usize = 15;

/// A layout, with its risk in the required failure.
#[derive(Clone, Debug)]
pub(super) struct Proposal {
    pub(super) spec: ClusterSpec,
    pub(super) risk: Risk,
}

/// The result of the search.
#[derive(Clone, Debug)]
pub(super) enum Remedy {
    Cheapest(Proposal),
    /// No layout passes, not even this safest one.
    Impossible(Proposal),
}

impl Remedy {
    pub(super) fn find(present: &ClusterSpec, requirement: &Requirement) -> Self {
        let search = Search { present, requirement };
        match search.with_fewest_nodes() {
            Some(found) => Self::Cheapest(search.with_most_copysets(found)),
            None => Self::Impossible(search.safest()),
        }
    }

    /// Returns the lines of the report.
    pub(super) fn describe(&self, present: &ClusterSpec, requirement: &Requirement) -> Vec<String> {
        match self {
            Self::Cheapest(Proposal { spec, risk }) => vec![
                format!("Remedy: {}.", changes(present, spec).join(", and ")),
                format!("Cheapest layout that passes: {}.", spec.describe()),
                format!("With it, {}.", describe_risk(risk)),
            ],
            Self::Impossible(Proposal { spec, risk }) => {
                let most = nodes_max(present, requirement.failure);
                let harms = requirement.exceeded(risk);
                let reasons: Vec<String> = harms.iter().map(|harm| reason(*harm, spec)).collect();
                vec![
                    format!(
                        "No layout of {} to {most} nodes passes: {}.",
                        present.nodes(),
                        reasons.join("; ")
                    ),
                    format!("Safest layout: {}.", spec.describe()),
                    format!("With it, {}.", describe_risk(risk)),
                    "Remedy: accept that risk (--max-risk), or use three zones that fail \
                     independently and plan for the loss of one (--survive zone)."
                        .to_owned(),
                ]
            }
        }
    }
}

struct Search<'a> {
    present: &'a ClusterSpec,
    requirement: &'a Requirement,
}

impl Search<'_> {
    /// Returns the cheapest layout that passes with one copyset per node, which is the safest.
    fn with_fewest_nodes(&self) -> Option<Proposal> {
        let mut failing = self.present.nodes();
        let most = nodes_max(self.present, self.requirement.failure);
        if self.requirement.failure == Failure::Third {
            return (failing..=most).find_map(|nodes| self.cheapest_with(nodes));
        }
        if let Some(found) = self.cheapest_with(failing) {
            return Some(found);
        }
        // Against the other failures, more nodes never hurt, so a bisection finds the fewest.
        let mut best = self.cheapest_with(most)?;
        while failing + 1 < best.spec.nodes() {
            let middle = usize::midpoint(failing, best.spec.nodes());
            match self.cheapest_with(middle) {
                Some(found) => best = found,
                None => failing = middle,
            }
        }
        Some(best)
    }

    fn cheapest_with(&self, nodes: usize) -> Option<Proposal> {
        let zonings = self.zonings(nodes);
        let clusters: Vec<NewCluster> =
            zonings.iter().map(|zone_sizes| NewCluster::new(zone_sizes, 1)).collect();
        let highest = nodes.min(OWNERS_MAX) as u32;
        let lowest = self.present.lowest_replication().unwrap_or(highest).min(highest);
        for replication in lowest..=highest {
            let topics = self.present.topics_raised_to(replication);
            for (zone_sizes, cluster) in zonings.iter().zip(&clusters) {
                let risk = cluster.with_topics(&topics).risk(self.requirement.failure);
                if self.passes(&risk) {
                    let zone_sizes = zone_sizes.clone();
                    let spec = ClusterSpec { zone_sizes, copysets_per_node: 1, topics };
                    return Some(Proposal { spec, risk });
                }
            }
        }
        None
    }

    /// Returns the ways to divide the nodes among zones, the smallest change first. Random failures
    /// ignore zones, so for them the zones stay.
    fn zonings(&self, nodes: usize) -> Vec<Vec<usize>> {
        let mut zonings = vec![self.present.zones_grown_to(nodes)];
        if self.requirement.failure == Failure::Zone {
            let zones = self.present.zone_sizes.len();
            let most = zones.max(ZONES_WANTED).min(nodes);
            zonings.extend((zones..=most).map(|zones| even_zones(nodes, zones)));
            zonings.dedup();
        }
        zonings
    }

    /// Gives a layout back as many of the present copysets as still pass. With more of them, a loss
    /// is smaller, and more nodes share the work of a failed one.
    fn with_most_copysets(&self, found: Proposal) -> Proposal {
        let counts: Vec<u32> = match self.present.copysets_per_node {
            0 => vec![0, COPYSETS_PER_NODE_DEFAULT],
            present => (2..=present).rev().collect(),
        };
        for copysets_per_node in counts {
            let proposal = self.assess(ClusterSpec { copysets_per_node, ..found.spec.clone() });
            if self.passes(&proposal.risk) {
                return proposal;
            }
        }
        found
    }

    fn safest(&self) -> Proposal {
        let nodes = nodes_max(self.present, self.requirement.failure);
        let zone_sizes = self.zonings(nodes).pop().expect("the present zones are one way");
        let topics = self.present.topics_raised_to(nodes.min(OWNERS_MAX) as u32);
        self.assess(ClusterSpec { zone_sizes, copysets_per_node: 1, topics })
    }

    fn assess(&self, spec: ClusterSpec) -> Proposal {
        let risk = NewCluster::describe(&spec).risk(self.requirement.failure);
        Proposal { spec, risk }
    }

    fn passes(&self, risk: &Risk) -> bool {
        self.requirement.exceeded(risk).is_empty()
    }
}

/// Returns the size of the largest cluster that is tried.
fn nodes_max(present: &ClusterSpec, failure: Failure) -> usize {
    let nodes = present.nodes();
    let most = match failure {
        // With every third node that is added, one more fails.
        Failure::Third => nodes + 2,
        Failure::Zone | Failure::Nodes(_) => (2 * nodes).max(GROWN_NODES_MIN),
    };
    most.min(NODES_MAX)
}

/// Names the steps from one layout to another.
fn changes(present: &ClusterSpec, next: &ClusterSpec) -> Vec<String> {
    let mut steps = Vec::new();
    if next.nodes() > present.nodes() {
        steps.push(format!("add {}", count(next.nodes() - present.nodes(), "node")));
    }
    if next.zone_sizes != present.zones_grown_to(next.nodes()) {
        steps.push(format!("spread the nodes evenly over {} zones", next.zone_sizes.len()));
    }
    if let Some(replication) = next.lowest_replication()
        && next.topics != present.topics
    {
        steps.push(format!("give every topic at least {replication} replicas"));
    }
    if next.copysets_per_node != present.copysets_per_node {
        let copysets = next.copysets_per_node;
        steps.push(format!("run `sprawlctl cluster placement --copysets-per-node {copysets}`"));
    }
    if steps.is_empty() {
        // Only a real cluster can be worse than a new one with the same layout.
        steps.push(
            "keep the layout, start any nodes that are down or follow the steps in `/health`, \
             and wait until all replicas are in sync and in their copysets"
                .to_owned(),
        );
    }
    steps
}

/// Explains why the safest layout cannot make a consequence any rarer.
fn reason(harm: Harm, safest: &ClusterSpec) -> String {
    match harm {
        Harm::Partition => format!("a partition has at most {OWNERS_MAX} replicas"),
        Harm::Coordinator => format!("a coordinator has at most {OWNERS_MAX} replicas"),
        Harm::Quorum => {
            let majority = voters_wanted(safest.nodes()).div_ceil(2);
            format!("there are at most {VOTERS_MAX} voters, and {majority} of them can fail")
        }
        Harm::TooFewNodes => "too few nodes are left for the minimum ISR".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::super::spec::TopicGroup;
    use super::*;

    /// Returns the cheapest layout, after checking that it passes when it is verified itself.
    fn cheapest(present: &ClusterSpec, failure: Failure, max_risk: f64) -> ClusterSpec {
        let requirement = Requirement::new(failure, max_risk);
        let Remedy::Cheapest(Proposal { spec, .. }) = Remedy::find(present, &requirement) else {
            panic!("no layout passes");
        };
        assert!(requirement.exceeded(&NewCluster::describe(&spec).risk(failure)).is_empty());
        spec
    }

    #[test]
    fn fewer_copysets_are_cheaper_than_more_replicas() {
        let present = ClusterSpec::example(&[3, 3, 3]);
        let found = cheapest(&present, Failure::Third, 0.05);
        assert_eq!(found, ClusterSpec { copysets_per_node: 1, ..present.clone() });

        let found = cheapest(&present, Failure::Third, 0.0);
        assert_eq!(changes(&present, &found), ["give every topic at least 4 replicas"]);
    }

    #[test]
    fn scattered_replicas_get_the_default_copysets() {
        let default = ClusterSpec::example(&[3, 3, 3]);
        let present = ClusterSpec { copysets_per_node: 0, ..default.clone() };
        assert_eq!(cheapest(&present, Failure::Third, 0.08), default);
    }

    #[test]
    fn loss_of_a_zone_needs_three_of_similar_size() {
        for zone_sizes in [vec![3, 3], vec![4, 1, 1]] {
            let present = ClusterSpec::example(&zone_sizes);
            let found = cheapest(&present, Failure::Zone, 0.0);
            assert_eq!(changes(&present, &found), ["spread the nodes evenly over 3 zones"]);
        }
    }

    #[test]
    fn nodes_are_added_for_the_quorum_and_for_the_minimum_isr() {
        let found = cheapest(&ClusterSpec::example(&[6]), Failure::Nodes(3), 0.0);
        assert_eq!((found.nodes(), found.lowest_replication()), (9, Some(4)));

        let topics = vec![TopicGroup { replication: 3, min_in_sync: 3, partitions: 60 }];
        let present = ClusterSpec { topics, ..ClusterSpec::example(&[1, 1, 1]) };
        assert_eq!(changes(&present, &cheapest(&present, Failure::Zone, 0.0)), ["add 2 nodes"]);
    }

    #[test]
    fn only_the_topics_with_too_few_replicas_get_more() {
        let mut present = ClusterSpec::example(&[1, 1, 1]);
        present.topics.insert(0, TopicGroup { replication: 1, min_in_sync: 1, partitions: 2 });
        let found = cheapest(&present, Failure::Zone, 0.0);
        let raised = TopicGroup { replication: 2, ..present.topics[0] };
        assert_eq!(found.topics, [raised, present.topics[1]]);
    }

    #[test]
    fn third_of_a_large_cluster_can_always_take_the_quorum() {
        let present = ClusterSpec::example(&[33, 33, 33]);
        let requirement = Requirement::new(Failure::Third, 0.01);
        let lines = Remedy::find(&present, &requirement).describe(&present, &requirement);
        assert!(lines[0].starts_with("No layout of 99 to 101 nodes passes"), "{lines:?}");
        assert!(lines[0].contains("at most 11 voters, and 6 of them"), "{lines:?}");
    }
}
