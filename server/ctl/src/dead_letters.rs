//! `sprawlctl dead-letters`: lists, redrives and purges the dead letters of a topic.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::{Args, Subcommand};
use reqwest::Method;
use serde_json::{Value, json};
use sprawl_core::cluster::topic;
use sprawl_core::cluster::topic::DEAD_LETTERS;
use sprawl_core::ids::TopicName;

use crate::client::{Client, RetryingClient};
use crate::decode::DecodeOption;
use crate::deletion::Consent;
use crate::envelope::{self, DecryptionOptions, Decryptor};
use crate::output::{Format, row};
use crate::reader::Reader;
use crate::topics::TopicArgument;
use crate::{models, output};

/// The extra time for a redrive of chosen messages, which reads each of them.
const MOVE_WAIT: Duration = Duration::from_secs(300);
/// The most messages that one redrive request takes.
const REDRIVE_MAX: u64 = 1_000;
/// The most characters of a payload or an error in the table.
const PREVIEW_CHARS: usize = 60;

/// The subcommands of `dead-letters`.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Lists the dead letters of a topic, oldest first
    ///
    /// TOPIC is the topic on which a message failed. PARTITION and OFFSET are its position in the
    /// dead-letter topic, which is what `redrive --offsets` takes.
    List {
        #[command(flatten)]
        selection: Selection,
        /// Stop after this many messages
        #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
        max: Option<u64>,
        #[command(flatten)]
        decryption: DecryptionOptions,
        #[command(flatten)]
        decode: DecodeOption,
    },
    /// Republishes dead letters to their original topic and removes them
    Redrive {
        #[command(flatten)]
        selection: Selection,
        /// Redrive at most this many messages, oldest first
        #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
        max: Option<u64>,
        /// Redrive only the messages at these offsets
        #[arg(long, value_delimiter = ',', conflicts_with = "max")]
        offsets: Vec<u64>,
        /// The partition of --offsets [default: 0]
        #[arg(long, requires = "offsets", conflicts_with = "max")]
        partition: Option<u32>,
        /// Deliver to every consumer of the topic, not only to the one that failed
        #[arg(long)]
        to_all: bool,
    },
    /// Removes the dead letters of a topic
    Purge {
        #[command(flatten)]
        selection: Selection,
        #[command(flatten)]
        consent: Consent,
    },
}

/// The dead letters that a command works on.
#[derive(Debug, Args)]
pub(crate) struct Selection {
    #[command(flatten)]
    topic: TopicArgument,
    /// Include the messages of other topics that share the dead-letter topic
    #[arg(long)]
    all: bool,
}

/// A dead-letter topic, and which of its messages are selected.
struct DeadLetterQueue {
    topic: TopicName,
    /// The partition count of the dead-letter topic; zero until the first dead letter creates it.
    partitions: u32,
    /// The original topic; `None` if the dead-letter topic itself was named.
    source: Option<TopicName>,
    all: bool,
}

/// Runs a subcommand of `dead-letters`.
pub(crate) async fn dead_letters(
    client: &Client,
    command: Command,
    format: Format,
) -> anyhow::Result<bool> {
    let node = &client.retrying();
    match command {
        Command::List { selection, max, decryption, decode } => {
            let mut decryptor = decryption.load()?;
            let queue = DeadLetterQueue::find(node, selection).await?;
            queue.list(node, max, &mut decryptor, decode, format).await?;
            return Ok(decryptor.accepted_all());
        }
        Command::Redrive { selection, max, offsets, partition, to_all } => {
            let chosen = (!offsets.is_empty())
                .then(|| json!({"partition": partition.unwrap_or(0), "offsets": offsets}));
            let queue = DeadLetterQueue::find(node, selection).await?;
            return queue.redrive(node, max, chosen, to_all, format).await;
        }
        Command::Purge { selection, consent } => {
            DeadLetterQueue::find(node, selection).await?.purge(node, consent, format).await?
        }
    }
    Ok(true)
}

impl DeadLetterQueue {
    /// Finds the dead-letter topic, given its own name or that of the original topic.
    async fn find(node: &RetryingClient, selection: Selection) -> anyhow::Result<Self> {
        let Selection { topic, all } = selection;
        let named = topic.name()?;
        let count = |described: &Value| models::Topic::read(described).partition_count() as u32;
        let described = node.find(&format!("/topics/{named}")).await?;
        let config = described.as_ref().map(models::Topic::read).unwrap_or_default().config;
        let configured = models::TopicConfig::read(&config).dead_letter_topic;
        // The node puts `[hidden]`, which is no valid name, in place of a hidden target.
        let custom = configured.as_deref().map(str::parse).transpose().map_err(|_| {
            anyhow::anyhow!("topic '{named}' sends its dead letters to one that you may not see")
        })?;
        let target = custom.or(topic::dead_letters(&named));
        let is_system = named.as_str().split('.').next() == Some(DEAD_LETTERS);
        let target = if is_system { None } else { target };
        if let Some(target) = &target
            && let Some(found) = node.find(&format!("/topics/{target}")).await?
        {
            let topic = target.clone();
            let partitions = count(&found);
            return Ok(Self { topic, partitions, source: Some(named), all });
        }
        let Some(described) = described else { anyhow::bail!("there is no topic '{named}'") };
        let itself =
            Self { topic: named.clone(), partitions: count(&described), source: None, all };
        match target {
            Some(topic) if !itself.starts_with_dead_letter(node).await? => {
                Ok(Self { topic, partitions: 0, source: Some(named), all })
            }
            Some(_) | None => Ok(itself),
        }
    }

    async fn starts_with_dead_letter(&self, node: &RetryingClient) -> anyhow::Result<bool> {
        for mut reader in self.readers() {
            if let Some(first) = reader.read(node, 1, Duration::ZERO).await?.first() {
                return Ok(models::Message::read(first).dead_letter_headers().topic.is_some());
            }
        }
        Ok(false)
    }

    fn readers(&self) -> Vec<Reader> {
        (0..self.partitions).map(|number| Reader::new(&self.topic, number, 0)).collect()
    }

    fn selects(&self, message: &Value) -> bool {
        let from = models::Message::read(message).dead_letter_headers().topic;
        let is_wanted = |from| self.source.as_ref().is_none_or(|source| source.as_str() == from);
        self.all || from.is_some_and(is_wanted)
    }

    async fn list(
        &self,
        node: &RetryingClient,
        max: Option<u64>,
        decryptor: &mut Decryptor,
        decode: DecodeOption,
        format: Format,
    ) -> anyhow::Result<()> {
        let titles = [
            "TIME",
            "TOPIC",
            "ID",
            "SUBSCRIPTION",
            "REASON",
            "ATTEMPTS",
            "PARTITION",
            "OFFSET",
            "ERROR",
            "PAYLOAD",
        ];
        let mut rows = vec![titles.map(str::to_owned).to_vec()];
        let mut left = max.unwrap_or(u64::MAX);
        for mut reader in self.readers().into_iter().map(|reader| reader.decoding(decode)) {
            while left > 0 && !reader.is_done() {
                let mut messages = reader.read(node, left, Duration::ZERO).await?;
                for message in messages.iter_mut().filter(|message| self.selects(message)) {
                    decryptor.decrypt(message)?;
                    match format {
                        Format::Json => output::message(message, format)?,
                        Format::Text => rows.push(table_row(message, reader.partition)),
                    }
                    left = left.saturating_sub(1);
                }
            }
        }
        if format == Format::Text { output::table(&rows) } else { Ok(()) }
    }

    /// Reads the whole dead-letter topic, and returns the message count and a reader at the end of
    /// each partition. Fails if any message is outside the selection, because messages can be
    /// removed only from the start of a log, not individually.
    async fn scan(&self, node: &RetryingClient) -> anyhow::Result<(u64, Vec<Reader>)> {
        let mut count = 0;
        let mut readers = self.readers();
        for reader in &mut readers {
            while !reader.is_done() {
                let messages = reader.read(node, u64::MAX, Duration::ZERO).await?;
                anyhow::ensure!(
                    messages.iter().all(|message| self.selects(message)),
                    "topic '{}' also holds other messages; nothing was changed; add --all to \
                     include them",
                    self.topic
                );
                count += messages.len() as u64;
            }
        }
        Ok((count, readers))
    }

    /// Redrives the oldest messages, or sends the request `chosen`. Returns whether all were found.
    async fn redrive(
        &self,
        node: &RetryingClient,
        max: Option<u64>,
        chosen: Option<Value>,
        to_all: bool,
        format: Format,
    ) -> anyhow::Result<bool> {
        // A message that fails again is dead-lettered again, so stop at the initial count.
        let (count, _) = self.scan(node).await?;
        let wanted = max.map_or(count, |max| max.min(count));
        let path = format!("/topics/{}/redrive", self.topic);
        let mut redriven = 0_u64;
        let mut left = count;
        let mut missing = BTreeSet::new();
        let mut outdated = 0;
        let mut has_unverified = false;
        let mut not_found = None;
        let to = if to_all { "all" } else { "failed" };
        while chosen.is_some() || (redriven < wanted && left > 0) {
            let oldest = || json!({ "max": (wanted - redriven).min(REDRIVE_MAX) });
            let mut body = chosen.clone().unwrap_or_else(oldest);
            body["to"] = json!(to);
            let wait = if chosen.is_some() { MOVE_WAIT } else { Duration::ZERO };
            let response = node.request(Method::POST, &path, Some(&body), wait).await;
            let response = response.map_err(|why| {
                anyhow::anyhow!("redrive failed after {redriven} messages: {why}")
            })?;
            let batch = models::Redriven::read(&response);
            redriven += batch.redriven;
            left = batch.left;
            outdated += batch.outdated;
            has_unverified |= batch.unverified > 0;
            missing.extend(batch.missing_topics);
            if chosen.is_some() {
                not_found = batch.not_found;
                break;
            }
            if batch.redriven == 0 {
                break;
            }
        }
        let mut text = format!("redrove {redriven} from {}; {left} left", self.topic);
        let topic = self.topic.as_str();
        let mut result = json!({"topic": topic, "redriven": redriven, "left": left});
        if outdated > 0 {
            text += &format!("; {outdated} were only removed, as their keys have newer messages");
            result["outdated"] = json!(outdated);
        }
        if has_unverified {
            text += "; stopped at one that may be older than its key's last change in a compacted \
                     topic: publish it again if it still applies, redrive the later ones with \
                     --offsets, and then purge";
            result["has_unverified"] = json!(true);
        }
        let is_complete = missing.is_empty() && not_found.is_none();
        if !missing.is_empty() {
            let missing = Vec::from_iter(missing);
            text += &format!("; skipped those of missing topics: {}", missing.join(", "));
            result["missing_topics"] = json!(missing);
        }
        if let Some(offsets) = &not_found {
            let offsets = json!(offsets);
            text += &format!("; no messages are at the offsets {offsets}");
            result["not_found"] = offsets;
        }
        output::result(&result, &text, format)?;
        Ok(is_complete)
    }

    async fn purge(
        &self,
        node: &RetryingClient,
        consent: Consent,
        format: Format,
    ) -> anyhow::Result<()> {
        let (count, readers) = self.scan(node).await?;
        let topic = self.topic.as_str();
        if count > 0 {
            output::warn(&format!("this deletes {count} messages in topic {topic}"));
            consent.ask()?;
        }
        for Reader { partition, next, .. } in readers {
            let path = format!("/topics/{topic}/messages?partition={partition}&before={next}");
            node.request(Method::DELETE, &path, None, Duration::ZERO).await?;
        }
        let text = format!("purged {count} from {topic}");
        output::result(&json!({"topic": topic, "purged": count}), &text, format)
    }
}

fn table_row(json: &Value, partition: u32) -> Vec<String> {
    let message = models::Message::read(json);
    let origin = message.dead_letter_headers();
    let other = if json[envelope::ERROR_FIELD].is_string() {
        "(unreadable)"
    } else if message.payload_base64.is_some() {
        "(binary)"
    } else {
        "(null)"
    };
    let decoded = message.decoded.map(Value::to_string);
    let payload = decoded.as_deref().or(message.payload.flatten()).unwrap_or(other);
    row![
        message.timestamp,
        origin.topic,
        origin.id,
        origin.subscription,
        origin.reason,
        origin.attempts,
        partition,
        message.offset,
        preview(origin.error.unwrap_or("-")),
        preview(payload)
    ]
}

fn preview(text: &str) -> String {
    let mut preview: String =
        text.lines().next().unwrap_or_default().chars().take(PREVIEW_CHARS).collect();
    if preview.len() < text.len() {
        preview.push('…');
    }
    preview
}
