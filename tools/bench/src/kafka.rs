//! Compares batched produce and fetch of 1 KiB messages over Kafka's protocol with the same over
//! HTTP JSON, on one node. Each protocol reads the messages that it has written.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Context as _;

use super::batches::{self, BATCH_CONNECTIONS, READ_CONNECTIONS};
use super::connection::{Connection, put};
use super::kafka_client::{KafkaConnection, KafkaWriter};
use super::load::{Limit, Load, TOPICS};
use super::node::Node;
use super::sustained::positive_number;
use super::{runtime, usage};

/// Messages per Produce request and per HTTP batch.
const BATCH: usize = 256;
/// The default of `BENCH_SECONDS`: the total time of one case with one protocol.
const CASE_SECONDS: f64 = 5.0;

#[derive(Clone, Copy)]
enum Case {
    Produce,
    Fetch,
}

#[derive(Clone, Copy)]
enum Protocol {
    Http,
    Kafka,
}

/// The totals of the measurements of one case with one protocol.
#[derive(Default)]
struct Totals {
    messages: f64,
    cpu_seconds: f64,
}

/// Prints the table.
pub(crate) fn run(folder: &Path) -> anyhow::Result<()> {
    let duration = Duration::try_from_secs_f64(positive_number("BENCH_SECONDS", CASE_SECONDS)?)?;
    let ports = ["--bind-port", "0", "--http-port", "0", "--kafka-port", "0"];
    let flags = [&ports[..], &["--log-level", "warn"]].concat();
    let node = Node::start_with(&folder.join("kafka"), &flags)?;
    runtime()?.block_on(compare(&node, duration))
}

async fn compare(node: &Node, duration: Duration) -> anyhow::Result<()> {
    create_topics(node).await?;
    println!("| Case | HTTP JSON, msg/s | Kafka, msg/s | Ratio | HTTP CPU, µs | Kafka CPU, µs |");
    println!("|---|---|---|---|---|---|");
    for (name, case) in [("produce", Case::Produce), ("fetch", Case::Fetch)] {
        let mut http = Totals::default();
        let mut kafka = Totals::default();
        let half = duration / 2;
        // This order cancels a steady drift in the machine's speed.
        for protocol in [Protocol::Http, Protocol::Kafka, Protocol::Kafka, Protocol::Http] {
            let totals = match protocol {
                Protocol::Http => &mut http,
                Protocol::Kafka => &mut kafka,
            };
            let before = usage::cpu_seconds(node.pid())?;
            totals.messages += measure(node, case, protocol, half).await? * half.as_secs_f64();
            totals.cpu_seconds += usage::cpu_seconds(node.pid())? - before;
        }
        println!(
            "| {name} | {:.0} | {:.0} | {:.2} | {:.1} | {:.1} |",
            http.messages / duration.as_secs_f64(),
            kafka.messages / duration.as_secs_f64(),
            kafka.messages / http.messages,
            http.cpu_seconds * 1e6 / http.messages,
            kafka.cpu_seconds * 1e6 / kafka.messages,
        );
    }
    Ok(())
}

async fn create_topics(node: &Node) -> anyhow::Result<()> {
    node.ready().await?;
    let mut connection = Connection::open(&node.address).await?;
    for number in 0..TOPICS {
        for topic in [format!("topic-{number}"), kafka_topic(number)] {
            connection.exchange(&put(&format!("/topics/{topic}"), br#"{"partitions":1}"#)).await?;
        }
    }
    Ok(())
}

/// Returns messages per second.
async fn measure(
    node: &Node,
    case: Case,
    protocol: Protocol,
    duration: Duration,
) -> anyhow::Result<f64> {
    let load = Load::prebuilt(BATCH_CONNECTIONS, BATCH);
    let kafka = node.listener("Kafka").context("the node has no Kafka listener")?;
    match (case, protocol) {
        (Case::Produce, Protocol::Http) => load.publish(&node.address, duration).await,
        (Case::Produce, Protocol::Kafka) => produce(kafka, load, duration).await,
        (Case::Fetch, Protocol::Http) => batches::read(&node.address, duration).await,
        (Case::Fetch, Protocol::Kafka) => fetch(kafka, duration).await,
    }
}

async fn produce(address: &str, load: Load, duration: Duration) -> anyhow::Result<f64> {
    let mut writers = Vec::new();
    for number in 0..load.connections {
        let topic = kafka_topic(number % TOPICS);
        writers.push(KafkaWriter::open(address, &topic, load, number).await?);
    }
    Ok(load.run_writers(writers, Limit::Time(duration)).await?.rate())
}

/// Reads the first topic from its start in a loop, as [`batches::read`] does.
async fn fetch(address: &str, duration: Duration) -> anyhow::Result<f64> {
    let started = Instant::now();
    let mut readers = Vec::new();
    for _ in 0..READ_CONNECTIONS {
        let mut connection = KafkaConnection::open(address).await?;
        let topic = kafka_topic(0);
        readers.push(tokio::spawn(async move {
            connection.read_in_a_loop(&topic, started + duration).await
        }));
    }
    let mut count = 0;
    for reader in readers {
        count += reader.await??;
    }
    Ok(count as f64 / started.elapsed().as_secs_f64())
}

fn kafka_topic(number: usize) -> String {
    format!("kafka-{number}")
}
