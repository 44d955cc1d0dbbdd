//! `sprawlctl store`: shows a node's storage use by tier, and compacts its disk.

use std::time::Duration;

use clap::Subcommand;
use reqwest::Method;
use serde_json::Value;

use crate::client::Client;
use crate::output::{Format, plain};
use crate::{output, progress};

/// Interval between polls of a compaction's progress.
const LOOK: Duration = Duration::from_millis(200);
/// Time for which a request to a starting node is retried.
const PATIENCE: Duration = Duration::from_secs(10);

/// The subcommands of `store`.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Compacts the node's database to reclaim the space of deleted data, and waits for it to
    /// finish
    Compact,
}

/// Prints the node's storage use, after a compaction if one is requested.
pub(crate) async fn store(
    client: &Client,
    command: Option<Command>,
    format: Format,
) -> anyhow::Result<bool> {
    let answer = match command {
        None => client.get("/store").await?,
        Some(Command::Compact) => compact(client).await?,
    };
    match format {
        Format::Json => output::line(&answer.to_string())?,
        Format::Text => tiers(&answer)?,
    }
    Ok(true)
}

async fn compact(client: &Client) -> anyhow::Result<Value> {
    let client = client.patient(PATIENCE);
    let asked = client.ask(Method::POST, "/store/compact", None, Duration::ZERO).await?;
    let request = asked["request"].as_u64().unwrap_or_default();
    let (mut bar, mut before) = (progress::bar(0), 0);
    loop {
        let shown = client.ask(Method::GET, "/store", None, Duration::ZERO).await?;
        let number = |field: &str| shown["compaction"][field].as_u64().unwrap_or_default();
        let completed = number("completed");
        anyhow::ensure!(
            shown["node_id"] == asked["node_id"] && completed >= before,
            "node {} restarted or became unreachable during the compaction; run the command again",
            plain(&asked["node_id"])
        );
        if completed >= request {
            bar.finish_and_clear();
            return Ok(shown);
        }
        if bar.length() != Some(number("parts")) {
            bar = progress::bar(number("parts"));
        }
        bar.set_position(number("done"));
        before = completed;
        tokio::time::sleep(LOOK).await;
    }
}

fn tiers(answer: &Value) -> anyhow::Result<()> {
    let titles = ["TIER", "MESSAGES", "BYTES", "TOPICS", "OLDEST", "NEWEST"];
    let fields = ["message_count", "used_bytes", "topics", "oldest_message", "newest_message"];
    let mut rows = vec![titles.map(str::to_owned).to_vec()];
    for tier in ["memory", "disk", "cloud"] {
        let held = &answer[tier];
        if held["enabled"] == true {
            let cells = fields.map(|field| plain(&held[field]));
            rows.push([tier.to_owned()].into_iter().chain(cells).collect());
        }
    }
    output::table(&rows)
}
