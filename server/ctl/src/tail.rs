//! `sprawlctl tail`: follows all partitions of a topic without creating anything.

use std::collections::VecDeque;
use std::time::Duration;

use anyhow::Context as _;
use clap::{Args, ValueEnum};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use reqwest::Method;
use serde_json::Value;
use sprawl_core::ids::TopicName;
use sprawl_server_formats::duration;
use tokio::time::{Instant, timeout_at};

use crate::client::{Client, RetryingClient};
use crate::decode::DecodeOption;
use crate::envelope::{DecryptionOptions, Decryptor};
use crate::models;
use crate::output::Format;
use crate::reader::{LAST_MESSAGES_MAX, Reader};
use crate::topics::TopicArgument;

/// Maximum number of fetches in flight. If a topic has more partitions, they are polled
/// round-robin.
const REQUESTS_MAX: usize = 64;
/// The long-poll wait of one fetch.
const WAIT: Duration = Duration::from_secs(20);
/// The shorter long-poll wait that is used when partitions are polled round-robin.
const TURN_WAIT: Duration = Duration::from_millis(200);
/// The time between checks for partitions that the topic has gained.
const GROWTH_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The arguments of `tail`.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    #[command(flatten)]
    topic: TopicArgument,
    /// The position at which to start reading each partition
    #[arg(long, value_enum, ignore_case = true, default_value_t = Start::Latest)]
    from: Start,
    /// First print the last N messages of the topic, by their timestamps
    #[arg(long, value_name = "N", conflicts_with = "from")]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=LAST_MESSAGES_MAX))]
    last: Option<u64>,
    /// Stop after the messages of --last
    #[arg(long, requires = "last", conflicts_with = "from")]
    no_follow: bool,
    /// Stop after this many messages
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    max: Option<u64>,
    /// Print the payload alone, or the whole message as JSON
    #[arg(short, long, value_enum)]
    format: Option<Format>,
    #[command(flatten)]
    decryption: DecryptionOptions,
    #[command(flatten)]
    decode: DecodeOption,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Start {
    Latest,
    Earliest,
}

/// Prints messages until it is interrupted or has printed `--max` of them.
pub(crate) async fn tail(
    client: Client,
    arguments: Arguments,
    output: Format,
) -> anyhow::Result<bool> {
    let mut decryptor = arguments.decryption.load()?;
    let node = client.retrying();
    let mut is_complete = true;
    tokio::select! {
        biased;
        interrupted = tokio::signal::ctrl_c() => {
            interrupted.context("cannot install a signal handler")?;
        }
        ended = follow(&node, arguments, &mut decryptor, output, &mut is_complete) => ended?,
    }
    Ok(is_complete && decryptor.accepted_all())
}

/// Clears `is_complete` if messages are deleted before they can be read.
async fn follow(
    node: &RetryingClient,
    arguments: Arguments,
    decryptor: &mut Decryptor,
    output: Format,
    is_complete: &mut bool,
) -> anyhow::Result<()> {
    let format = arguments.format.unwrap_or(output);
    let topic = arguments.topic.name()?;
    let mut idle = open(node, &topic, arguments.from, 0).await?;
    let mut partitions = idle.len();
    let mut checked = Instant::now();
    let mut left = arguments.max.unwrap_or(u64::MAX);
    if let Some(count) = arguments.last {
        let messages = newest(node, &idle, count, arguments.decode).await?;
        for message in messages.into_iter().take(usize::try_from(left).unwrap_or(usize::MAX)) {
            decryptor.print(message, format)?;
            left -= 1;
        }
    }
    let mut requests = FuturesUnordered::new();
    while left > 0 && !arguments.no_follow {
        if checked.elapsed() >= GROWTH_CHECK_INTERVAL {
            let added = open(node, &topic, Start::Earliest, partitions).await?;
            partitions += added.len();
            checked = Instant::now();
            idle.extend(added);
        }
        let wait = if partitions <= REQUESTS_MAX { WAIT } else { TURN_WAIT };
        while requests.len() < REQUESTS_MAX
            && let Some(reader) = idle.pop_front()
        {
            let mut reader = reader.decoding(arguments.decode);
            requests.push(async move { (reader.read_checked(node, left, wait).await, reader) });
        }
        let Ok(next) = timeout_at(checked + GROWTH_CHECK_INTERVAL, requests.next()).await else {
            continue;
        };
        let (page, reader) = next.context("the topic has no partitions")?;
        let (messages, is_gapless) = page?;
        *is_complete &= is_gapless;
        for message in messages.into_iter().take(usize::try_from(left).unwrap_or(usize::MAX)) {
            decryptor.print(message, format)?;
            left -= 1;
        }
        idle.push_back(reader);
    }
    Ok(())
}

/// Returns the newest `count` messages before the readers' positions, oldest first.
async fn newest(
    node: &RetryingClient,
    readers: &VecDeque<Reader>,
    count: u64,
    decode: DecodeOption,
) -> anyhow::Result<Vec<Value>> {
    let mut newest = Vec::new();
    for reader in readers {
        // A producer's timestamps can go back, which must not reorder a partition.
        let mut time = None;
        for message in reader.clone().decoding(decode).preceding(node, count).await? {
            let timestamp = models::Message::read(&message).timestamp;
            let own = timestamp.and_then(|it| duration::parse_time(it).ok());
            time = own.max(time);
            newest.push((time, message));
        }
        newest.sort_by_key(|(time, _)| *time);
        newest.drain(..newest.len().saturating_sub(count as usize));
    }
    Ok(newest.into_iter().map(|(_, message)| message).collect())
}

/// Creates a reader for each partition, except for the first `known`.
async fn open(
    node: &RetryingClient,
    topic: &TopicName,
    from: Start,
    known: usize,
) -> anyhow::Result<VecDeque<Reader>> {
    let described =
        node.request(Method::GET, &format!("/topics/{topic}"), None, Duration::ZERO).await?;
    let mut readers = VecDeque::new();
    let partitions = models::Topic::read(&described).partitions.unwrap_or_default();
    for (number, partition) in (0..).zip(partitions).skip(known) {
        let end = if partition.serving { partition.end_offset } else { None };
        readers.push_back(match (from, end) {
            (Start::Earliest, _) => Reader::new(topic, number, 0),
            (Start::Latest, Some(end)) => Reader::new(topic, number, end),
            (Start::Latest, None) => Reader::at_end(node, topic, number).await?,
        });
    }
    Ok(readers)
}
