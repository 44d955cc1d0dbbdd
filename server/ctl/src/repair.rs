//! `sprawlctl store damage`, `scrub` and `salvage`.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};
use reqwest::Method;
use serde_json::{Value, json};
use sprawl_io::data_dir::{DataDir, IDENTITY_FILE};
use sprawl_io::storage::rocks::RocksOptions;

use crate::client::Client;
use crate::models;
use crate::output::{self, Format, plain, row};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The most polls for which a scrub waits for the repairs that it has caused.
const REPAIR_POLLS_MAX: u32 = 150;
/// The longest time that a node works on a salvage before it responds.
const SALVAGE_WAIT: Duration = Duration::from_secs(25);

/// The arguments of `store salvage`.
#[derive(Debug, clap::Args)]
pub(crate) struct SalvageArguments {
    /// The topic of the lost entries, on a running node
    #[arg(requires = "entries", required_unless_present_any = ["data_dir", "dry_run"])]
    topic: Option<String>,
    /// Their partition
    #[arg(long, value_name = "NUMBER", default_value_t = 0, requires = "topic")]
    partition: u32,
    /// The entries to give up, as `store damage` names them
    #[arg(long, value_name = "FIRST-LAST", requires = "topic")]
    entries: Option<String>,
    /// Repair the data directory of a node that does not start
    #[arg(long, value_name = "DIR", conflicts_with = "topic")]
    data_dir: Option<PathBuf>,
    /// The number of lost writes to accept, as the dry run names it
    #[arg(long, value_name = "COUNT", requires = "data_dir", conflicts_with = "topic")]
    accept_lost_writes: Option<String>,
    /// Show what would be lost, and change nothing
    #[arg(long)]
    dry_run: bool,
}

/// Prints the node's damage. Returns whether there is none.
pub(crate) async fn damage(client: &Client, format: Format) -> anyhow::Result<bool> {
    print_damage(&client.get("/store/damage").await?, format)
}

/// Runs a pass of the scrubber, and prints the damage that is left after it.
pub(crate) async fn scrub(client: &Client, format: Format) -> anyhow::Result<bool> {
    let started = client
        .with_retries(Duration::ZERO)
        .request(Method::POST, "/store/scrub", None, Duration::ZERO)
        .await?;
    let started = models::StartedPass::read(&started);
    let mut repair_polls = 0..REPAIR_POLLS_MAX;
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let response = client.get("/store/damage").await?;
        let report = models::Damage::read(&response);
        ensure!(
            report.node_id == started.node_id && report.scrubber.requested >= started.request,
            "node {} restarted or became unreachable during the pass; run the command again",
            plain(&started.node_id)
        );
        if report.scrubber.completed < started.request {
            continue;
        }
        let is_repairing =
            report.replicas.iter().any(|replica| replica.entries > replica.unavailable);
        if !is_repairing || repair_polls.next().is_none() {
            return print_damage(&response, format);
        }
    }
}

fn print_damage(response: &Value, format: Format) -> anyhow::Result<bool> {
    let report = models::Damage::read(response);
    let mut rows =
        vec![["TOPIC", "PARTITION", "STATE", "ENTRIES", "DETAIL"].map(str::to_owned).to_vec()];
    for replica in &report.replicas {
        let offline = if replica.offline { ", offline" } else { "" };
        for loss in &replica.lost {
            let state = format!("lost{offline}");
            rows.push(row![
                replica.topic,
                replica.partition,
                state,
                loss.entries,
                loss.description
            ]);
        }
        if replica.lost.is_empty() {
            let state = match (replica.entries, replica.unavailable) {
                (Some(0), _) => "unrecovered",
                (_, Some(0)) => "repairing",
                (_, _) => "waiting",
            };
            let state = format!("{state}{offline}");
            rows.push(row![replica.topic, replica.partition, state, "-", replica.reason]);
        }
    }
    let is_intact = rows.len() == 1;
    let summary = format!(
        "node {}: {}; {} entries repaired and {} passes of the scrubber since its start",
        plain(&report.node_id),
        if is_intact { "no known damage" } else { "damaged" },
        json!(report.repaired_entries),
        json!(report.scrubber.passes)
    );
    output::result(response, &summary, format)?;
    if !is_intact && matches!(format, Format::Text) {
        output::table(&rows)?;
    }
    Ok(is_intact)
}

pub(crate) async fn salvage(
    client: &Client,
    arguments: SalvageArguments,
    format: Format,
) -> anyhow::Result<bool> {
    let SalvageArguments { topic, partition, entries, data_dir, accept_lost_writes, dry_run } =
        arguments;
    if let Some(path) = data_dir {
        return salvage_directory(&path, accept_lost_writes.as_deref(), dry_run, format)
            .map(|()| true);
    }
    let Some(topic) = topic else { return damage(client, format).await.map(|_| true) };
    let body =
        json!({"topic": topic, "partition": partition, "entries": entries, "dry_run": dry_run});
    let loss = client
        .with_retries(Duration::ZERO)
        .request(Method::POST, "/store/salvage", Some(&body), SALVAGE_WAIT)
        .await?;
    let verb = if dry_run { "would give up" } else { "gave up" };
    let description = plain(&models::Loss::read(&loss).description);
    let text = format!("{verb} {description} of {topic}/{partition}");
    output::result(&loss, &text, format).map(|()| true)
}

fn salvage_directory(
    path: &Path,
    accepted: Option<&str>,
    is_dry_run: bool,
    format: Format,
) -> anyhow::Result<()> {
    let at = path.display();
    ensure!(path.join(IDENTITY_FILE).is_file(), "{at} is not a node's data directory");
    let directory = DataDir::open(path, RocksOptions::default())?;
    let Some(plan) = directory.plan_salvage().with_context(|| format!("cannot salvage {at}"))?
    else {
        return output::result(&json!({"problem": null}), "there is nothing to salvage", format);
    };
    let lost = plan.lost_writes.map_or("unknown".to_owned(), |count| count.to_string());
    let report = json!({
        "problem": plan.problem,
        "rebuilds_index": plan.rebuilds_index(),
        "damaged_files": plan.damaged_files,
        "lost_writes": plan.lost_writes,
        "applied": !is_dry_run,
    });
    let mut lines = vec![format!("problem: {}", plan.problem), format!("lost writes: {lost}")];
    lines.extend(plan.damaged_files.iter().map(|name| format!("missing or cut short: {name}")));
    if plan.rebuilds_index() {
        lines.push("the index is rebuilt from its copy".to_owned());
    }
    if is_dry_run {
        lines.push("this was a dry run".to_owned());
    } else {
        ensure!(
            accepted.unwrap_or("0") == lost,
            "lost writes: {lost}. They may include acknowledged messages. If other nodes have the \
             data, start this one with an empty directory instead; if not, repeat the command with \
             --accept-lost-writes {lost}"
        );
        plan.apply()?;
        lines.push("salvaged; start the node, and run `sprawlctl store scrub`".to_owned());
    }
    match format {
        Format::Json => output::line(&report.to_string()),
        Format::Text => lines.iter().try_for_each(|line| output::line(line)),
    }
}
