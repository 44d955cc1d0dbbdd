//! Measures the time from a message's scheduled publish until a waiting consumer has it, at one
//! fixed rate for all systems. Sprawl runs beside Apache Kafka over the Kafka protocol, and beside
//! NATS JetStream over HTTP.
//!
//! | Variable | Effect |
//! |---|---|
//! | `BENCH_RATE` | Messages per second, over all topics; 1,000 by default |
//! | `BENCH_SECONDS` | The duration of a round; 10 by default |
//! | `BENCH_BROKERS` | For the Kafka protocol, a subset of `kafka`, `syncing-kafka` and `sprawl` |
//! | `BENCH_SYSTEMS` | For the other tables, a subset of `sprawl`, `jetstream` and `append` |
//! | `KAFKA_CLASSPATH`, `NATS_SERVER`, `BENCH_SERVER` | The paths of the servers |

mod delivery;
mod open_loop;
mod report;

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use serde_json::json;

use self::delivery::Clients;
use super::apache::{Broker, Cluster, brokers, cluster_sizes};
use super::kafka_topics::KafkaTopics;
use super::load::{PAYLOAD_BYTES, TOPICS};
use super::nats::Server;
use super::node::Node;
use super::nodes::{Nodes, durability_levels};
use super::settings::{Settings, positive_number};
use super::streams::Streams;
use super::system::System;
use super::{append, runtime};

/// The defaults of `BENCH_RATE` and `BENCH_SECONDS`.
const RATE: f64 = 1_000.0;
const ROUND_SECONDS: f64 = 10.0;
/// The rounds after the warm-up, whose median counts.
const ROUNDS: usize = 3;
/// The maximum duration of a round of the append baseline.
const APPEND_TIME: Duration = Duration::from_secs(3);
/// A JVM optimizes a method only after about 15,000 calls, so at a low rate its compilers can be
/// idle long before it is warm.
const JVM_WARM_UP_ROUNDS_MIN: usize = 3;
const JVM_WARM_UP_ROUNDS_MAX: usize = 18;
/// A JVM is warm after a round in which its compilers took less than this share of one core.
const COMPILING_SHARE_MAX: f64 = 0.03;

struct Suite {
    settings: Settings,
    brokers: Vec<Broker>,
    /// Messages per second.
    rate: f64,
}

/// Prints the tables for each of these cluster sizes, or for one and three nodes.
pub(crate) fn run(folder: &Path, sizes: &[&str]) -> anyhow::Result<()> {
    let sizes = cluster_sizes(sizes)?;
    let suite = Suite {
        settings: Settings::from_env(folder, ROUND_SECONDS)?,
        brokers: brokers()?,
        rate: positive_number("BENCH_RATE", RATE)?,
    };
    let runtime = runtime()?;
    for nodes in sizes {
        println!("\nNodes: {nodes}. Messages per second: {}. Times are in ms.", suite.rate);
        if suite.settings.has_append {
            suite.measure_append()?;
        }
        runtime.block_on(suite.compare_with_kafka(nodes))?;
        runtime.block_on(suite.compare_with_jetstream(nodes))?;
    }
    Ok(())
}

impl Suite {
    fn measure_append(&self) -> anyhow::Result<()> {
        let data = self.settings.data_dir()?;
        let duration = self.settings.duration.min(APPEND_TIME);
        let mut rounds = Vec::new();
        for _ in 0..ROUNDS {
            rounds.push(append::latencies(data.path(), PAYLOAD_BYTES, duration)?);
        }
        report::print_baseline(&rounds);
        Ok(())
    }

    async fn compare_with_kafka(&self, nodes: usize) -> anyhow::Result<()> {
        if !self.brokers.is_empty() {
            report::print_header("Kafka protocol");
        }
        for &broker in &self.brokers {
            if broker == Broker::Sprawl {
                for level in durability_levels(nodes) {
                    self.measure_sprawl_over_kafka(nodes, level).await?;
                }
            } else {
                self.measure_kafka(broker, nodes).await?;
            }
        }
        Ok(())
    }

    async fn compare_with_jetstream(&self, nodes: usize) -> anyhow::Result<()> {
        if self.settings.nats_server.is_some() || self.settings.has_sprawl {
            report::print_header("NATS and HTTP");
        }
        if let Some(program) = &self.settings.nats_server {
            self.measure_jetstream(program, nodes).await?;
        }
        if self.settings.has_sprawl {
            for level in durability_levels(nodes) {
                self.measure_sprawl_over_http(nodes, level).await?;
            }
        }
        Ok(())
    }

    async fn measure_kafka(&self, broker: Broker, nodes: usize) -> anyhow::Result<()> {
        let data = self.settings.data_dir()?;
        let mut cluster = Cluster::start(data.path(), broker, nodes).await?;
        let topics = create_topics(&mut cluster).await?;
        self.measure(broker.name(), &topics, Some(&cluster)).await
    }

    async fn measure_sprawl_over_kafka(&self, nodes: usize, level: &str) -> anyhow::Result<()> {
        let data = self.settings.data_dir()?;
        let mut cluster = Cluster::start(data.path(), Broker::Sprawl, nodes).await?;
        let topics = create_topics(&mut cluster).await?;
        // The Kafka protocol cannot express this setting.
        cluster.http_api().update_topics(&json!({"durability": level})).await?;
        self.measure(&format!("Sprawl `{level}`"), &topics, None).await
    }

    async fn measure_jetstream(&self, program: &Path, nodes: usize) -> anyhow::Result<()> {
        let data = self.settings.data_dir()?;
        let servers = Server::cluster(program, data.path(), nodes).await?;
        let addresses = servers.iter().map(|server| server.address.clone()).collect();
        let streams = Streams::create(addresses).await?;
        self.measure(&format!("JetStream R{nodes}"), &streams, None).await
    }

    async fn measure_sprawl_over_http(&self, nodes: usize, level: &str) -> anyhow::Result<()> {
        let data = self.settings.data_dir()?;
        let servers = Node::cluster(data.path(), nodes).await?;
        let addresses: Vec<String> = servers.iter().map(|node| node.address.clone()).collect();
        let api = Nodes::at(&addresses);
        api.create_topics(&json!({"durability": level})).await?;
        self.measure(&format!("Sprawl `{level}`"), &api, None).await
    }

    /// Warms a system up, measures it, and prints its row. `jvms` is its cluster, if it is Kafka.
    async fn measure<S: System>(
        &self,
        label: &str,
        system: &S,
        jvms: Option<&Cluster>,
    ) -> anyhow::Result<()> {
        let mut clients = Clients::connect(system).await?;
        let started = Instant::now();
        let warmed = match jvms {
            Some(cluster) => self.warm_up_jvms(&mut clients, cluster).await,
            None => clients.round(self.rate, self.settings.duration).await.map(drop),
        };
        warmed.with_context(|| format!("{label} failed in its warm-up"))?;
        let warm_up = started.elapsed();
        let mut rounds = Vec::new();
        for _ in 0..ROUNDS {
            let round = clients.round(self.rate, self.settings.duration).await;
            rounds.push(round.with_context(|| format!("{label} failed"))?);
        }
        report::print_row(label, warm_up, &rounds);
        Ok(())
    }

    /// Runs rounds until the JIT compilers have settled.
    async fn warm_up_jvms<S: System>(
        &self,
        clients: &mut Clients<S>,
        cluster: &Cluster,
    ) -> anyhow::Result<()> {
        for round in 1..=JVM_WARM_UP_ROUNDS_MAX {
            let started = Instant::now();
            let before = cluster.compiler_seconds()?;
            clients.round(self.rate, self.settings.duration).await?;
            let share = (cluster.compiler_seconds()? - before) / started.elapsed().as_secs_f64();
            if round >= JVM_WARM_UP_ROUNDS_MIN && share < COMPILING_SHARE_MAX {
                return Ok(());
            }
        }
        eprintln!("the JIT compilers are still busy after the warm-up; raise BENCH_SECONDS");
        Ok(())
    }
}

/// Creates the topics of a load, each with one partition.
async fn create_topics(cluster: &mut Cluster) -> anyhow::Result<KafkaTopics> {
    for topic in 0..TOPICS {
        cluster.create_named_topic(&KafkaTopics::name(topic), 1).await?;
    }
    Ok(KafkaTopics::at(&cluster.address))
}
