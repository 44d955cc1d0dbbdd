//! The part of `sprawlctl restore` that restores schemas, functions, jobs and connectors.

use std::time::Duration;

use reqwest::Method;
use serde_json::json;

use crate::client::RetryingClient;
use crate::models;
use crate::output::{self, Format, plain};

/// Time that a node may take to restore a catalog.
const RESTORE_TIMEOUT: Duration = Duration::from_secs(600);

/// Restores the catalog of an archive. Returns whether nothing was refused.
pub(crate) async fn restore_catalog(
    client: &RetryingClient,
    archive: &models::Archive,
    until: Option<&str>,
    format: Format,
) -> anyhow::Result<bool> {
    let path = "/store/archives/restore-catalog";
    let body = json!({"cluster_id": archive.cluster_id, "until": until});
    let response = client.request(Method::POST, path, Some(&body), RESTORE_TIMEOUT).await?;
    let mut lines = Vec::new();
    let mut failures = Vec::new();
    let catalog = models::RestoredCatalog::read(&response);
    match catalog.schema_problem {
        Some(problem) => failures.push(problem),
        None => lines.push(format!("restored schemas: {}", json!(catalog.schemas))),
    }
    let lists = [
        ("function", &catalog.functions),
        ("job", &catalog.jobs),
        ("connector", &catalog.connectors),
    ];
    for (kind, entries) in lists {
        for entry in entries {
            let name = format!("{kind} {}", plain(&entry.name));
            match (entry.status.as_deref(), entry.detail.as_deref()) {
                (Some("restored"), None) => lines.push(format!("restored {name}")),
                (Some("restored"), Some(note)) => {
                    lines.push(format!("restored {name}, paused{}", starts(entry)));
                    lines.push(format!("  {note}"));
                }
                (Some("created_later"), _) => lines.push(format!("left out {name}: created later")),
                _ => failures.push(format!("{name} was not restored: {}", plain(&entry.detail))),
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
fn starts(entry: &models::CatalogEntry) -> String {
    let start = |one: &models::RestoredStart| {
        format!("{}/{}@{}", plain(&one.topic), json!(one.partition), json!(one.offset))
    };
    let starts: Vec<String> = entry.starts.iter().map(start).collect();
    if starts.is_empty() { String::new() } else { format!(" at {}", starts.join(" ")) }
}
