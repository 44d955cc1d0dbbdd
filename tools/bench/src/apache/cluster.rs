//! A cluster of either broker, administered through the Kafka protocol.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::{
    CreateTopicsRequest, DeleteTopicsRequest, MetadataRequest, MetadataResponse, TopicName,
};
use sprawl_launcher::Process;
use tempfile::TempDir;

use super::java;
use crate::activity::ActivityMeter;
use crate::kafka_client::{KafkaConnection, METADATA_VERSION, name};
use crate::node::Node;
use crate::nodes::Nodes;
use crate::usage;

const ADMIN_VERSION: i16 = 3;
const ADMIN_TIMEOUT_MS: i32 = 30_000;
/// The longest wait for a cluster to form, or for a topic to get its replicas.
const WAIT_MAX: Duration = Duration::from_secs(180);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Broker {
    Kafka,
    SyncingKafka,
    Sprawl,
}

/// The processes end, and then their data is deleted, on drop.
pub(crate) struct Cluster {
    nodes: Vec<Node>,
    brokers: Vec<Process>,
    _folder: TempDir,
    pub(crate) address: String,
    topics: Vec<TopicName>,
    created: usize,
}

impl Broker {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Kafka => "Kafka",
            Self::SyncingKafka => "Kafka, `flush.messages=1`",
            Self::Sprawl => "Sprawl",
        }
    }
}

impl Cluster {
    pub(crate) async fn start(folder: &Path, broker: Broker, count: usize) -> anyhow::Result<Self> {
        let folder = tempfile::tempdir_in(folder)?;
        let (nodes, (brokers, address)) = if broker == Broker::Sprawl {
            let nodes = Node::cluster_with(folder.path(), count, &["--kafka-port=0"]).await?;
            let address = nodes.first().and_then(|node| node.listener("Kafka"));
            let address = address.context("no node has a Kafka listener")?.to_owned();
            (nodes, (Vec::new(), address))
        } else {
            (Vec::new(), java::brokers(folder.path(), count, broker == Broker::SyncingKafka)?)
        };
        let cluster =
            Self { nodes, brokers, _folder: folder, address, topics: Vec::new(), created: 0 };
        cluster.await_metadata(|it| (it.brokers.len() == count).then_some(())).await?;
        Ok(cluster)
    }

    /// Creates a topic on all nodes. Returns its name, and the leader of its first partition.
    pub(super) async fn create_topic(
        &mut self,
        partitions: i32,
    ) -> anyhow::Result<(String, String)> {
        let topic = format!("bench-{}", self.created);
        self.created += 1;
        let leader = self.create_named_topic(&topic, partitions).await?;
        Ok((topic, leader))
    }

    /// Creates a topic on all nodes. Returns the leader of its first partition.
    pub(crate) async fn create_named_topic(
        &mut self,
        topic: &str,
        partitions: i32,
    ) -> anyhow::Result<String> {
        let replicas = self.pids().count();
        let wanted = CreatableTopic::default()
            .with_name(name(topic))
            .with_num_partitions(partitions)
            .with_replication_factor(replicas as i16);
        let request = CreateTopicsRequest::default().with_topics(vec![wanted]);
        let response = self.connect().await?.call(&request, ADMIN_VERSION).await?;
        ensure!(response.topics.iter().all(|it| it.error_code == 0), "{response:?}");
        self.topics.push(name(topic));
        let leader = self.await_metadata(|metadata| {
            let found = metadata.topics.iter().find(|it| it.name == Some(name(topic)))?;
            let first = found.partitions.first().filter(|it| it.isr_nodes.len() == replicas)?;
            let leader = metadata.brokers.iter().find(|it| it.node_id == first.leader_id)?;
            Some(format!("{}:{}", leader.host.as_str(), leader.port))
        });
        leader.await
    }

    /// A client of the HTTP API. The broker must be Sprawl.
    pub(crate) fn http_api(&self) -> Nodes {
        let addresses: Vec<String> = self.nodes.iter().map(|node| node.address.clone()).collect();
        Nodes::at(&addresses)
    }

    pub(super) async fn delete_topics(&mut self) -> anyhow::Result<()> {
        let request = DeleteTopicsRequest::default()
            .with_topic_names(std::mem::take(&mut self.topics))
            .with_timeout_ms(ADMIN_TIMEOUT_MS);
        let response = self.connect().await?.call(&request, ADMIN_VERSION).await?;
        ensure!(response.responses.iter().all(|it| it.error_code == 0), "{response:?}");
        Ok(())
    }

    /// The bytes that a node has written to files so far, on average.
    pub(super) fn written_bytes(&self) -> anyhow::Result<f64> {
        let total = self.pids().map(usage::dirtied_bytes).sum::<anyhow::Result<u64>>()?;
        Ok(total as f64 / self.pids().count() as f64)
    }

    /// The sum of the nodes' highest resident memory, in bytes.
    pub(super) fn peak_memory(&self) -> anyhow::Result<u64> {
        self.pids().map(usage::peak_resident).sum()
    }

    /// The CPU time that the JIT compilers of a node have taken so far, on average.
    pub(crate) fn compiler_seconds(&self) -> anyhow::Result<f64> {
        let each = self.brokers.iter().map(|it| usage::thread_seconds(it.id(), " CompilerThre"));
        Ok(each.sum::<anyhow::Result<f64>>()? / self.pids().count() as f64)
    }

    pub(super) fn start_meter(&self) -> anyhow::Result<ActivityMeter> {
        ActivityMeter::start(&self.pids().collect::<Vec<_>>())
    }

    fn pids(&self) -> impl Iterator<Item = u32> {
        self.nodes.iter().map(|node| node.pid()).chain(self.brokers.iter().map(|it| it.id()))
    }

    async fn connect(&self) -> anyhow::Result<KafkaConnection> {
        KafkaConnection::open(&self.address).await
    }

    async fn await_metadata<T>(
        &self,
        find: impl Fn(&MetadataResponse) -> Option<T>,
    ) -> anyhow::Result<T> {
        let started = Instant::now();
        let request = MetadataRequest::default().with_topics(None);
        loop {
            let metadata = async { self.connect().await?.call(&request, METADATA_VERSION).await };
            let metadata = metadata.await;
            if let Some(found) = metadata.as_ref().ok().and_then(&find) {
                return Ok(found);
            }
            ensure!(started.elapsed() < WAIT_MAX, "the cluster is not ready: {metadata:?}");
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}
