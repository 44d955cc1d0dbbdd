//! `sprawlctl clients`: lists and closes the connections of clients.

use clap::{Args, Subcommand};
use serde_json::Value;

use crate::client::Client;
use crate::output::{self, Format, plain, row};
use crate::{models, show, units, url_path};

/// The maximum number of connections that one request returns.
const PAGE_MAX: u16 = 1_000;

/// The subcommands of `clients`.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Lists the connections of all nodes, the busiest first
    List(Selection),
    /// Closes connections; their clients may connect again
    Close {
        /// The ids from the list
        #[arg(required = true, value_name = "ID", value_parser = url_path::segment)]
        ids: Vec<String>,
    },
}

/// The connections to list.
#[derive(Debug, Default, Args)]
pub(crate) struct Selection {
    /// Only the connections to the node with this name
    #[arg(long, value_name = "NAME")]
    node_id: Option<String>,
    /// Only http, sse, websocket, grpc, kafka or mqtt
    #[arg(long)]
    protocol: Option<String>,
    /// Only this principal, such as user:ada
    #[arg(long)]
    principal: Option<String>,
    /// Only this IP address or CIDR network
    #[arg(long)]
    address: Option<String>,
    /// Only client ids or user agents that contain this text
    #[arg(long, value_name = "TEXT")]
    name: Option<String>,
    /// Maximum number of rows, up to 1000 [default: 100]
    #[arg(long, value_name = "N")]
    limit: Option<u16>,
    /// List every connection, in the order of the ids
    #[arg(long, conflicts_with = "limit")]
    all: bool,
}

/// Runs a subcommand of `clients`.
pub(crate) async fn clients(
    client: &Client,
    command: Option<Command>,
    format: Format,
) -> anyhow::Result<bool> {
    match command.unwrap_or_else(|| Command::List(Selection::default())) {
        Command::List(selection) => {
            let (connections, is_complete) = selection.read(client).await?;
            print(&connections, format)?;
            Ok(is_complete)
        }
        Command::Close { ids } => {
            let mut has_closed_all = true;
            // A client that has left by itself must not keep the others connected.
            for id in ids {
                let path = url_path::build(&["clients", &id], &[]);
                let done = format!("closed connection {id}");
                if let Err(error) = show::delete(client, &path, &done, format).await {
                    output::warn(&format!("{error:#}"));
                    has_closed_all = false;
                }
            }
            Ok(has_closed_all)
        }
    }
}

impl Selection {
    /// Returns the connections, and whether only an explicit `--limit` left any out.
    async fn read(&self, client: &Client) -> anyhow::Result<(Vec<Value>, bool)> {
        let limit = self.limit.or(self.all.then_some(PAGE_MAX)).map(|limit| limit.to_string());
        let mut rows = Vec::new();
        let mut after = None::<String>;
        let mut is_complete = true;
        loop {
            let query = [
                ("node", self.node_id.as_deref()),
                ("protocol", self.protocol.as_deref()),
                ("principal", self.principal.as_deref()),
                ("address", self.address.as_deref()),
                ("name", self.name.as_deref()),
                ("sort", self.all.then_some("id")),
                ("after", after.as_deref()),
                ("limit", limit.as_deref()),
            ];
            let page = client.get(&url_path::build(&["clients"], &query)).await?;
            let page = models::ConnectionPage::read(&page);
            rows.extend(page.clients);
            let missing = plain(&page.missing_nodes);
            if !missing.is_empty() {
                output::warn(&format!("the list lacks nodes that did not respond: {missing}"));
                is_complete = false;
            }
            after = page.next;
            if after.is_none() {
                if page.total > rows.len() as u64 {
                    output::warn(&format!("{} connections match; --all lists them", page.total));
                    // With --all, the total differs only because connections come and go.
                    is_complete &= self.limit.is_some() || self.all;
                }
                return Ok((rows, is_complete));
            }
        }
    }
}

fn print(connections: &[Value], format: Format) -> anyhow::Result<()> {
    let titles = ["ID", "NODE", "PROTOCOL", "ADDRESS", "PRINCIPAL", "IN", "OUT", "AGE", "NAME"];
    show::items(connections, &titles, format, |connection: models::Connection| {
        // Anyone can choose a name, so even in a pipe it must not add a row.
        let name = plain(&connection.name).replace(char::is_control, "?");
        row![
            connection.id,
            connection.node,
            connection.protocol,
            connection.address,
            connection.principal,
            units::byte_rate(connection.received_bytes_per_second),
            units::byte_rate(connection.sent_bytes_per_second),
            units::known(connection.age, units::span),
            name
        ]
    })
}
