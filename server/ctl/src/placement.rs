//! `sprawlctl cluster placement`: shows the risk that a failure loses data, and sets the number of
//! copysets.

use std::time::Duration;

use clap::Args;
use reqwest::Method;
use serde_json::{Value, json};

use crate::client::RetryingClient;
use crate::output::{Format, plain, row};
use crate::{models, output, show, units};

const PATH: &str = "/cluster/placement";

/// The arguments of `cluster placement`.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// Put each node into this many copysets of each replication factor; 0 places replicas on any
    /// nodes. Partitions then move gradually
    #[arg(long, value_name = "COUNT")]
    copysets_per_node: Option<u32>,
    /// Also show the risk that this many random nodes fail
    #[arg(long, value_name = "COUNT")]
    failed_nodes: Option<u32>,
}

/// Makes the given change, and prints the placement.
pub(crate) async fn run(
    node: &RetryingClient,
    arguments: Arguments,
    format: Format,
) -> anyhow::Result<bool> {
    let path = match arguments.failed_nodes {
        Some(count) => format!("{PATH}?failed_nodes={count}"),
        None => PATH.to_owned(),
    };
    // This comes first, so that a command with a wrong --failed-nodes changes nothing.
    let mut placement = node.request(Method::GET, &path, None, Duration::ZERO).await?;
    if let Some(count) = arguments.copysets_per_node {
        let change = json!({ "copysets_per_node": count });
        node.request(Method::PATCH, PATH, Some(&change), Duration::ZERO).await?;
        placement = node.request(Method::GET, &path, None, Duration::ZERO).await?;
    }
    show::print(&placement, print_tables, format)
}

fn print_tables(response: &Value) -> anyhow::Result<()> {
    let placement = models::ReplicaPlacement::read(response);
    output::table(&[
        row!["copysets per node", placement.copysets_per_node],
        row!["replica sets in use", placement.replica_sets.len()],
        row!["partitions outside copysets", placement.partitions_outside_copysets],
    ])?;
    if placement.copysets_pending {
        output::line("a change is in progress: the controller has yet to make the new copysets")?;
    }
    output::line("")?;
    let titles = [
        "FAILURE",
        "NODES",
        "PARTITION LOST",
        "COORDINATOR LOST",
        "QUORUM LOST",
        "TOO FEW NODES",
        "MEAN LOSS",
        "WORST LOSS",
    ];
    show::table(&placement.risks, &titles, |risk| {
        row![
            risk.failure,
            risk.failed_nodes,
            chance(risk.any_partition_lost),
            chance(risk.any_coordinator_lost),
            chance(risk.quorum_lost),
            chance(risk.too_few_nodes),
            loss(risk.mean_lost_partitions, risk.mean_lost_bytes),
            loss(risk.worst_lost_partitions, risk.worst_lost_bytes)
        ]
    })?;
    for risk in placement.risks.iter().filter(|risk| risk.sampled) {
        let failure = plain(&risk.failure);
        output::line(&format!("the losses for '{failure}' are estimated from a sample"))?;
    }
    Ok(())
}

/// Formats a chance as a percentage. A small one does not round to 0.
fn chance(value: Option<f64>) -> String {
    units::known(value, |value| format!("{}%", units::number(100.0 * value)))
}

/// Formats the size of a loss, or a dash if none is possible.
fn loss(partitions: Option<f64>, bytes: Option<f64>) -> String {
    units::known(partitions.filter(|count| *count > 0.0), |count| {
        let count = units::number(count);
        let noun = if count == "1" { "partition" } else { "partitions" };
        match bytes {
            Some(bytes) => format!("{count} {noun}, {}", units::size(bytes)),
            None => format!("{count} {noun}, size unknown"),
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_chance_is_not_printed_as_zero() {
        let printed = [0.0, 1e-9, 6.0 / 84.0, 1.0].map(|value| chance(Some(value)));
        assert_eq!(printed, ["0%", "1.00e-7%", "7.14%", "100%"]);
    }

    #[test]
    fn loss_has_its_bytes_if_they_are_known() {
        assert_eq!(loss(Some(2.5), Some(2048.0)), "2.5 partitions, 2.0 KiB");
        assert_eq!(loss(Some(1.0), None), "1 partition, size unknown");
        assert_eq!(loss(Some(0.0), Some(0.0)), "-");
    }
}
