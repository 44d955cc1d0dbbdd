//! The part of `sprawlctl restore` that restores schemas, functions, jobs and connectors.

use std::time::Duration;

use reqwest::Method;
use serde_json::{Value, json};

use crate::client::RetryingClient;
use crate::output::{self, Format, plain};

/// Time that a node may take to restore a catalog.
const RESTORE_TIMEOUT: Duration = Duration::from_secs(600);
/// The lists of the response, each with the name of one of its entries.
const KINDS: [(&str, &str); 3] =
    [("functions", "function"), ("jobs", "job"), ("connectors", "connector")];

/// Restores the catalog of an archive. Returns whether nothing was refused.
pub(crate) async fn restore_catalog(
    client: &RetryingClient,
    archive: &Value,
    until: Option<&str>,
    format: Format,
) -> anyhow::Result<bool> {
    let path = "/store/archives/restore-catalog";
    let body = json!({"cluster_id": archive["cluster_id"], "until": until});
    let response = client.request(Method::POST, path, Some(&body), RESTORE_TIMEOUT).await?;
    let mut lines = Vec::new();
    let mut failures = Vec::new();
    match response["schema_problem"].as_str() {
        Some(problem) => failures.push(problem.to_owned()),
        None => lines.push(format!("restored schemas: {}", response["schemas"])),
    }
    for (list, kind) in KINDS {
        for entry in response[list].as_array().into_iter().flatten() {
            let name = format!("{kind} {}", plain(&entry["name"]));
            match (entry["status"].as_str(), entry["detail"].as_str()) {
                (Some("restored"), None) => lines.push(format!("restored {name}")),
                (Some("restored"), Some(note)) => {
                    lines.push(format!("restored {name}, paused{}", starts(entry)));
                    lines.push(format!("  {note}"));
                }
                (Some("created_later"), _) => lines.push(format!("left out {name}: created later")),
                _ => failures.push(format!("{name} was not restored: {}", plain(&entry["detail"]))),
            }
        }
    }
    match format {
        Format::Json => output::line(&response.to_string())?,
        Format::Text => lines.iter().try_for_each(|line| output::line(line))?,
    }
    failures.iter().for_each(|failure| output::warn(failure));
    Ok(failures.is_empty())
}

/// Lists the start offsets of a job or a sink as ` at TOPIC/PARTITION@OFFSET …`.
fn starts(entry: &Value) -> String {
    let start =
        |one: &Value| format!("{}/{}@{}", plain(&one["topic"]), one["partition"], one["offset"]);
    let starts: Vec<String> = entry["starts"].as_array().into_iter().flatten().map(start).collect();
    if starts.is_empty() { String::new() } else { format!(" at {}", starts.join(" ")) }
}
