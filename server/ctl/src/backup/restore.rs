//! The part of `sprawlctl restore` that uses backups.

use std::collections::BTreeMap;

use reqwest::Method;
use serde_json::{Value, json};

use super::{Address, REQUEST_TIMEOUT, get, operation};
use crate::client::RetryingClient;
use crate::output::{self, Format, plain, row};
use crate::{models, show};

/// The most topics in one request, whose names must fit into the record of its operation.
const TOPICS_MAX: usize = 60;

/// The choices of a restore from a backup.
#[derive(Clone, Copy)]
pub(crate) struct Options<'a> {
    pub(crate) retention: Option<&'a str>,
    /// Whether a whole cluster gets its access policy.
    pub(crate) has_access: bool,
    pub(crate) format: Format,
}

/// Asks which backups a restore should use.
pub(crate) async fn plan(
    client: &RetryingClient,
    question: &Value,
) -> anyhow::Result<models::RestorePlan> {
    let path = "/store/archives/plan-restore";
    let plan = client.request(Method::POST, path, Some(question), REQUEST_TIMEOUT).await?;
    Ok(models::RestorePlan::read(&plan))
}

/// Restores what a plan takes from backups. Returns whether nothing is missing.
pub(crate) async fn follow_plan(
    client: &RetryingClient,
    plan: &models::RestorePlan,
    options: Options<'_>,
) -> anyhow::Result<bool> {
    let mut by_backup: BTreeMap<String, Vec<(String, String)>> = BTreeMap::new();
    if let Some(name) = &plan.backup {
        by_backup.insert(name.clone(), Vec::new());
    }
    for (topic, backup) in &plan.topics {
        by_backup.entry(backup.clone()).or_default().push((topic.clone(), topic.clone()));
    }
    let mut is_complete = true;
    for (name, topics) in by_backup {
        let cluster = plan.cluster_id.clone();
        is_complete &=
            restore(client, &Address { name, location: None, cluster }, &topics, options).await?;
    }
    for problem in &plan.problems {
        output::warn(problem);
        is_complete = false;
    }
    Ok(is_complete)
}

/// Restores topics, each with its new name, or else the whole cluster. Returns whether nothing is
/// missing.
pub(crate) async fn restore(
    client: &RetryingClient,
    from: &Address,
    topics: &[(String, String)],
    options: Options<'_>,
) -> anyhow::Result<bool> {
    let path = from.path(Some("restore"));
    let mut is_complete = true;
    let parts = if topics.is_empty() { vec![topics] } else { topics.chunks(TOPICS_MAX).collect() };
    for part in parts {
        let names: Vec<_> =
            part.iter().map(|(topic, new)| json!({"topic": topic, "as": new})).collect();
        let mut body = json!({"topics": names, "access": options.has_access});
        if let Some(retention) = options.retention {
            body["retention"] = json!(retention);
        }
        let ended = operation::perform(client, Method::POST, &path, Some(&body)).await?;
        let ended = models::Operation::read(&ended);
        if operation::warn_of_failures(&ended) {
            let backup = get(client, &Address::of_operation(&ended).path(None)).await?;
            print_restored(&models::Backup::read(&backup), part, options)?;
        } else if ended.error.is_none() && part.len() != 1 {
            output::warn(&format!("whatever is not listed was restored from backup {}", from.name));
        }
        is_complete &= ended.is_complete();
    }
    Ok(is_complete)
}

fn print_restored(
    backup: &models::Backup,
    topics: &[(String, String)],
    options: Options<'_>,
) -> anyhow::Result<()> {
    let mut rows = Vec::new();
    for old in &backup.archived {
        let own = plain(&old.topic);
        let named = topics.iter().filter(|(topic, _)| *topic == own).map(|(_, new)| new);
        for name in named.chain(topics.is_empty().then_some(&own)) {
            let subscriptions =
                if *name == own { old.subscriptions.clone() } else { Some(Vec::new()) };
            rows.push(json!({
                "status": "restored", "topic": name, "message_count": old.messages, "lost": 0,
                "newest_message": old.newest_message, "subscriptions": subscriptions,
                "names_taken": [], "left_out": 0, "expired": 0, "aborted": 0,
                "backup": backup.name,
            }));
        }
    }
    let titles = ["TOPIC", "MESSAGE COUNT", "NEWEST MESSAGE", "SUBSCRIPTIONS"];
    show::items(&rows, &titles, options.format, |topic: models::RestoredTopic| {
        row![topic.topic, topic.message_count, topic.newest_message, topic.subscriptions]
    })?;
    if options.format == Format::Json {
        return Ok(());
    }
    output::line(&format!("restored backup {} of {}", plain(&backup.name), plain(&backup.time)))?;
    if topics.is_empty() {
        output::line("jobs continue from their state; connectors and mirrors are paused")?;
    }
    if topics.is_empty() && !options.has_access {
        output::line("`sprawlctl restore --access` adds the users, roles, API tokens and ACLs")?;
    }
    Ok(())
}
