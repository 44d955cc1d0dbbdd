//! `sprawlctl backup`: archives everything up to now.

use std::time::Duration;

use reqwest::Method;

use crate::client::Client;
use crate::output::{self, Format, plain};

/// Time for which the request is retried while no node completes it.
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);
/// Time that a node may take. It exceeds the node's own limit, whose error says more.
const BACKUP_TIMEOUT: Duration = Duration::from_secs(660);

/// Runs a backup, and prints its report.
pub(crate) async fn backup(client: &Client, format: Format) -> anyhow::Result<bool> {
    let client = client.with_retries(RETRY_TIMEOUT);
    let report = client.request(Method::POST, "/backup", None, BACKUP_TIMEOUT).await?;
    if format == Format::Json {
        output::line(&report.to_string())?;
        return Ok(true);
    }
    let mut rows = vec![["TOPIC", "MESSAGES", "BYTES"].map(str::to_owned).to_vec()];
    for topic in report["archived"].as_array().into_iter().flatten() {
        rows.push(["topic", "messages", "bytes"].map(|field| plain(&topic[field])).to_vec());
    }
    output::table(&rows)?;
    let kinds = ["subscriptions", "users", "schemas", "functions", "jobs", "connectors"];
    output::line(&kinds.map(|kind| format!("{kind}: {}", report[kind])).join(", "))?;
    let (cluster, time) = (plain(&report["cluster_id"]), plain(&report["time"]));
    output::line(&format!("the backup of cluster {cluster} is complete up to {time}"))?;
    Ok(true)
}
