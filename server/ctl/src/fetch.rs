//! `sprawlctl fetch`: prints the messages of a partition, starting at an offset, without a
//! subscription.

use std::time::Duration;

use clap::Args;
use sprawl_core::ids::TopicName;
use sprawl_server_formats::duration;

use crate::client::Client;
use crate::decode::DecodeOption;
use crate::envelope::DecryptionOptions;
use crate::models;
use crate::output::{self, Format};
use crate::reader::{LAST_MESSAGES_MAX, Reader};

/// The time for which a failed request is retried.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);

/// The arguments of `fetch`.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// The topic
    #[arg(short, long, value_parser = TopicName::parse_any)]
    topic: TopicName,
    /// The partition number; defaults to 0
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

/// Prints messages up to the end offset that the partition had at the first read.
pub(crate) async fn fetch(
    client: Client,
    arguments: Arguments,
    output: Format,
) -> anyhow::Result<bool> {
    let format = arguments.format.unwrap_or(output);
    let mut decryptor = arguments.decryption.load()?;
    let node = client.with_retries(RETRY_TIMEOUT);
    let partition = arguments.partition.unwrap_or(0);
    if let Some(count) = arguments.last {
        let reader = Reader::at_end(&node, &arguments.topic, partition).await?;
        for message in reader.decoding(arguments.decode).preceding(&node, count).await? {
            decryptor.print(message, format)?;
        }
    } else {
        let mut reader = Reader::new(&arguments.topic, partition, arguments.offset)
            .in_zone(arguments.zone.as_deref())
            .decoding(arguments.decode);
        let mut wait = arguments.wait;
        let mut left = arguments.max.unwrap_or(u64::MAX);
        // Ignore messages published after the first read, or the command would never end on a
        // busy topic.
        while left > 0 && !reader.is_done() {
            for message in reader.read(&node, left, wait.take().unwrap_or_default()).await? {
                decryptor.print(message, format)?;
                left = left.saturating_sub(1);
            }
        }
    }
    if arguments.partition.is_none() {
        mention_other_partitions(&client, &arguments.topic).await;
    }
    Ok(decryptor.accepted_all())
}

/// Says that only a part of the topic was printed, if it has several partitions.
async fn mention_other_partitions(client: &Client, topic: &TopicName) {
    let node = client.with_retries(Duration::ZERO);
    // The messages are already printed, so a failure here does not fail the command.
    let Ok(Some(described)) = node.find(&format!("/topics/{topic}")).await else { return };
    let count = models::Topic::read(&described).partition_count();
    if count > 1 {
        output::warn(&format!(
            "read only partition 0 of {count} partitions; choose one with --partition, or follow \
             all with `sprawlctl tail {topic} --from earliest`"
        ));
    }
}
