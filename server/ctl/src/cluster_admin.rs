//! `sprawlctl cluster`: removes nodes, rebalances partitions, shows the risks of their placement,
//! sets defaults, and recovers from the loss of a quorum.

use std::time::Duration;

use anyhow::Context as _;
use clap::Subcommand;
use reqwest::{Method, Url};

use crate::client::Client;
use crate::output::{Format, plain, row};
use crate::{defaults, models, output, placement, recover, show};

/// The subcommands of `cluster`.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Removes the node given by --nodes from its cluster permanently, after moving its partitions
    Leave {
        /// Leave as soon as other nodes also have this node's data
        #[arg(long)]
        at_once: bool,
    },
    /// Removes a node from the cluster permanently, such as one that will not come back
    Decommission {
        /// The node's name or disk id
        node: String,
        /// Remove the node as soon as other nodes also have its data. A node known to be down is
        /// removed immediately, and data that only it holds is lost
        #[arg(long)]
        at_once: bool,
    },
    /// Moves replicas and partition leadership to less loaded nodes, and shows the distribution
    Rebalance,
    /// Shows the chance that a failure of several nodes loses data, or sets the number of copysets
    Placement(placement::Arguments),
    /// Shows or changes the default settings of topics and consumer groups
    Defaults(Box<defaults::Arguments>),
    /// Rebuilds the cluster from one node's data directory after a majority of the voters is lost
    Recover(recover::Arguments),
}

/// Runs a subcommand of `cluster`. Returns whether the change was made.
pub(crate) async fn run(client: &Client, command: Command, format: Format) -> anyhow::Result<bool> {
    let is_forced = matches!(command, Command::Decommission { at_once: true, .. });
    let (path, at_once) = match command {
        Command::Leave { at_once } => {
            // With several nodes, a retry could go to another node and remove that one too.
            anyhow::ensure!(
                client.nodes().len() == 1,
                "`cluster leave` removes the node that receives the request; give exactly one \
                 with --nodes, or use `cluster decommission NODE`"
            );
            ("/cluster/leave".to_owned(), at_once)
        }
        Command::Decommission { node, at_once } => {
            let mut url =
                Url::parse("http://node/cluster/nodes").context("cannot build the request URL")?;
            if let Ok(mut path) = url.path_segments_mut() {
                path.push(&node).push("decommission");
            }
            (url.path().to_owned(), at_once)
        }
        Command::Rebalance => return rebalance(client, format).await,
        Command::Placement(arguments) => {
            return placement::run(&client.retrying(), arguments, format).await;
        }
        Command::Defaults(arguments) => {
            return defaults::run(&client.retrying(), *arguments, format).await;
        }
        Command::Recover(arguments) => return recover::run(arguments, format).await,
    };
    let path = format!("{path}?at_once={at_once}");
    let response = client.retrying().request(Method::POST, &path, None, Duration::ZERO).await?;
    let departure = models::Departure::read(&response);
    output::line(&match format {
        Format::Json => response.to_string(),
        Format::Text if is_forced && departure.waits => format!(
            "{} is not known to be down, so it will leave once other nodes have its data. To \
             abandon that data, repeat the command after the node has been down for a few \
             seconds",
            plain(&departure.node_id)
        ),
        Format::Text => {
            let node = plain(&departure.node_id);
            format!("{node} is leaving; `sprawlctl nodes` lists it until it has left")
        }
    })?;
    Ok(true)
}

async fn rebalance(client: &Client, format: Format) -> anyhow::Result<bool> {
    let client = client.retrying();
    let response = client.request(Method::POST, "/cluster/rebalance", None, Duration::ZERO).await?;
    match format {
        Format::Json => output::line(&response.to_string())?,
        Format::Text => {
            let titles = ["NODE", "PARTITIONS", "LEADS"];
            let balance = models::Balance::read(&response);
            show::table(&balance.nodes, &titles, |node| {
                row![node.node_id, node.partitions, node.leads]
            })?;
            output::line(&plain(&balance.status))?;
        }
    }
    Ok(true)
}
