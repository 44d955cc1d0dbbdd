//! `sprawlctl store`: shows a node's storage use by tier, and compacts its disk.

use std::time::Duration;

use clap::Subcommand;
use reqwest::Method;
use serde_json::Value;

use crate::client::Client;
use crate::output::{Format, plain, row};
use crate::{models, output, progress, repair};

/// Interval between polls of a compaction's progress.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Time for which a request to a starting node is retried.
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);

/// The subcommands of `store`.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Rewrites the node's files to reclaim the space of deleted data, and waits for it to finish
    Compact,
    /// Lists the node's unreadable entries; exits with 1 if there are any
    Damage,
    /// Verifies all entries of the node now, and lists the damage that is left
    Scrub,
    /// Accepts the loss of entries without a copy, or repairs a stopped node's data directory
    Salvage(repair::SalvageArguments),
}

/// Prints the node's storage use, after a compaction if one is requested.
pub(crate) async fn store(
    client: &Client,
    command: Option<Command>,
    format: Format,
) -> anyhow::Result<bool> {
    let response = match command {
        None => client.get("/store").await?,
        Some(Command::Compact) => compact(client).await?,
        Some(Command::Damage) => return repair::damage(client, format).await,
        Some(Command::Scrub) => return repair::scrub(client, format).await,
        Some(Command::Salvage(arguments)) => {
            return repair::salvage(client, arguments, format).await;
        }
    };
    match format {
        Format::Json => output::line(&response.to_string())?,
        Format::Text => {
            let store = models::Store::read(&response);
            print_tiers(&store)?;
            print_segment_files(&store.segment_files)?;
        }
    }
    Ok(true)
}

async fn compact(client: &Client) -> anyhow::Result<Value> {
    let client = client.with_retries(RETRY_TIMEOUT);
    let started = client.request(Method::POST, "/store/compact", None, Duration::ZERO).await?;
    let started = models::StartedPass::read(&started);
    let request = started.request.unwrap_or_default();
    let mut bar = progress::bar(0);
    let mut before = 0;
    loop {
        let status = client.request(Method::GET, "/store", None, Duration::ZERO).await?;
        let store = models::Store::read(&status);
        let models::Compaction { done, parts, completed } = store.compaction;
        anyhow::ensure!(
            store.node_id == started.node_id && completed >= before,
            "node {} restarted or became unreachable during the compaction; run the command again",
            plain(&started.node_id)
        );
        if completed >= request {
            bar.finish_and_clear();
            return Ok(status);
        }
        if bar.length() != Some(parts) {
            bar = progress::bar(parts);
        }
        bar.set_position(done);
        before = completed;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn print_tiers(store: &models::Store) -> anyhow::Result<()> {
    let titles = ["TIER", "MESSAGES", "BYTES", "TOPICS", "OLDEST", "NEWEST"];
    let mut rows = vec![titles.map(str::to_owned).to_vec()];
    for (name, tier) in [("memory", &store.memory), ("disk", &store.disk), ("cloud", &store.cloud)]
    {
        if tier.enabled {
            rows.push(row![
                name,
                tier.message_count,
                tier.used_bytes,
                tier.topics,
                tier.oldest_message,
                tier.newest_message
            ]);
        }
    }
    output::table(&rows)
}

fn print_segment_files(files: &models::SegmentFiles) -> anyhow::Result<()> {
    output::line("")?;
    output::table(&[
        row!["SEGMENT FILES", "BYTES", "LIVE", "WRITTEN", "CLEANED"],
        row![files.count, files.bytes, files.live_bytes, files.written_bytes, files.cleaned_bytes],
    ])
}
