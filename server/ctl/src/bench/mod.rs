//! `sprawlctl bench`: publishes at a fixed rate, and measures latency from each message's scheduled
//! send time.
//!
//! The load is open-loop, which avoids coordinated omission: a slow response does not delay the
//! schedule, so a one-second stall shows in the percentiles instead of as one slow request.

mod delivery;
mod load;
mod messages;
mod report;
mod schedule;
mod stats;

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use clap::Args;
use reqwest::Method;
use sprawl_server_formats::{duration, size};

use crate::client::{Client, RetryingClient};
use crate::output::Format;
use crate::progress;
use delivery::Delivery;
use load::Load;
use messages::Messages;
use report::Report;
use schedule::Schedule;

/// Maximum rate, in messages per second.
const RATE_MAX: u64 = 10_000_000;
/// Maximum number of messages in a run.
const MESSAGES_MAX: u64 = 1_000_000_000;
/// Maximum payload size, in bytes.
const SIZE_MAX: u64 = 64 << 20;
const TOPICS_MAX: u64 = 8_000;
const CONNECTIONS_MAX: u64 = 10_000;
/// Maximum number of messages in a request.
const BATCH_MAX: u64 = 100_000;

/// The arguments of `bench`.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// Messages per second
    #[arg(
        long, default_value_t = 1_000,
        value_parser = clap::value_parser!(u64).range(1..=RATE_MAX)
    )]
    rate: u64,
    /// The length of the run
    #[arg(long, default_value = "10s", value_parser = duration::parse)]
    duration: Duration,
    /// The payload size of each message, in bytes
    #[arg(
        long, default_value_t = 1_024,
        value_parser = payload_size
    )]
    size: u64,
    /// The number of temporary topics to spread the messages over
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=TOPICS_MAX))]
    topics: u64,
    /// The number of requests in flight at once, each on its own connection
    #[arg(
        long, default_value_t = 64,
        value_parser = clap::value_parser!(u64).range(1..=CONNECTIONS_MAX)
    )]
    connections: u64,
    /// The number of messages per request
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=BATCH_MAX))]
    batch: u64,
    /// Also consume the messages, and report the latency from scheduled send time to delivery
    #[arg(long)]
    subscribe: bool,
    /// Keep retrying publishes and waiting for deliveries for this long after the run ends
    #[arg(long, default_value = "10s", value_parser = duration::parse)]
    patience: Duration,
}

fn payload_size(text: &str) -> anyhow::Result<u64> {
    let bytes = size::parse(text).map_err(anyhow::Error::msg)?;
    anyhow::ensure!(bytes <= SIZE_MAX, "the maximum is {}", size::render(SIZE_MAX));
    Ok(bytes)
}

/// Runs the benchmark and prints the report. Returns whether every message was stored and, with
/// `--subscribe`, received.
pub(crate) async fn bench(
    client: Client,
    arguments: Arguments,
    format: Format,
) -> anyhow::Result<bool> {
    let messages = u128::from(arguments.rate) * arguments.duration.as_millis() / 1_000;
    anyhow::ensure!(
        messages <= u128::from(MESSAGES_MAX),
        "--rate and --duration give {messages} messages, but the maximum for one run is \
         {MESSAGES_MAX}"
    );
    let size = usize::try_from(arguments.size)?;
    let messages = Arc::new(Messages::new(arguments.topics, size)?);
    let node = client.with_retries(arguments.patience);
    create_topics(&node, &messages).await?;
    let delivery = match arguments.subscribe {
        true => Some(Arc::new(Delivery::subscribe(node, messages.clone()).await?)),
        false => None,
    };
    let result = run(&client, &arguments, &messages, delivery.as_ref(), format).await;
    clean_up(&client, &messages, delivery.as_deref()).await;
    result
}

/// Creates the topics before the measurement starts. Also fails early if no node is reachable.
async fn create_topics(node: &RetryingClient, messages: &Messages) -> anyhow::Result<()> {
    for topic in &messages.topics {
        let first = messages.warm_up(topic);
        node.request(Method::POST, "/publish", Some(&first), Duration::ZERO).await?;
    }
    Ok(())
}

async fn run(
    client: &Client,
    arguments: &Arguments,
    messages: &Arc<Messages>,
    delivery: Option<&Arc<Delivery>>,
    format: Format,
) -> anyhow::Result<bool> {
    let schedule = Schedule::start(arguments.rate, arguments.batch, arguments.duration);
    let mut subscribers = delivery.map(|delivery| delivery.spawn_consumers(schedule));
    let bar = progress::bar(schedule.messages);
    let by_batch = arguments.batch > 1;
    let deadline = schedule.end() + arguments.patience;
    let client = client.clone();
    let messages = messages.clone();
    let load = Load::new(client, schedule, messages, by_batch, deadline, bar.clone());
    let load = Arc::new(load);
    let loaded = load.run(usize::try_from(arguments.connections)?).await;
    bar.finish_and_clear();
    let stats = loaded?;
    if let (Some(delivery), Some(subscribers)) = (delivery, &mut subscribers) {
        tokio::select! {
            biased;
            () = delivery.wait_for_all(&stats.stored) => {}
            // A subscriber task ends only on an error.
            Some(ended) = subscribers.join_next() => {
                let received = ended.context("a subscriber task failed")?;
                received?;
            }
        }
    }
    let delivery = delivery.map(Arc::as_ref);
    let report = Report { arguments, schedule: &schedule, stats: &stats, delivery };
    report.print(format)?;
    Ok(report.is_success())
}

/// Deletes the subscriptions of the run, and then its topics.
async fn clean_up(client: &Client, messages: &Messages, delivery: Option<&Delivery>) {
    let subscriptions = delivery.map(Delivery::ids).unwrap_or_default();
    let subscriptions = subscriptions.iter().map(|id| format!("/subscriptions/{id}"));
    let topics = messages.topics.iter().map(|topic| format!("/topics/{topic}"));
    client.clean_up(subscriptions.chain(topics)).await;
}
