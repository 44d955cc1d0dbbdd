//! `sprawlctl fetch`: prints the messages of a partition from an offset on, without a subscription.

use std::time::Duration;

use clap::Args;
use sprawl_core::ids::TopicName;
use sprawl_server::duration;

use crate::client::Client;
use crate::output;
use crate::output::Format;
use crate::reader::Reader;

/// For how long a node that does not answer is asked again.
const PATIENCE: Duration = Duration::from_secs(30);

/// What to read.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// The topic
    #[arg(short, long)]
    topic: TopicName,
    /// The partition, by its number within the topic
    #[arg(long, default_value_t = 0)]
    partition: u32,
    /// The first offset to print
    #[arg(long, default_value_t = 0)]
    offset: u64,
    /// Stop after so many messages; without it, all there are now
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    max: Option<u64>,
    /// How long to wait for the first message when there is none yet, such as 10s; up to 30s
    #[arg(long, value_parser = duration::parse)]
    wait: Option<Duration>,
    /// How messages are printed: the payload alone, or all of it as JSON
    #[arg(short, long, value_enum, ignore_case = true)]
    format: Option<Format>,
}

/// Prints messages up to the end that the partition had when it was asked.
pub(crate) async fn fetch(
    client: Client,
    arguments: Arguments,
    output: Format,
) -> anyhow::Result<bool> {
    let format = arguments.format.unwrap_or(output);
    let node = client.patient(PATIENCE);
    let mut reader = Reader::new(&arguments.topic, arguments.partition, arguments.offset);
    let (mut wait, mut left) = (arguments.wait, arguments.max.unwrap_or(u64::MAX));
    // Messages published from now on are not waited for, or a busy topic would never end.
    while left > 0 && !reader.is_done() {
        for message in reader.read(&node, left, wait.take().unwrap_or_default()).await? {
            output::message(&message, format)?;
            left = left.saturating_sub(1);
        }
    }
    Ok(true)
}
