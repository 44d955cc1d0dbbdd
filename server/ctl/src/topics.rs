//! `sprawlctl topics`: lists, creates, describes, updates, resizes, purges and deletes topics.

use std::time::Duration;

use anyhow::Context as _;
use clap::{Args, Subcommand};
use reqwest::Method;
use serde_json::{Map, Value, json};
use sprawl_core::ids::TopicName;

use crate::client::Client;
use crate::deletion::{Consent, announce};
use crate::output::{Format, plain, row};
use crate::topic_limit::TopicLimit;
use crate::{models, output, show, url_path, values};

/// A topic, named by position or with `--topic` as for `publish`.
#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
pub(crate) struct TopicArgument {
    /// The topic
    #[arg(value_name = "TOPIC", value_parser = TopicName::parse_any)]
    name: Option<TopicName>,
    /// The topic, as an alternative to the positional argument
    #[arg(short, long, value_parser = TopicName::parse_any)]
    topic: Option<TopicName>,
}

impl TopicArgument {
    pub(crate) fn name(self) -> anyhow::Result<TopicName> {
        self.name.or(self.topic).context("no topic was given")
    }
}

/// The subcommands of `topics`.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Lists the topics; the default
    List,
    /// Creates a topic; fails if it exists
    Create {
        #[command(flatten)]
        topic: TopicArgument,
        /// The mapping of keys to partitions, for the life of the topic: modulo as in Kafka (the
        /// default), or range, which allows splits and merges
        #[arg(long, value_name = "MODE")]
        routing: Option<String>,
        #[command(flatten)]
        settings: Settings,
    },
    /// Shows a topic's settings and partitions
    Describe(TopicArgument),
    /// Changes the given settings of a topic and keeps the others
    Update {
        #[command(flatten)]
        topic: TopicArgument,
        #[command(flatten)]
        settings: Settings,
        /// Return settings to their defaults, such as retention,max-message-bytes
        #[arg(long, value_name = "SETTINGS", value_delimiter = ',')]
        reset: Vec<String>,
        #[command(flatten)]
        consent: Consent,
    },
    /// Moves half of a partition's key range to a new or emptied partition
    Split {
        #[command(flatten)]
        topic: TopicArgument,
        /// The partition to split
        #[arg(long)]
        partition: u32,
    },
    /// Moves a partition's whole key range to a neighbour; its messages stay readable
    Merge {
        #[command(flatten)]
        topic: TopicArgument,
        /// The partition that gives up its key range
        #[arg(long)]
        partition: u32,
        /// The partition that takes the key range; defaults to the neighbour with the smaller one
        #[arg(long, value_name = "PARTITION")]
        into: Option<u32>,
    },
    /// Removes a topic's messages and keeps the topic
    Purge {
        #[command(flatten)]
        topic: TopicArgument,
        /// Purge only this partition
        #[arg(long)]
        partition: Option<u32>,
        /// Remove only the messages below this offset
        #[arg(long, value_name = "OFFSET", requires = "partition")]
        before: Option<u64>,
        #[command(flatten)]
        consent: Consent,
    },
    /// Deletes a topic and all of its messages
    Delete {
        #[command(flatten)]
        topic: TopicArgument,
        #[command(flatten)]
        consent: Consent,
    },
}

/// The settings of a topic that can be changed.
#[derive(Debug, Args)]
pub(crate) struct Settings {
    /// The number of partitions, which can only be raised
    #[arg(long, value_name = "COUNT")]
    partitions: Option<u32>,
    /// Split hot partitions and merge cold ones: true, false, or limits such as
    /// {"max_partitions":16}
    #[arg(long, value_name = "BOOL|JSON", value_parser = auto_split)]
    auto_split: Option<Value>,
    /// The number of replicas of each partition
    #[arg(long, value_name = "COUNT")]
    replication: Option<u32>,
    /// The minimum number of in-sync replicas needed to acknowledge a publish; none means half of
    /// the replicas, rounded up
    #[arg(long, value_name = "COUNT", value_parser = values::number_or_none)]
    min_in_sync: Option<Value>,
    /// The point at which a publish is acknowledged: fsync, replicated or leader
    #[arg(long, value_name = "LEVEL")]
    durability: Option<String>,
    /// Remove messages after this long, such as 7d; or none, the default of a compacted topic
    #[arg(long, value_name = "DURATION", value_parser = TopicLimit::age)]
    retention: Option<TopicLimit>,
    /// Keep about this much of each partition, such as 10GiB; or none
    #[arg(long, value_name = "SIZE", value_parser = TopicLimit::size)]
    retention_bytes: Option<TopicLimit>,
    /// The default time to live of a message; or none
    #[arg(long, value_name = "DURATION", value_parser = TopicLimit::age)]
    ttl: Option<TopicLimit>,
    /// The maximum payload size; none means the node's limit
    #[arg(long, value_name = "SIZE", value_parser = values::bytes_or_none)]
    max_message_bytes: Option<Value>,
    /// The topic for undeliverable messages; none means _dead.TOPIC
    #[arg(long, value_name = "TOPIC", value_parser = values::text_or_none)]
    dead_letter_topic: Option<Value>,
    /// Keep only the newest message of each key
    #[arg(long, value_name = "BOOL")]
    compaction: Option<bool>,
    /// Compress new batches on disk: gzip, snappy, lz4, zstd or uncompressed; producer stores them
    /// as they arrive
    #[arg(long, value_name = "TYPE")]
    compression: Option<String>,
    /// Pin the messages to memory, disk or cloud; none lets them move between tiers by age
    #[arg(long, value_parser = values::text_or_none)]
    tier: Option<Value>,
    /// Reject messages that are not valid under a schema of this subject; or none
    #[arg(long, value_name = "SUBJECT", value_parser = required_schema)]
    schema: Option<Value>,
}

impl Settings {
    /// Names the units that were left out. Returns whether there were any.
    fn explain_units(&self) -> bool {
        let limits = [
            ("--retention", &self.retention),
            ("--retention-bytes", &self.retention_bytes),
            ("--ttl", &self.ttl),
        ];
        let mut lacks_unit = false;
        for (flag, limit) in limits {
            lacks_unit |= limit.as_ref().is_some_and(|limit| limit.explain(flag));
        }
        lacks_unit
    }

    fn fields(self) -> Map<String, Value> {
        values::object([
            ("partitions", self.partitions.map(Value::from)),
            ("auto_split", self.auto_split),
            ("replication", self.replication.map(Value::from)),
            ("min_in_sync", self.min_in_sync),
            ("durability", self.durability.map(Value::from)),
            ("retention", self.retention.map(|limit| limit.value)),
            ("retention_bytes", self.retention_bytes.map(|limit| limit.value)),
            ("ttl", self.ttl.map(|limit| limit.value)),
            ("max_message_bytes", self.max_message_bytes),
            ("dead_letter_topic", self.dead_letter_topic),
            ("compaction", self.compaction.map(Value::from)),
            ("compression", self.compression.map(Value::from)),
            ("tier", self.tier),
            ("schema", self.schema),
        ])
    }
}

fn auto_split(text: &str) -> anyhow::Result<Value> {
    if values::is_none(text) {
        return Ok(false.into());
    }
    let value = serde_json::from_str::<Value>(text).ok();
    let value = value.filter(|value| value.is_boolean() || value.is_object());
    value.context("expected true, false, or a JSON object")
}

fn required_schema(text: &str) -> anyhow::Result<Value> {
    Ok(if values::is_none(text) { Value::Null } else { json!({"subject": text}) })
}

/// Runs a subcommand of `topics`.
pub(crate) async fn topics(
    client: &Client,
    command: Option<Command>,
    format: Format,
) -> anyhow::Result<bool> {
    let node = client.retrying();
    let (method, topic, suffix, body, done) = match command.unwrap_or(Command::List) {
        Command::List => return show::topics(client, format).await,
        Command::Describe(topic) => {
            let path = format!("/topics/{}", topic.name()?);
            let described = node.request(Method::GET, &path, None, Duration::ZERO).await?;
            return show::print(&described, describe, format);
        }
        Command::Create { topic, routing, settings } => {
            let topic = topic.name()?;
            // PUT would change the settings of an existing topic.
            let exists = node.find(&format!("/topics/{topic}")).await?.is_some();
            anyhow::ensure!(
                !exists,
                "topic '{topic}' already exists; change it with `topics update`"
            );
            settings.explain_units();
            let mut fields = settings.fields();
            fields.extend(values::object([("routing", routing.map(Value::from))]));
            (Method::PUT, topic, String::new(), Some(Value::Object(fields)), "created")
        }
        Command::Update { topic, settings, reset, consent } => {
            let topic = topic.name()?;
            let mut needs_consent = settings.explain_units();
            let mut fields = settings.fields();
            let reset: Vec<String> = reset.iter().map(|flag| flag.replace('-', "_")).collect();
            needs_consent |= announce_update(client, &topic, &fields, &reset).await;
            fields.extend(values::object([("reset", values::non_empty(reset))]));
            anyhow::ensure!(!fields.is_empty(), "no setting was given; try --help");
            if needs_consent {
                consent.ask()?;
            }
            (Method::PATCH, topic, String::new(), Some(Value::Object(fields)), "updated")
        }
        Command::Split { topic, partition } => {
            let path = format!("/topics/{}/partitions/{partition}/split", topic.name()?);
            return move_range(client, &path, None, format).await;
        }
        Command::Merge { topic, partition, into } => {
            let path = format!("/topics/{}/partitions/{partition}/merge", topic.name()?);
            return move_range(client, &path, into.map(|into| json!({"into": into})), format).await;
        }
        Command::Purge { topic, partition, before, consent } => {
            let topic = topic.name()?;
            let partition = partition.map(|one| format!("partition={one}")).unwrap_or_default();
            let before = before.map(|offset| format!("&before={offset}")).unwrap_or_default();
            let path = format!("/topics/{topic}");
            let report = format!("{path}/consequences?of=purge&{partition}{before}");
            if announce(client, &report, &path).await {
                consent.ask()?;
            }
            let query = if partition.is_empty() { "" } else { "?" };
            (Method::DELETE, topic, format!("/messages{query}{partition}{before}"), None, "purged")
        }
        Command::Delete { topic, consent } => {
            let topic = topic.name()?;
            consent.review(client, &format!("/topics/{topic}")).await?;
            (Method::DELETE, topic, String::new(), None, "deleted")
        }
    };
    let path = format!("/topics/{topic}{suffix}");
    let response = node.request(method, &path, body.as_ref(), Duration::ZERO).await?;
    output::result(&response, &format!("{done} topic {topic}"), format)?;
    show::echo_units(body.as_ref(), format);
    Ok(true)
}

/// Prints what new settings would delete. Returns whether they may delete anything.
async fn announce_update(
    client: &Client,
    topic: &TopicName,
    fields: &Map<String, Value>,
    reset: &[String],
) -> bool {
    const DELETING: [&str; 3] = ["retention", "retention_bytes", "compaction"];
    let given = DELETING.map(|name| fields.get(name).map(Value::to_string));
    if given.iter().all(Option::is_none) && !reset.iter().any(|it| DELETING.contains(&it.as_str()))
    {
        return false;
    }
    let reset = reset.join(",");
    let mut parameters = vec![("of", Some("update")), ("reset", Some(reset.as_str()))];
    parameters.extend(DELETING.into_iter().zip(given.iter().map(Option::as_deref)));
    let report = url_path::build(&["topics", topic.as_str(), "consequences"], &parameters);
    announce(client, &report, &format!("/topics/{topic}")).await
}

/// Requests a split or merge, without retries: a repeated split would split again.
async fn move_range(
    client: &Client,
    path: &str,
    body: Option<Value>,
    format: Format,
) -> anyhow::Result<bool> {
    let node = client.with_retries(Duration::ZERO);
    let response = node.request(Method::POST, path, body.as_ref(), Duration::ZERO).await?;
    let range_move = models::RangeMove::read(&response);
    let verb = if range_move.state == "done" { "moved" } else { "moving" };
    output::result(&response, &format!("{verb} {}", describe_move(&range_move)), format)?;
    Ok(true)
}

fn describe_move(range_move: &models::RangeMove) -> String {
    let from = plain(&range_move.from);
    let to = plain(&range_move.to);
    format!("keys {} from partition {from} to {to}", key_range(&range_move.key_range))
}

fn key_range(range: &models::KeyRange) -> String {
    let ends = range.first.as_ref().zip(range.last.as_ref());
    ends.map_or_else(|| "-".to_owned(), |(first, last)| format!("{first}-{last}"))
}

fn describe(described: &Value) -> anyhow::Result<()> {
    let topic = models::Topic::read(described);
    let mut rows = vec![
        row!["name", topic.name],
        row!["message_count", topic.message_count],
        row!["subscribers", topic.subscribers],
    ];
    for (name, value) in topic.config.as_object().into_iter().flatten() {
        rows.push(show::setting_row(name, value));
    }
    if let Some(owner) = &topic.dead_letter_owner {
        rows.push(row!["dead_letter_owner", owner]);
    }
    if let Some(reason) = &topic.dead_letter_paused {
        rows.push(row!["dead_letter_paused", reason]);
    }
    output::table(&rows)?;
    output::line("")?;

    let titles = [
        "PARTITION",
        "LEADER",
        "REPLICAS",
        "IN SYNC",
        "START",
        "END",
        "BYTES",
        "DELAYED",
        "HOT",
        "KEY RANGE",
    ];
    let partitions = topic.partitions.unwrap_or_default();
    show::table(&partitions, &titles, |partition| {
        row![
            partition.partition,
            partition.leader,
            partition.replicas,
            partition.in_sync,
            partition.start_offset,
            partition.end_offset,
            partition.bytes,
            partition.delayed,
            partition.hot,
            key_range(&partition.key_range)
        ]
    })?;
    for range_move in &topic.moves {
        output::line(&format!("moving {}", describe_move(range_move)))?;
    }
    Ok(())
}
