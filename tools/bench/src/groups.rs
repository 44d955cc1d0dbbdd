//! Benchmarks consumer groups: the consume rate against a plain subscription, and the time that a
//! rebalance takes after a member leaves.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use serde::Deserialize;
use serde_json::{Value, json};

use super::connection::{Connection, get, post, with_body};
use super::load::PAYLOAD_BYTES;
use super::node::Node;
use super::payload::{Payload, PayloadPool};
use super::runtime;

const PARTITIONS: usize = 12;
/// The backlog that each measurement consumes, and its number of distinct keys.
const MESSAGES: usize = 100_000;
const KEYS: usize = 10_000;
/// Messages per publish request.
const PUBLISH_BATCH: usize = 1_000;
/// The number of times that each rate is measured; the median counts.
const RATE_ROUNDS: usize = 3;
const REBALANCE_ROUNDS: usize = 20;

#[derive(Deserialize)]
struct Page {
    messages: Vec<Delivery>,
}

#[derive(Deserialize)]
struct Delivery {
    partition: usize,
    ack_token: String,
}

/// A connection that pulls from one subscription or as one member.
struct Consumer {
    connection: Connection,
    path: String,
}

/// Prints the tables.
pub(crate) fn run(folder: &Path) -> anyhow::Result<()> {
    runtime()?.block_on(async {
        println!("| nodes | consumers | pull size | subscription, msg/s | group, msg/s | ratio |");
        println!("|---|---|---|---|---|---|");
        for count in [1, 3] {
            let nodes = Node::cluster(&folder.join(format!("groups-{count}")), count).await?;
            fill(&nodes[0].address).await?;
            for (consumers, pull) in [(1, 100), (6, 100), (6, 1_000)] {
                let [plain, group] = compare(&nodes, consumers, pull).await?;
                let ratio = group / plain;
                println!(
                    "| {count} | {consumers} | {pull} | {plain:.0} | {group:.0} | {ratio:.2} |"
                );
            }
            if count > 1 {
                rebalances(&nodes).await?;
            }
        }
        Ok(())
    })
}

/// Creates the topic and its backlog.
async fn fill(address: &str) -> anyhow::Result<()> {
    let mut connection = Connection::open(address).await?;
    let config = json!({"partitions": PARTITIONS}).to_string();
    connection.exchange(&with_body("PUT", "/topics/backlog", config.as_bytes())).await?;
    let payloads = PayloadPool::new(Payload::Random, PAYLOAD_BYTES, PUBLISH_BATCH, 0);
    for first in (0..MESSAGES).step_by(PUBLISH_BATCH) {
        let message = |number: usize| {
            let id = number.to_string();
            let key = (number % KEYS).to_string();
            json!({"topic": "backlog", "id": id, "key": key, "payload": payloads.get(number)})
        };
        let batch: Value = (first..first + PUBLISH_BATCH).map(message).collect();
        connection.exchange(&post("/publish/batch", batch.to_string().as_bytes())).await?;
    }
    Ok(())
}

/// Returns the median rates of a plain subscription and of a group, measured alternately.
async fn compare(nodes: &[Node], consumers: usize, pull: usize) -> anyhow::Result<[f64; 2]> {
    let mut rates = [Vec::new(), Vec::new()];
    for round in 0..RATE_ROUNDS {
        for (field, rates) in ["id", "group"].into_iter().zip(&mut rates) {
            let name = format!("{field}-{consumers}-{pull}-{round}");
            let mut all = Vec::new();
            for node in nodes.iter().cycle().take(consumers) {
                all.push(Consumer::subscribe(node, field, &name).await?);
            }
            rates.push(consume_backlog(all, pull).await?);
        }
    }
    Ok(rates.map(|mut rates| {
        rates.sort_by(f64::total_cmp);
        rates[RATE_ROUNDS / 2]
    }))
}

/// Pulls and acknowledges the whole backlog, and returns messages per second.
async fn consume_backlog(consumers: Vec<Consumer>, pull: usize) -> anyhow::Result<f64> {
    let started = Instant::now();
    let received = Arc::new(AtomicUsize::new(0));
    let run = |mut consumer: Consumer| {
        let received = received.clone();
        tokio::spawn(async move {
            let mut last_ack = Duration::ZERO;
            while received.load(Ordering::Relaxed) < MESSAGES {
                let messages = consumer.pull(pull).await?;
                if !messages.is_empty() {
                    consumer.acknowledge(&messages).await?;
                    received.fetch_add(messages.len(), Ordering::Relaxed);
                    last_ack = started.elapsed();
                }
            }
            anyhow::Ok(last_ack)
        })
    };
    let mut elapsed = Duration::ZERO;
    for task in consumers.into_iter().map(run).collect::<Vec<_>>() {
        elapsed = elapsed.max(task.await??);
    }
    Ok(MESSAGES as f64 / elapsed.as_secs_f64())
}

/// Measures the time from a member's leave request until the remaining member, on another node,
/// has received a message from every partition.
async fn rebalances(nodes: &[Node]) -> anyhow::Result<()> {
    let mut times = Vec::new();
    for round in 0..REBALANCE_ROUNDS {
        let name = format!("rebalance-{round}");
        let node = |at: usize| &nodes[at % nodes.len()];
        let mut leaving = Consumer::subscribe(node(round), "group", &name).await?;
        let mut staying = Consumer::subscribe(node(round + 1), "group", &name).await?;
        leaving.pull(1).await?;
        let started = Instant::now();
        leaving.connection.exchange(&with_body("DELETE", &leaving.path, b"")).await?;
        let mut partitions = BTreeSet::new();
        while partitions.len() < PARTITIONS {
            partitions.extend(staying.pull(1).await?.iter().map(|message| message.partition));
        }
        times.push(started.elapsed());
    }
    times.sort_unstable();
    let median = times[REBALANCE_ROUNDS / 2];
    let max = times[REBALANCE_ROUNDS - 1];
    println!(
        "\nrebalance after a leave, {REBALANCE_ROUNDS} times: p50 {median:.0?}, max {max:.0?}"
    );
    Ok(())
}

impl Consumer {
    /// Subscribes from the first message. `field` is `id` for a subscription, or `group`.
    async fn subscribe(node: &Node, field: &str, name: &str) -> anyhow::Result<Self> {
        let mut connection = Connection::open(&node.address).await?;
        let body = json!({"topics": ["backlog"], "from": "earliest", field: name}).to_string();
        let response = connection.exchange(&post("/subscribe", body.as_bytes())).await?;
        let response: Value = serde_json::from_slice(response)?;
        let id = response["id"].as_str().context("the subscription has no id")?;
        Ok(Self { path: format!("/subscriptions/{id}"), connection })
    }

    async fn pull(&mut self, count: usize) -> anyhow::Result<Vec<Delivery>> {
        let request = get(&format!("{}/messages?max={count}&wait=200ms", self.path));
        Ok(serde_json::from_slice::<Page>(self.connection.exchange(&request).await?)?.messages)
    }

    async fn acknowledge(&mut self, messages: &[Delivery]) -> anyhow::Result<()> {
        let tokens: Vec<&str> = messages.iter().map(|message| message.ack_token.as_str()).collect();
        let body = json!({"tokens": tokens}).to_string();
        self.connection.exchange(&post(&format!("{}/ack", self.path), body.as_bytes())).await?;
        Ok(())
    }
}
