//! `sprawlctl offsets`: shows, commits and resets the positions of consumer groups.

use std::time::Duration;

use anyhow::Context as _;
use clap::{Args, Subcommand};
use reqwest::Method;
use serde_json::{Value, json};
use sprawl_core::ids::{SubscriptionId, TopicName};

use crate::client::{Client, RetryingClient};
use crate::output::{Format, plain};
use crate::{output, units, values};

/// The time for which a failed request is retried.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);

/// The arguments of `offsets`. Without a subcommand, it lists.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    #[command(flatten)]
    selection: Selection,
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Lists the offsets and lag of all groups; the default
    List(Selection),
    /// Shows a group's offset and lag in each partition of a topic, and the totals
    Show(Cursors),
    /// Sets the next offset that a group reads from one partition; a lower offset rewinds
    Commit {
        #[command(flatten)]
        cursors: Cursors,
        /// The partition number
        #[arg(long)]
        partition: u32,
        /// The next offset to read
        #[arg(long)]
        offset: u64,
        /// Fail unless this is the group's current generation
        #[arg(long)]
        generation: Option<u64>,
        /// Fail unless this member owns the partition
        #[arg(long, value_name = "ID")]
        member: Option<String>,
    },
    /// Moves a group to another position in a topic
    Reset {
        #[command(flatten)]
        cursors: Cursors,
        #[command(flatten)]
        target: Target,
    },
}

/// The filters of a list.
#[derive(Debug, Args)]
struct Selection {
    /// List only this group
    #[arg(short, long)]
    group: Option<SubscriptionId>,
    /// List only this topic
    #[arg(short, long, value_parser = TopicName::parse_any)]
    topic: Option<TopicName>,
    /// List only the partitions with this number
    #[arg(long)]
    partition: Option<u32>,
}

/// A group and one of its topics.
#[derive(Debug, Args)]
struct Cursors {
    /// The group, or a plain subscription
    #[arg(short, long)]
    group: SubscriptionId,
    /// The topic
    #[arg(short, long, value_parser = TopicName::parse_any)]
    topic: TopicName,
}

/// The position of a reset or a seek.
#[derive(Debug, Args)]
pub(crate) struct Target {
    /// The new position: earliest, latest, an offset, or an RFC 3339 time
    #[arg(long, value_name = "POSITION", value_parser = values::position)]
    to: Value,
    /// Move only in this partition
    #[arg(long)]
    partition: Option<u32>,
}

impl Cursors {
    fn path(&self) -> String {
        format!("/offsets/{}/{}", self.topic, self.group)
    }
}

impl Selection {
    fn query(&self) -> String {
        let filters = [
            self.group.as_ref().map(|group| format!("group_id={group}")),
            self.topic.as_ref().map(|topic| format!("topic={topic}")),
            self.partition.map(|partition| format!("partition={partition}")),
        ];
        let query = filters.into_iter().flatten().collect::<Vec<_>>().join("&");
        if query.is_empty() { query } else { format!("?{query}") }
    }
}

impl Target {
    fn body(self, topic: Option<&TopicName>) -> Value {
        Value::Object(values::object([
            ("to", Some(self.to)),
            ("topic", topic.map(|topic| json!(topic))),
            ("partition", self.partition.map(Value::from)),
        ]))
    }
}

/// Runs a subcommand of `offsets`. Returns whether every partition answered.
pub(crate) async fn offsets(
    client: &Client,
    arguments: Arguments,
    format: Format,
) -> anyhow::Result<bool> {
    let node = client.with_retries(RETRY_TIMEOUT);
    let Arguments { selection, command } = arguments;
    // Ignoring `--partition` before `reset` would move all partitions.
    anyhow::ensure!(
        command.is_none() || selection.query().is_empty(),
        "--group, --topic and --partition must follow the subcommand"
    );
    let command = command.unwrap_or(Command::List(selection));
    let (method, path, body, list) = match command {
        Command::List(selection) => {
            (Method::GET, format!("/offsets{}", selection.query()), None, "offsets")
        }
        Command::Show(cursors) => (Method::GET, cursors.path(), None, "partitions"),
        Command::Reset { cursors, target } => {
            (Method::PUT, cursors.path(), Some(target.body(None)), "partitions")
        }
        Command::Commit { cursors, partition, offset, generation, member } => {
            let Cursors { group, topic } = cursors;
            let body = Value::Object(values::object([
                ("topic", Some(json!(topic))),
                ("group_id", Some(json!(group))),
                ("partition", Some(partition.into())),
                ("offset", Some(offset.into())),
                ("generation", generation.map(Value::from)),
                ("member_id", member.map(Value::from)),
            ]));
            let response =
                node.request(Method::POST, "/offsets", Some(&body), Duration::ZERO).await?;
            let done = format!("committed offset {offset} of {topic}/{partition} for {group}");
            output::result(&response, &done, format)?;
            return Ok(true);
        }
    };
    let response = node.request(method, &path, body.as_ref(), Duration::ZERO).await?;
    print(&response, list, format)
}

/// Moves a subscription or group, and prints its offsets. Returns whether every partition answered.
pub(crate) async fn seek(
    node: &RetryingClient,
    id: &SubscriptionId,
    topic: Option<&TopicName>,
    target: Target,
    format: Format,
) -> anyhow::Result<bool> {
    let path = format!("/subscriptions/{id}/seek");
    let body = target.body(topic);
    print(&node.request(Method::POST, &path, Some(&body), Duration::ZERO).await?, "offsets", format)
}

/// Prints the array `list` of a response. Returns whether it covers every partition.
fn print(response: &Value, list: &str, format: Format) -> anyhow::Result<bool> {
    let partitions = response[list].as_array().context("the node's response has no offsets")?;
    // A response about one topic and group names them once.
    let field = |one: &Value, name: &str| plain(one.get(name).unwrap_or(&response[name]));
    let age = |one: &Value| units::known(&one["lag_seconds"], units::span);
    if format == Format::Json {
        output::line(&response.to_string())?;
    } else {
        let titles = [
            "GROUP",
            "TOPIC",
            "PARTITION",
            "OFFSET",
            "END",
            "LAG",
            "LAG TIME",
            "IN FLIGHT",
            "MEMBER",
        ];
        let mut rows = vec![titles.map(str::to_owned).to_vec()];
        for one in partitions {
            let mut row = vec![field(one, "group_id"), field(one, "topic")];
            row.extend(["partition", "offset", "end_offset", "lag"].map(|name| plain(&one[name])));
            row.extend([age(one), plain(&one["in_flight"]), plain(&one["member_id"])]);
            rows.push(row);
        }
        output::table(&rows)?;
        if let Some(lag) = response.get("lag") {
            output::line(&format!("total lag {}, at most {} behind", plain(lag), age(response)))?;
        }
    }
    let mut is_complete = response["truncated"] != true;
    if !is_complete {
        output::warn("the list is incomplete; narrow it with --group or --topic");
    }
    for one in partitions.iter().filter(|one| !one["error"].is_null()) {
        let topic = field(one, "topic");
        let partition = plain(&one["partition"]);
        output::warn(&format!("{topic}/{partition}: {}", plain(&one["error"])));
        is_complete = false;
    }
    Ok(is_complete)
}
