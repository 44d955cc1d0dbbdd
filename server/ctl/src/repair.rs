//! `sprawlctl store damage`, `scrub` and `salvage`.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};
use reqwest::Method;
use serde_json::{Value, json};
use sprawl_io::data_dir::{DataDir, IDENTITY_FILE};
use sprawl_io::storage::rocks::RocksOptions;

use crate::client::Client;
use crate::output::{self, Format, plain};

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
    let mut repair_polls = 0..REPAIR_POLLS_MAX;
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let report = client.get("/store/damage").await?;
        let has_reached =
            |field: &str| report["scrubber"][field].as_u64() >= started["request"].as_u64();
        ensure!(
            report["node_id"] == started["node_id"] && has_reached("requested"),
            "node {} restarted or became unreachable during the pass; run the command again",
            plain(&started["node_id"])
        );
        let is_repairing = |it: &Value| it["entries"].as_u64() > it["unavailable"].as_u64();
        let waits = report["replicas"].as_array().is_some_and(|all| all.iter().any(is_repairing));
        if has_reached("completed") && !(waits && repair_polls.next().is_some()) {
            return print_damage(&report, format);
        }
    }
}

fn print_damage(report: &Value, format: Format) -> anyhow::Result<bool> {
    let list = |value: &Value| value.as_array().cloned().unwrap_or_default();
    let mut rows =
        vec![["TOPIC", "PARTITION", "STATE", "ENTRIES", "DETAIL"].map(str::to_owned).to_vec()];
    for replica in list(&report["replicas"]) {
        let mut add = |state: &str, entries: &Value, detail: &Value| {
            let state =
                format!("{state}{}", if replica["offline"] == true { ", offline" } else { "" });
            let topic = plain(&replica["topic"]);
            let partition = plain(&replica["partition"]);
            rows.push(vec![topic, partition, state, plain(entries), plain(detail)]);
        };
        let lost = list(&replica["lost"]);
        lost.iter().for_each(|run| add("lost", &run["entries"], &run["description"]));
        if lost.is_empty() {
            let state = match (replica["entries"].as_u64(), replica["unavailable"].as_u64()) {
                (Some(0), _) => "unrecovered",
                (_, Some(0)) => "repairing",
                (_, _) => "waiting",
            };
            add(state, &Value::Null, &replica["reason"]);
        }
    }
    let is_intact = rows.len() == 1;
    let summary = format!(
        "node {}: {}; {} entries repaired and {} passes of the scrubber since its start",
        plain(&report["node_id"]),
        if is_intact { "no known damage" } else { "damaged" },
        report["repaired_entries"],
        report["scrubber"]["passes"]
    );
    output::result(report, &summary, format)?;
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
    let text = format!("{verb} {} of {topic}/{partition}", plain(&loss["description"]));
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
    lines.extend(plan.rebuilds_index().then(|| "the index is rebuilt from its copy".to_owned()));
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
