//! The judgement of a layout: the risks that make it fail, and their remedies.

use clap::ValueEnum;
use serde::Serialize;
use sprawl_core::cluster::controller::VOTERS_MAX;

use super::risk::Risk;
use crate::worlds::cluster::{Layout, Scenario};

const USE_THREE_REPLICAS: &str = "use a replication factor of 3";
const USE_THREE_ZONES: &str = "use at least three zones of similar size";

/// A failure that a layout must survive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "snake_case")]
pub(super) enum Requirement {
    /// The loss of any one zone
    Zone,
    /// The loss of any third of the nodes
    Third,
}

/// A reason why a layout does not survive a failure.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Weakness {
    pub(super) problem: String,
    pub(super) remedy: String,
}

impl Requirement {
    /// Describes the failure, to follow "survives every".
    pub(super) fn describe(self, layout: Layout) -> String {
        match self {
            Self::Zone => "loss of one zone".to_owned(),
            Self::Third => format!("loss of {} of its nodes", layout.nodes / 3),
        }
    }

    /// Returns the scenario that simulates the failure.
    pub(super) fn scenario(self) -> Scenario {
        match self {
            Self::Zone => Scenario::ByZone,
            Self::Third => Scenario::AtRandom,
        }
    }

    /// Returns the most nodes that fail.
    fn failed_nodes(self, layout: Layout) -> usize {
        match self {
            Self::Zone => layout.nodes.div_ceil(layout.zones),
            Self::Third => layout.nodes / 3,
        }
    }

    /// Returns the remedy for a failure that leaves fewer nodes than the minimum ISR.
    fn remedy_for_too_few_nodes(self, layout: Layout) -> String {
        // The quorum needs a third zone anyway, and then fewer nodes fail together.
        let zones = layout.zones.max(3);
        let left = |nodes: usize| nodes - self.failed_nodes(Layout { nodes, zones, ..layout });
        let mut needed = layout.nodes;
        while left(needed) < layout.min_in_sync as usize {
            needed += 1;
        }
        if needed == layout.nodes {
            return USE_THREE_ZONES.to_owned();
        }
        format!("lower the minimum ISR to {}, or use {needed} nodes", left(layout.nodes))
    }

    /// Returns the reasons why a layout with this risk does not survive the failure. It passes once
    /// all of their remedies are applied.
    pub(super) fn weaknesses(self, layout: Layout, risk: Risk) -> Vec<Weakness> {
        let zones = if layout.zones < 3 {
            "spread the nodes over three zones that fail independently, and plan for the loss of \
             one (--zones 3 --survive zone)"
        } else {
            "plan for the loss of one zone instead (--survive zone)"
        };
        // More than three replicas never make a layout pass: the cluster's own topics have three.
        let replicas = if self == Self::Zone || self.failed_nodes(layout) < 3 {
            USE_THREE_REPLICAS.to_owned()
        } else if layout.replication == 1 {
            format!("{USE_THREE_REPLICAS}; also {zones}")
        } else {
            zones.to_owned()
        };
        let voters = match self {
            Self::Zone => USE_THREE_ZONES.to_owned(),
            Self::Third => format!("there are at most {VOTERS_MAX} voters; {zones}"),
        };
        let nodes = self.remedy_for_too_few_nodes(layout);
        let coordinators = format!("their topics always have three replicas; {zones}");
        let all = [
            (risk.any_partition_lost, "a partition loses all of its replicas", replicas),
            (risk.any_coordinator_lost, "a coordinator loses all of its replicas", coordinators),
            (risk.quorum_lost, "the metadata loses its quorum, so nothing fails over", voters),
            (
                risk.too_few_nodes,
                "fewer nodes than the minimum ISR are left, so writes stop",
                nodes,
            ),
        ];
        let possible = all.into_iter().filter(|(probability, ..)| *probability > 0.0);
        let weakness = |(probability, what, remedy)| Weakness {
            problem: format!("in {} of such failures, {what}", percent(probability)),
            remedy,
        };
        possible.map(weakness).collect()
    }
}

/// Formats a fraction. One that is not zero never shows as zero.
pub(super) fn percent(fraction: f64) -> String {
    match fraction * 100.0 {
        0.0 => "0 %".to_owned(),
        share if share < 0.05 => "under 0.1 %".to_owned(),
        share => format!("{share:.1} %"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LAYOUT: Layout =
        Layout { nodes: 9, zones: 1, replication: 3, min_in_sync: 2, partitions: 60 };

    #[test]
    fn each_risk_has_a_remedy() {
        assert_eq!(Requirement::Third.weaknesses(LAYOUT, Risk::default()), []);
        let risk = Risk { any_partition_lost: 0.5, ..Risk::default() };
        let found = Requirement::Third.weaknesses(LAYOUT, risk);
        assert_eq!(found.len(), 1);
        assert!(found[0].problem.starts_with("in 50.0 % of such failures, a partition"));
        assert!(found[0].remedy.starts_with("spread"));
        let large = Layout { nodes: 15, ..LAYOUT };
        assert!(Requirement::Third.weaknesses(large, risk)[0].remedy.starts_with("spread"));
        let small = Layout { nodes: 3, zones: 3, min_in_sync: 3, ..LAYOUT };
        let risk = Risk { too_few_nodes: 1.0, ..Risk::default() };
        let found = Requirement::Zone.weaknesses(small, risk);
        assert_eq!(found[0].remedy, "lower the minimum ISR to 2, or use 5 nodes");
    }

    #[test]
    fn remedy_for_a_lost_partition_names_only_what_the_layout_lacks() {
        let risk = Risk { any_partition_lost: 1.0, ..Risk::default() };
        let found = Requirement::Third.weaknesses(Layout { zones: 3, ..LAYOUT }, risk);
        assert_eq!(found[0].remedy, "plan for the loss of one zone instead (--survive zone)");
        let unreplicated = Layout { replication: 1, min_in_sync: 1, ..LAYOUT };
        let found = Requirement::Third.weaknesses(unreplicated, risk);
        assert!(found[0].remedy.starts_with("use a replication factor of 3; also spread"));
    }

    #[test]
    fn minimum_isr_is_kept_if_a_third_zone_is_enough() {
        let layout = Layout { nodes: 3, zones: 2, ..LAYOUT };
        assert_eq!(Requirement::Zone.remedy_for_too_few_nodes(layout), USE_THREE_ZONES);
    }

    #[test]
    fn small_risk_is_not_shown_as_none() {
        assert_eq!([0.0, 0.000_01, 0.012].map(percent), ["0 %", "under 0.1 %", "1.2 %"]);
    }
}
