//! The judgement of a layout: the risks that make it fail, and their remedies.

use clap::ValueEnum;
use serde::Serialize;
use sprawl_core::cluster::controller::VOTERS_MAX;
use sprawl_core::cluster::placement::OWNERS_MAX;

use super::risk::Risk;
use crate::worlds::cluster::Layout;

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

    /// Returns the most nodes that fail.
    fn failed_nodes(self, layout: Layout) -> usize {
        match self {
            Self::Zone => layout.nodes.div_ceil(layout.zones),
            Self::Third => layout.nodes / 3,
        }
    }

    /// Returns the reasons why a layout with this risk does not survive the failure.
    pub(super) fn weaknesses(self, layout: Layout, risk: Risk) -> Vec<Weakness> {
        let failed = self.failed_nodes(layout);
        let zones = "spread the nodes over three zones that fail independently, and plan for the \
                     loss of one";
        let replicas = match self {
            Self::Zone => "use a replication factor of 3".to_owned(),
            // The cluster's own topics have three replicas, whatever the others have.
            Self::Third if failed < 3 => "use a replication factor of 3".to_owned(),
            Self::Third if failed < OWNERS_MAX => {
                format!("use a replication factor of {}, or {zones}", failed + 1)
            }
            Self::Third => zones.to_owned(),
        };
        let voters = match self {
            Self::Zone => "use at least three zones of similar size".to_owned(),
            Self::Third => format!("there are at most {VOTERS_MAX} voters; {zones}"),
        };
        let left = layout.nodes - failed;
        let nodes = format!("lower the minimum ISR to {left}, or add nodes");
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
        assert!(found[0].remedy.starts_with("use a replication factor of 4, or spread"));
        let large = Layout { nodes: 15, ..LAYOUT };
        assert!(Requirement::Third.weaknesses(large, risk)[0].remedy.starts_with("spread"));
        let small = Layout { nodes: 3, zones: 3, min_in_sync: 3, ..LAYOUT };
        let risk = Risk { too_few_nodes: 1.0, ..Risk::default() };
        let found = Requirement::Zone.weaknesses(small, risk);
        assert_eq!(found[0].remedy, "lower the minimum ISR to 2, or add nodes");
    }

    #[test]
    fn small_risk_is_not_shown_as_none() {
        assert_eq!([0.0, 0.000_01, 0.012].map(percent), ["0 %", "under 0.1 %", "1.2 %"]);
    }
}
