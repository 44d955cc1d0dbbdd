//! `sprawlctl mirror`: manages the mirrors that copy topics from other clusters, and fails over.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{bail, ensure};
use clap::{Args, Subcommand};
use reqwest::Method;
use serde_json::{Map, Value, json};
use sprawl_core::ids::TopicName;
use sprawl_server_formats::duration;

use crate::client::{Client, RequestError};
use crate::output::{self, Format, plain, row};
use crate::{input_file, models, show, units, values};

/// The time that a node may need to make topics writable, or to undo a failed switchover.
const PROMOTION_WAIT: Duration = Duration::from_mins(5);
/// The time that a node may need for a failback, which may copy diverged messages.
const FAILBACK_WAIT: Duration = Duration::from_hours(1);

/// The subcommands of `mirror`.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Lists the mirrors with their status and lag, or shows one with its topics; the default
    Status {
        /// The mirror
        name: Option<TopicName>,
    },
    /// Starts to copy topics from another cluster into this one
    Create(Definition),
    /// Changes the source or the topics of a mirror, and restarts it if it has failed
    Update(Change),
    /// Stops copying; the topics stay read-only
    Pause(MirrorName),
    /// Continues a mirror that is paused or has failed
    Resume(MirrorName),
    /// Makes the source's topics read-only, copies the rest, and makes the copies writable
    Promote(Promotion),
    /// Makes this cluster, the former primary, a mirror of the promoted one
    Failback(Failback),
    /// Deletes a mirror, and keeps its topics
    Delete {
        #[command(flatten)]
        mirror: MirrorName,
        /// Promote the topics by force if they have not been promoted
        #[arg(long)]
        force: bool,
    },
}

/// The mirror that a command works on.
#[derive(Debug, Args)]
pub(crate) struct MirrorName {
    /// The mirror
    name: TopicName,
}

/// The options of the connection to the source.
#[derive(Debug, Args)]
struct LinkOptions {
    /// The file in the nodes' --connector-secrets-dir that holds the token for the source, or none
    #[arg(long, value_name = "NAME", value_parser = values::text_or_none)]
    token_secret: Option<Value>,
    /// Verify the source with the CAs in this PEM file; none uses the system's
    #[arg(long, value_name = "FILE")]
    source_ca: Option<PathBuf>,
    /// The bytes per second that each node may receive, or none
    #[arg(long, value_name = "SIZE", value_parser = values::bytes_or_none)]
    rate_limit: Option<Value>,
    /// The compression on the link; zstd for a new mirror
    #[arg(long, value_name = "CODEC", value_parser = ["zstd", "none"])]
    compression: Option<String>,
}

/// The arguments of `mirror create`.
#[derive(Debug, Args)]
pub(crate) struct Definition {
    /// The name of the mirror
    name: TopicName,
    /// The URL of a node of the source cluster; repeatable
    #[arg(long, value_name = "URL", value_delimiter = ',', required = true)]
    source: Vec<String>,
    /// A topic or pattern to copy; repeatable
    #[arg(short, long, value_name = "PATTERN", value_delimiter = ',', required = true)]
    topics: Vec<String>,
    #[command(flatten)]
    link: LinkOptions,
}

/// The arguments of `mirror update`.
#[derive(Debug, Args)]
pub(crate) struct Change {
    /// The mirror
    name: TopicName,
    /// The URL of a node of the source cluster; repeatable, and replaces all URLs
    #[arg(long, value_name = "URL", value_delimiter = ',')]
    source: Vec<String>,
    /// A topic or pattern to copy; repeatable, and replaces all patterns
    #[arg(short, long, value_name = "PATTERN", value_delimiter = ',')]
    topics: Vec<String>,
    #[command(flatten)]
    link: LinkOptions,
}

/// The arguments of `mirror promote`.
#[derive(Debug, Args)]
pub(crate) struct Promotion {
    /// The mirror
    name: TopicName,
    /// Promote without the source; messages that have not been copied are then missing
    #[arg(long)]
    force: bool,
    /// Give up a planned switchover after this long, at most 1h
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = duration::parse)]
    timeout: Duration,
    /// Only compare both clusters, and fail if a switchover would leave something behind
    #[arg(long, conflicts_with = "force")]
    dry_run: bool,
    /// Switch over without the things that cannot be carried over
    #[arg(long, conflicts_with = "force")]
    allow_differences: bool,
}

/// The arguments of `mirror failback`.
#[derive(Debug, Args)]
pub(crate) struct Failback {
    /// The mirror that was promoted in the other cluster
    name: TopicName,
    /// The URL of a node of the promoted cluster; repeatable
    #[arg(long, value_name = "URL", value_delimiter = ',', required = true)]
    source: Vec<String>,
    /// Copy the messages that the promoted cluster lacks to TOPIC.diverged
    #[arg(long)]
    keep_diverged: bool,
    /// Permanently delete the messages that the promoted cluster lacks
    #[arg(long, conflicts_with = "keep_diverged")]
    discard_diverged: bool,
    #[command(flatten)]
    link: LinkOptions,
}

/// Runs a subcommand of `mirror`.
pub(crate) async fn mirror(
    client: &Client,
    command: Option<Command>,
    format: Format,
) -> anyhow::Result<bool> {
    let (method, path, body) = match command.unwrap_or(Command::Status { name: None }) {
        Command::Status { name: None } => return show::one(client, "/mirrors", list, format).await,
        Command::Status { name: Some(name) } => {
            return show::one(client, &format!("/mirrors/{name}"), describe, format).await;
        }
        Command::Promote(promotion) => return promote(client, promotion, format).await,
        Command::Failback(failback) => return fail_back(client, failback, format).await,
        Command::Delete { mirror: MirrorName { name }, force } => {
            let path = format!("/mirrors/{name}{}", if force { "?force=true" } else { "" });
            let node = client.with_retries(Duration::ZERO);
            let response = node.request(Method::DELETE, &path, None, PROMOTION_WAIT).await?;
            output::result(&response, &format!("deleted mirror {name}"), format)?;
            return Ok(true);
        }
        Command::Create(Definition { name, source, topics, link }) => {
            let mut fields = link.into_fields(source, topics)?;
            fields.insert("name".to_owned(), name.as_str().into());
            (Method::POST, "/mirrors".to_owned(), Some(Value::Object(fields)))
        }
        Command::Update(Change { name, source, topics, link }) => {
            let fields = link.into_fields(source, topics)?;
            ensure!(!fields.is_empty(), "no change was given; try --help");
            (Method::PATCH, format!("/mirrors/{name}"), Some(Value::Object(fields)))
        }
        Command::Pause(MirrorName { name }) => {
            (Method::POST, format!("/mirrors/{name}/pause"), None)
        }
        Command::Resume(MirrorName { name }) => {
            (Method::POST, format!("/mirrors/{name}/resume"), None)
        }
    };
    let node = client.retrying();
    let response = node.request(method, &path, body.as_ref(), Duration::ZERO).await?;
    output::result(&response, &summary(&models::Mirror::read(&response)), format)?;
    Ok(true)
}

impl LinkOptions {
    /// Returns the fields of a request, without those that were not given.
    fn into_fields(
        self,
        source: Vec<String>,
        topics: Vec<String>,
    ) -> anyhow::Result<Map<String, Value>> {
        let ca_pem = match self.source_ca {
            Some(file) if file.to_str().is_some_and(values::is_none) => Some(Value::Null),
            Some(file) => Some(input_file::text(&file)?.into()),
            None => None,
        };
        Ok(values::object([
            ("source", values::non_empty(source)),
            ("topics", values::non_empty(topics)),
            ("token_secret", self.token_secret),
            ("ca_pem", ca_pem),
            ("rate_limit", self.rate_limit),
            ("compression", self.compression.map(Value::from)),
        ]))
    }
}

/// Promotes a mirror, without retries: each attempt makes the source read-only for a while.
async fn promote(client: &Client, promotion: Promotion, format: Format) -> anyhow::Result<bool> {
    let Promotion { name, force, timeout, dry_run, allow_differences } = promotion;
    let body = json!({
        "force": force,
        "timeout": timeout.as_secs_f64(),
        "dry_run": dry_run,
        "allow_differences": allow_differences,
    });
    let node = client.with_retries(Duration::ZERO);
    let path = format!("/mirrors/{name}/promote");
    let result = node.request(Method::POST, &path, Some(&body), timeout + PROMOTION_WAIT).await;
    if !dry_run && matches!(result, Err(RequestError::Unreachable { .. })) {
        output::warn(&format!(
            "a promotion that has begun finishes or rolls back by itself; see \
             `sprawlctl mirror status {name}`"
        ));
    }
    let report = result?;
    if dry_run {
        if allow_differences {
            let strict = json!({"dry_run": true});
            let wait = timeout + PROMOTION_WAIT;
            let refusal = node.request(Method::POST, &path, Some(&strict), wait).await.err();
            if let Some(differences) = refusal {
                output::warn(&differences.to_string());
            }
        }
        output::result(&report, &format!("mirror {name} can switch over"), format)?;
        return Ok(true);
    }
    output::result(&report, &format!("promoted mirror {name}; its topics are writable"), format)?;
    let report = models::PromotionReport::read(&report);
    if report.topics.is_empty() {
        output::warn(&format!("mirror {name} had copied no topic"));
    }
    if format == Format::Text {
        print_missing(&report)?;
    }
    Ok(true)
}

/// Prints the offsets that a promotion may have lost, if there are any.
fn print_missing(report: &models::PromotionReport) -> anyhow::Result<()> {
    let mut rows = vec![row!["TOPIC", "PARTITION", "MAY BE MISSING FROM", "KNOWN MISSING"]];
    for topic in &report.topics {
        for partition in &topic.partitions {
            let Some(from) = partition.missing_from else { continue };
            let known = offset_range(partition.missing_from, partition.missing_until);
            rows.push(row![topic.topic, partition.partition, from, known]);
        }
    }
    if rows.len() > 1 { output::table(&rows) } else { Ok(()) }
}

/// Starts the reverse mirror. Prints the diverged ranges, also if they are the reason to refuse.
async fn fail_back(client: &Client, failback: Failback, format: Format) -> anyhow::Result<bool> {
    let Failback { name, source, keep_diverged, discard_diverged, link } = failback;
    let policy = match (keep_diverged, discard_diverged) {
        (true, _) => "keep",
        (false, true) => "discard",
        (false, false) => "refuse",
    };
    let mut fields = link.into_fields(source, Vec::new())?;
    fields.insert("diverged".to_owned(), policy.into());
    let path = format!("/mirrors/{name}/failback");
    let body = Value::Object(fields);
    let response =
        client.request(Method::POST, &path, Some(&body), FAILBACK_WAIT, Duration::ZERO).await?;
    let is_done = response.status.is_success();
    let models::FailbackReport { mirror, diverged } = models::FailbackReport::read(&response.body);
    if !is_done && diverged.is_empty() {
        bail!("{}", response.detail());
    }
    match format {
        Format::Json => output::line(&response.body.to_string())?,
        Format::Text if is_done => output::line(&summary(&mirror))?,
        Format::Text => {}
    }
    if format == Format::Text && !diverged.is_empty() {
        let titles = ["TOPIC", "PARTITION", "DIVERGED OFFSETS", "KEPT IN"];
        show::table(&diverged, &titles, |range| {
            row![range.topic, range.partition, offset_range(range.from, range.until), range.kept_in]
        })?;
    }
    ensure!(
        is_done,
        "the promoted cluster lacks these diverged messages. The topics here are now read-only, \
         and nothing was removed; repeat the command with --keep-diverged or --discard-diverged"
    );
    Ok(true)
}

fn summary(mirror: &models::Mirror) -> String {
    output::cell(&format!("mirror {} is {}", plain(&mirror.name), plain(&mirror.status)))
}

fn list(response: &Value) -> anyhow::Result<()> {
    let titles = ["MIRROR", "STATUS", "LAG", "LAG TIME", "ERROR"];
    show::table(&models::MirrorList::read(response).mirrors, &titles, |mirror| {
        let lag_time = units::known(mirror.lag_seconds, units::span);
        row![mirror.name, mirror.status, mirror.lag_messages, lag_time, mirror.error]
    })
}

fn describe(mirror: &Value) -> anyhow::Result<()> {
    let mirror = models::Mirror::read(mirror);
    output::table(&[
        row!["name", mirror.name],
        row!["status", mirror.status],
        row!["error", mirror.error],
        row!["stage", mirror.stage],
        row!["switchover_error", mirror.switchover_error],
        row!["source", mirror.source],
        row!["source_cluster", mirror.source_cluster],
        row!["topics", mirror.topics],
        row!["token_secret", mirror.token_secret],
        row!["rate_limit", mirror.rate_limit],
        row!["compression", mirror.compression],
        row!["lag_messages", mirror.lag_messages],
        row!["lag_seconds", mirror.lag_seconds],
        row!["last_contact", mirror.last_contact],
        row!["created_at", mirror.created_at],
        row!["owner", mirror.owner],
        row!["rate_quotas", mirror.rate_quotas],
    ])?;
    output::line("")?;
    let titles = ["TOPIC", "STATUS", "LAG", "LAG TIME", "ERROR"];
    show::table(&mirror.mirrored, &titles, |topic| {
        let lag_time = units::known(topic.lag_seconds, units::span);
        row![topic.topic, topic.status, topic.lag_messages, lag_time, topic.error]
    })?;
    let Some(report) = &mirror.promotion else { return Ok(()) };
    let manner = if report.forced { "by force" } else { "as planned" };
    output::line(&format!("\npromoted {manner} at {}", plain(&report.promoted_at)))?;
    print_missing(report)
}

/// Formats the offsets from `from` to below `until` as `FIRST-LAST`, or a dash if there are none.
fn offset_range(from: Option<u64>, until: Option<u64>) -> String {
    match from.zip(until) {
        Some((from, until)) if from < until => format!("{from}-{}", until - 1),
        Some(_) | None => "-".to_owned(),
    }
}
