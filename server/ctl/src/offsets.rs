//! `sprawlctl offsets`: shows, commits and resets the positions of consumer groups.

use std::time::Duration;

use anyhow::Context as _;
use clap::{Args, Subcommand};
use reqwest::Method;
use serde_json::{Value, json};
use sprawl_core::ids::{SubscriptionId, TopicName};

use crate::client::{Client, RetryingClient};
use crate::output::{Format, plain, row};
use crate::{models, output, show, units, values};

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
    Show(GroupTopic),
    /// Sets the next offset that a group reads from one partition; a lower offset rewinds
    Commit {
        #[command(flatten)]
        group_topic: GroupTopic,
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
        group_topic: GroupTopic,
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
struct GroupTopic {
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

impl GroupTopic {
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
    let node = client.retrying();
    let Arguments { selection, command } = arguments;
    // Ignoring `--partition` before `reset` would move all partitions.
    anyhow::ensure!(
        command.is_none() || selection.query().is_empty(),
        "--group, --topic and --partition must follow the subcommand"
    );
    let command = command.unwrap_or(Command::List(selection));
    let (method, path, body) = match command {
        Command::List(selection) => (Method::GET, format!("/offsets{}", selection.query()), None),
        Command::Show(group_topic) => (Method::GET, group_topic.path(), None),
        Command::Reset { group_topic, target } => {
            (Method::PUT, group_topic.path(), Some(target.body(None)))
        }
        Command::Commit { group_topic, partition, offset, generation, member } => {
            let GroupTopic { group, topic } = group_topic;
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
    print(&response, format)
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
    print(&node.request(Method::POST, &path, Some(&body), Duration::ZERO).await?, format)
}

/// Prints the offsets in a response. Returns whether it covers every partition.
fn print(response: &Value, format: Format) -> anyhow::Result<bool> {
    let list = models::Offsets::read(response);
    let mut partitions =
        list.offsets.or(list.partitions).context("the node's response has no offsets")?;
    // A response about one topic and group names them once.
    for one in &mut partitions {
        if one.topic.is_none() {
            one.topic.clone_from(&list.topic);
        }
        if one.group_id.is_none() {
            one.group_id.clone_from(&list.group_id);
        }
    }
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
        show::table(&partitions, &titles, |one| {
            row![
                one.group_id,
                one.topic,
                one.partition,
                one.offset,
                one.end_offset,
                one.lag,
                units::known(one.lag_seconds, units::span),
                one.in_flight,
                one.member_id
            ]
        })?;
        if let Some(lag) = &list.lag {
            let age = units::known(list.lag_seconds, units::span);
            output::line(&format!("total lag {}, at most {age} behind", plain(lag)))?;
        }
    }
    let mut is_complete = !list.truncated;
    if !is_complete {
        output::warn("the list is incomplete; narrow it with --group or --topic");
    }
    for one in partitions.iter().filter(|one| one.error.is_some()) {
        let topic = plain(&one.topic);
        let partition = plain(&one.partition);
        output::warn(&format!("{topic}/{partition}: {}", plain(&one.error)));
        is_complete = false;
    }
    Ok(is_complete)
}
