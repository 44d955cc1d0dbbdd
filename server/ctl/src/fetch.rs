//! `sprawlctl fetch`: prints the stored messages of a topic or partition, without a subscription.

use std::time::Duration;

use anyhow::ensure;
use clap::Args;
use reqwest::Method;
use sprawl_core::ids::TopicName;
use sprawl_server_formats::duration;

use crate::client::{Client, RetryingClient};
use crate::decode::DecodeOption;
use crate::envelope::DecryptionOptions;
use crate::models;
use crate::output::Format;
use crate::reader::{LAST_MESSAGES_MAX, Reader};

/// The arguments of `fetch`.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// The topic
    #[arg(short, long, value_parser = TopicName::parse_any)]
    topic: TopicName,
    /// The partition number; defaults to all, one after another
    #[arg(long)]
    partition: Option<u32>,
    /// The first offset to print
    #[arg(long, default_value_t = 0)]
    offset: u64,
    /// Print the last N messages of the partition
    #[arg(long, value_name = "N", conflicts_with_all = ["offset", "max", "wait", "zone"])]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=LAST_MESSAGES_MAX))]
    last: Option<u64>,
    /// Stop after this many messages; defaults to all that exist now
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    max: Option<u64>,
    /// Wait this long for the first message if there is none yet, such as 10s; at most 30s
    #[arg(long, value_parser = duration::parse)]
    wait: Option<Duration>,
    /// Read from an in-sync replica in this zone, if there is one
    #[arg(long)]
    zone: Option<String>,
    /// Print the payload alone, or the whole message as JSON
    #[arg(short, long, value_enum, ignore_case = true)]
    format: Option<Format>,
    #[command(flatten)]
    decryption: DecryptionOptions,
    #[command(flatten)]
    decode: DecodeOption,
}

/// Prints messages up to the end offset that each partition had at its first read. Returns whether
/// none is missing.
pub(crate) async fn fetch(
    client: Client,
    arguments: Arguments,
    output: Format,
) -> anyhow::Result<bool> {
    let format = arguments.format.unwrap_or(output);
    let mut decryptor = arguments.decryption.load()?;
    let node = client.retrying();
    let topic = &arguments.topic;
    let mut wait = arguments.wait;
    let mut left = arguments.max.unwrap_or(u64::MAX);
    let mut is_complete = true;
    for partition in arguments.partitions(&node).await? {
        if let Some(count) = arguments.last {
            let reader = Reader::at_end(&node, topic, partition).await?;
            for message in reader.decoding(arguments.decode).preceding(&node, count).await? {
                decryptor.print(message, format)?;
            }
            continue;
        }
        let mut reader = Reader::new(topic, partition, arguments.offset)
            .in_zone(arguments.zone.as_deref())
            .decoding(arguments.decode);
        // Ignore messages published after the first read, or the command would never end on a
        // busy topic.
        while left > 0 && !reader.is_done() {
            let wait = wait.take().unwrap_or_default();
            let (messages, is_gapless) = reader.read_checked(&node, left, wait).await?;
            is_complete &= is_gapless;
            for message in messages {
                decryptor.print(message, format)?;
                left = left.saturating_sub(1);
            }
        }
    }
    Ok(is_complete && decryptor.accepted_all())
}

impl Arguments {
    /// Returns the numbers of the partitions to read.
    async fn partitions(&self, node: &RetryingClient) -> anyhow::Result<Vec<u32>> {
        if let Some(partition) = self.partition {
            return Ok(vec![partition]);
        }
        let topic = &self.topic;
        let path = format!("/topics/{topic}");
        let described = node.request(Method::GET, &path, None, Duration::ZERO).await?;
        let count = models::Topic::read(&described).partition_count();
        ensure!(count > 0, "the node's response has no partitions");
        let is_for_one = self.offset > 0 || self.last.is_some() || self.wait.is_some();
        ensure!(
            count == 1 || !is_for_one,
            "topic '{topic}' has {count} partitions, and --offset, --last and --wait apply to \
             one; add --partition, or use `sprawlctl tail`"
        );
        Ok((0..u32::try_from(count)?).collect())
    }
}
