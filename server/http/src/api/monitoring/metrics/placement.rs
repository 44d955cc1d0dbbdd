//! Metrics on the placement of replicas, and on the risk that a failure loses data.

use sprawl_server_service::cluster::placement::PlacementSummary;

use super::writer::{Gauge, MetricWriter};

impl MetricWriter {
    pub(super) fn placement(&mut self, summary: Option<PlacementSummary>) {
        let Some(PlacementSummary { outside_copysets, risks, .. }) = summary else { return };
        let help = "Partitions in the cluster that have yet to move into a copyset";
        self.gauge("sprawl_partitions_outside_copysets", help, outside_copysets as u64);
        let mut chances = Vec::new();
        for (failure, risk) in &risks {
            for (loss, chance) in [
                ("partition", risk.any_partition_lost),
                ("coordinator", risk.any_coordinator_lost),
                ("quorum", risk.quorum_lost),
                ("min_in_sync", risk.too_few_nodes),
            ] {
                chances.push(([("failure", failure.name()), ("loss", loss)], Gauge(chance)));
            }
        }
        let help = "Chance from 0 to 1 that a failure of several nodes causes a loss";
        self.labelled(("sprawl_loss_probability", help), chances.into_iter());
        let sizes = risks.iter().map(|(of, risk)| (of.name(), Gauge(risk.mean_lost_partitions)));
        let help = "Mean number of partitions that a failure loses if it loses any";
        self.family(("sprawl_loss_mean_partitions", help), "failure", sizes);
    }
}
