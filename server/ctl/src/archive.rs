//! `sprawlctl archive` and `sprawlctl restore`: list, verify and restore the archives that clusters
//! keep in the object store.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use clap::Subcommand;
use indicatif::ProgressBar;
use reqwest::Method;
use serde_json::{Value, json};
use sprawl_server_formats::duration;

use crate::backup::restore::Options;
use crate::backup::{self, Address};
use crate::client::{Client, RetryingClient};
use crate::output::{Format, plain, row};
use crate::restore_catalog::restore_catalog;
use crate::restore_copy::await_copies;
use crate::{models, output, show};

/// Time that a node may take to scan all objects of a topic.
const SCAN_TIMEOUT: Duration = Duration::from_secs(600);

/// The subcommands of `archive`.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Switches the cluster to the node's object store after the store was emptied or replaced.
    /// Data that exists only in the old store is no longer read
    Adopt,
    /// Reads a cluster's whole archive and checks its integrity
    Verify {
        /// The cluster whose archive to verify; defaults to the node's own
        #[arg(long, value_name = "ID")]
        cluster: Option<String>,
        /// The topics to verify; defaults to all
        #[arg(value_name = "TOPIC")]
        topics: Vec<String>,
    },
}

/// The arguments of `restore`.
#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    /// Restore this backup: the whole cluster with its users, or only the named topics
    #[arg(long, value_name = "NAME", value_parser = crate::url_path::segment)]
    #[arg(conflicts_with_all = ["lost", "access", "catalog", "until", "archive"])]
    backup: Option<String>,
    /// s3://BUCKET/PREFIX, or a folder on the node; defaults to the object store
    #[arg(long, value_name = "LOCATION", requires = "backup")]
    location: Option<String>,
    /// Give the one restored topic this name
    #[arg(long = "as", value_name = "TOPIC", requires_all = ["backup", "topics"])]
    rename: Option<String>,
    /// Use only the archive, even if a backup is as new
    #[arg(long)]
    archive: bool,
    /// Read the archive, or the named backup, and report missing or damaged data; restore nothing
    #[arg(long)]
    check: bool,
    /// Restore this cluster's lost partitions, which no disk holds any more
    #[arg(long, conflicts_with_all = ["check", "from", "retention"])]
    lost: bool,
    /// Restore the ACLs, roles, users, API tokens and quotas, instead of topics
    #[arg(long, conflicts_with_all = ["check", "lost", "retention", "topics"])]
    access: bool,
    /// Restore only the schemas, functions, jobs and connectors
    #[arg(long, conflicts_with_all = ["check", "lost", "access", "retention", "topics"])]
    catalog: bool,
    /// Restore only the messages stored at or before this time, such as 2026-01-01T12:00:00Z
    #[arg(long, value_name = "TIME", value_parser = checked_time)]
    #[arg(conflicts_with_all = ["check", "lost", "access"])]
    until: Option<String>,
    /// The cluster to restore from; optional if only one other cluster has an archive
    #[arg(long, value_name = "ID")]
    from: Option<String>,
    /// The retention of the restored topics, which counts from the restore; defaults to the
    /// archived setting
    #[arg(long, value_name = "SPAN")]
    retention: Option<String>,
    /// The topics to restore; defaults to all, with the schemas, functions, jobs and connectors
    #[arg(value_name = "TOPIC")]
    topics: Vec<String>,
}

/// Checks a time, and keeps its text for the node.
fn checked_time(text: &str) -> Result<String, duration::InvalidTime> {
    duration::parse_time(text).map(|_| text.to_owned())
}

/// Runs a subcommand of `archive`, or lists the archives if there is none.
pub(crate) async fn archive(
    client: &Client,
    command: Option<Command>,
    format: Format,
) -> anyhow::Result<bool> {
    let client = client.retrying();
    if matches!(command, Some(Command::Adopt)) {
        let adopted =
            client.request(Method::POST, "/store/archives/adopt", None, SCAN_TIMEOUT).await?;
        let cluster = plain(&models::Adopted::read(&adopted).cluster_id);
        let done = format!("cluster {cluster} now archives to this object store");
        output::result(&adopted, &done, format)?;
        return Ok(true);
    }
    let archives = list_archives(&client).await?;
    match command {
        None | Some(Command::Adopt) => print_archives(&archives, format),
        Some(Command::Verify { cluster, topics }) => {
            let archive = select_archive(&archives, cluster.as_deref(), true)?;
            verify(&client, &archive, &topics, format).await
        }
    }
}

/// Restores from backups and from an archive. Returns whether everything was restored.
pub(crate) async fn restore(
    client: &Client,
    arguments: Arguments,
    format: Format,
) -> anyhow::Result<bool> {
    let Arguments { check, lost, access, catalog, archive, ref from, ref topics, .. } = arguments;
    let client = client.retrying();
    let mut options =
        Options { retention: arguments.retention.as_deref(), has_access: true, format };
    if let Some(name) = arguments.backup.clone() {
        let address = Address { name, location: arguments.location.clone(), cluster: from.clone() };
        if check {
            return backup::verify(&client, &address, format).await;
        }
        ensure!(arguments.rename.is_none() || topics.len() == 1, "--as needs exactly one topic");
        let renamed =
            |topic: &String| (topic.clone(), arguments.rename.as_ref().unwrap_or(topic).clone());
        let topics: Vec<_> = topics.iter().map(renamed).collect();
        return backup::restore::restore(&client, &address, &topics, options).await;
    }
    if check || lost || access || catalog || archive {
        return restore_archive(&client, &arguments, &BTreeMap::new(), format).await;
    }
    let question = json!({"cluster_id": from, "topics": topics, "until": arguments.until});
    let plan = backup::restore::plan(&client, &question).await?;
    // The archive knows of later revocations, so `--access` is the safer source.
    options.has_access = plan.has_archive == Some(false);
    let is_complete = backup::restore::follow_plan(&client, &plan, options).await?;
    if !is_complete && plan.backup.is_some() && plan.has_archive == Some(true) {
        output::warn("to continue a restore that began with --archive, repeat it with --archive");
    }
    let left: Vec<_> = topics.iter().filter(|topic| !plan.topics.contains_key(*topic)).collect();
    if plan.backup.is_some() || !topics.is_empty() && left.is_empty() {
        return Ok(is_complete);
    }
    if plan.has_archive == Some(true) {
        return Ok(restore_archive(&client, &arguments, &plan.topics, format).await? && is_complete);
    }
    left.iter()
        .for_each(|topic| output::warn(&format!("no archive or backup has topic '{topic}'")));
    if topics.is_empty() {
        output::warn(
            "no archive is left; schemas, jobs and users need a backup and an empty cluster",
        );
    }
    Ok(false)
}

/// Restores from an archive, except for the topics that are keys of `restored`.
async fn restore_archive(
    client: &RetryingClient,
    arguments: &Arguments,
    restored: &BTreeMap<String, String>,
    format: Format,
) -> anyhow::Result<bool> {
    let Arguments { check, lost, access, catalog, ref from, ref until, ref topics, .. } =
        *arguments;
    let archives = list_archives(client).await?;
    let archive = &select_archive(&archives, from.as_deref(), lost)?;
    if check {
        return verify(client, archive, topics, format).await;
    }
    if access {
        return restore_access(client, archive, format).await;
    }
    let mut copying = Vec::new();
    let mut is_complete = catalog
        || restore_topics(client, archive, restored, arguments, &mut copying, format).await?;
    if catalog || !lost && topics.is_empty() && archive.has_catalog {
        is_complete &= restore_catalog(client, archive, until.as_deref(), format).await?;
    }
    Ok(await_copies(client, copying).await? && is_complete)
}

/// Restores topics, and adds those that copy from another cluster's archive to `copying`.
async fn restore_topics(
    client: &RetryingClient,
    archive: &models::Archive,
    restored: &BTreeMap<String, String>,
    arguments: &Arguments,
    copying: &mut Vec<String>,
    format: Format,
) -> anyhow::Result<bool> {
    let Arguments { lost, ref retention, ref until, ref topics, .. } = *arguments;
    let path = "/store/archives/restore";
    let cluster = &archive.cluster_id;
    let titles = ["TOPIC", "MESSAGES", "LOST", "NEWEST", "SUBSCRIPTIONS"];
    let mut rows = vec![titles.map(str::to_owned).to_vec()];
    let mut failures = Vec::new();
    let mut notes = Vec::new();
    let archived = if lost { &archive.lost } else { &archive.topics };
    for topic in select_topics(archived, topics) {
        if restored.contains_key(&topic) {
            continue;
        }
        if !lost && topics.is_empty() && is_audit_conflict(client, &topic).await? {
            output::warn("_audit was not restored, because this cluster has its own audit log");
            continue;
        }
        let mut body = json!({"cluster_id": cluster, "topic": topic});
        for (field, value) in [("retention", retention), ("until", until)] {
            if let Some(value) = value {
                body[field] = json!(value);
            }
        }
        match client.request(Method::POST, path, Some(&body), SCAN_TIMEOUT).await {
            Ok(response) => {
                if format == Format::Json {
                    output::line(&response.to_string())?;
                }
                let result = models::RestoredTopic::read(&response);
                if !lost && let Some(count @ 1..) = result.lost {
                    failures
                        .push(format!("{topic}: at least {count} messages had not been archived"));
                }
                rows.push(row![
                    result.topic,
                    result.message_count,
                    result.lost,
                    result.newest_message,
                    result.subscriptions
                ]);
                if let Some(until) = until {
                    notes.extend(describe_cut(&result));
                    warn_if_cut_to_nothing(&result, until);
                }
                if let Some(count @ 1..) = result.aborted {
                    notes.push(format!(
                        "{topic}: {count} messages of incomplete transactions were aborted"
                    ));
                }
                if !lost {
                    copying.push(topic.clone());
                }
                for id in &result.names_taken {
                    failures.push(format!(
                        "{topic}: subscription {id} was not restored because its name is in use"
                    ));
                }
            }
            Err(failure) => failures.push(format!("{topic}: {failure}")),
        }
    }
    if format == Format::Text && rows.len() > 1 {
        output::table(&rows)?;
        notes.iter().try_for_each(|note| output::line(note))?;
        output::line(match until {
            None => "messages stored after NEWEST had not been archived and were not restored",
            Some(_) => "messages stored after NEWEST were not restored",
        })?;
    } else if format == Format::Text && failures.is_empty() && restored.is_empty() {
        output::line(if lost { "no partitions are lost" } else { "there is nothing to restore" })?;
    }
    failures.iter().for_each(|failure| output::warn(&failure.to_string()));
    Ok(failures.is_empty())
}

/// Warns of a topic whose messages are all later than `until`. The time may be a mistake, but the
/// topic may also be newer than the others, so the restore still succeeds.
fn warn_if_cut_to_nothing(result: &models::RestoredTopic, until: &str) {
    if result.message_count == Some(0) && result.left_out.is_some_and(|count| count > 0) {
        let topic = plain(&result.topic);
        output::warn(&format!(
            "topic '{topic}' was restored empty, because all of its archived messages are later \
             than {until}; to choose another time, first delete it and its subscriptions"
        ));
    }
}

/// Describes the messages that a point-in-time restore of a topic lacks, if there are any.
fn describe_cut(result: &models::RestoredTopic) -> Option<String> {
    if result.left_out == Some(0) && result.expired == Some(0) {
        return None;
    }
    let topic = plain(&result.topic);
    let later = json!(result.left_out);
    let expired = json!(result.expired);
    Some(format!(
        "{topic}: {later} later messages left out, {expired} removed by retention or a purge"
    ))
}

async fn restore_access(
    client: &RetryingClient,
    archive: &models::Archive,
    format: Format,
) -> anyhow::Result<bool> {
    let path = "/store/archives/restore-access";
    let body = json!({"cluster_id": archive.cluster_id});
    let response = client.request(Method::POST, path, Some(&body), SCAN_TIMEOUT).await?;
    let restored = models::RestoredAccess::read(&response);
    let counts = [
        ("roles", restored.roles),
        ("users", restored.users),
        ("tokens", restored.tokens),
        ("quotas", restored.quotas),
        ("acls", restored.acls),
    ];
    let counts = counts.map(|(kind, count)| format!("{kind}: {}", json!(count)));
    output::result(&response, &format!("restored {}", counts.join(", ")), format)?;
    Ok(true)
}

/// Returns whether `topic` is the audit topic, and this cluster has already created its own.
async fn is_audit_conflict(client: &RetryingClient, topic: &str) -> anyhow::Result<bool> {
    Ok(topic == "_audit" && client.find("/topics/_audit").await?.is_some())
}

async fn list_archives(client: &RetryingClient) -> anyhow::Result<Vec<Value>> {
    let response = client.request(Method::GET, "/store/archives", None, SCAN_TIMEOUT).await?;
    Ok(models::ArchiveList::read(&response).archives)
}

fn print_archives(archives: &[Value], format: Format) -> anyhow::Result<bool> {
    let titles = ["CLUSTER", "NODES", "TOPICS", ""];
    show::items(archives, &titles, format, |archive: models::Archive| {
        let own = if archive.is_own == Some(true) { "this cluster" } else { "" };
        let note = archive.problem.as_deref().unwrap_or(own);
        row![archive.cluster_id, archive.nodes, archive.topics.len(), note]
    })?;
    Ok(true)
}

/// Selects the archive of cluster `id`. Without an id, selects the node's own archive if `own` is
/// set, and otherwise the only foreign one.
fn select_archive(
    archives: &[Value],
    id: Option<&str>,
    own: bool,
) -> anyhow::Result<models::Archive> {
    let is_match = |archive: &models::Archive| match id {
        Some(id) => archive.cluster_id.as_deref() == Some(id),
        None => archive.is_own == Some(own),
    };
    let mut found = archives.iter().map(models::Archive::read).filter(is_match);
    let flag = if own { "--cluster" } else { "--from" };
    match (found.next(), found.next()) {
        (Some(only), None) => match &only.problem {
            None => Ok(only),
            Some(problem) => bail!("{problem}"),
        },
        (Some(_), Some(_)) => {
            bail!(
                "several clusters have archives; list them with `sprawlctl archive` and choose \
                 one with {flag}"
            )
        }
        (None, _) => bail!("no matching archive found; list the archives with `sprawlctl archive`"),
    }
}

/// Returns the topics that the user has named, or else all that are archived.
fn select_topics(archived: &[String], named: &[String]) -> Vec<String> {
    if named.is_empty() { archived.to_vec() } else { named.to_vec() }
}

/// Verifies the archived data of the topics. Returns whether all of it is intact.
async fn verify(
    client: &RetryingClient,
    archive: &models::Archive,
    topics: &[String],
    format: Format,
) -> anyhow::Result<bool> {
    let path = "/store/archives/check";
    let cluster = &archive.cluster_id;
    let mut rows = vec![["TOPIC", "OBJECTS", "MESSAGES", "BYTES"].map(str::to_owned).to_vec()];
    let spinner = ProgressBar::new_spinner();
    let mut problems = Vec::new();
    for topic in select_topics(&archive.topics, topics) {
        let mut sums = [0; 3];
        let mut next = json!({"cluster_id": cluster, "topic": topic});
        loop {
            let response = client.request(Method::POST, path, Some(&next), SCAN_TIMEOUT).await?;
            let check = models::ArchiveCheck::read(&response);
            for (sum, found) in sums.iter_mut().zip([check.objects, check.messages, check.bytes]) {
                *sum += found.context("the node's response lacks a count")?;
            }
            spinner.set_message(format!("{topic}: {} messages verified", sums[1]));
            spinner.tick();
            problems.extend(check.problems);
            let Some(models::CheckPosition { partition, from }) = check.next else { break };
            next = json!({"cluster_id": cluster, "topic": topic, "partition": partition,
                "from": from});
        }
        let [objects, messages, bytes] = sums;
        if format == Format::Json {
            let summary = json!({"topic": topic, "objects": objects, "messages": messages,
                "bytes": bytes});
            output::line(&summary.to_string())?;
        }
        rows.push(row![topic, objects, messages, bytes]);
    }
    spinner.finish_and_clear();
    if format == Format::Text {
        output::table(&rows)?;
    }
    problems.iter().for_each(|problem| output::warn(&problem.to_string()));
    Ok(problems.is_empty())
}
