//! Runs one workload on each system in turn, and prints the results.

use std::path::Path;
use std::time::Duration;

use serde_json::json;

use super::BATCH;
use super::report::{Measurement, print_header, print_rate};
use super::workload::Workload;
use crate::activity::ActivityTable;
use crate::append;
use crate::baseline::{BARE, Baseline};
use crate::load::PAYLOAD_BYTES;
use crate::nats::Server;
use crate::node::Node;
use crate::nodes::{Nodes, durability_levels};
use crate::settings::Settings;
use crate::streams::Streams;

/// The maximum duration of the append baseline.
const APPEND_TIME: Duration = Duration::from_secs(10);
/// The maximum duration of the baseline server, which fills the disk faster than a broker.
const BASELINE_TIME: Duration = Duration::from_secs(10);

/// A workload and the systems that run it.
#[derive(Clone, Copy)]
pub(super) struct Comparison {
    /// The number of servers, which is also the replication factor.
    nodes: usize,
    workload: Workload,
    has_append: bool,
    has_baseline: bool,
    has_jetstream: bool,
}

impl Comparison {
    /// Compares Sprawl with JetStream.
    pub(super) fn of(nodes: usize, workload: Workload) -> Self {
        Self { nodes, workload, has_append: false, has_baseline: false, has_jetstream: true }
    }

    /// Adds the baseline of the disk: batches appended to a plain file.
    pub(super) fn with_append(self) -> Self {
        Self { has_append: true, ..self }
    }

    /// Adds the baseline server at its bare layer. It can only publish.
    pub(super) fn with_baseline(self) -> Self {
        Self { has_baseline: true, ..self }
    }

    pub(super) fn without_jetstream(self) -> Self {
        Self { has_jetstream: false, ..self }
    }

    /// Measures the baselines first, so that each row is complete as soon as it is measured.
    pub(super) async fn run(self, settings: &Settings) -> anyhow::Result<()> {
        let has_append = self.has_append && settings.has_append;
        let has_baseline = self.has_baseline && settings.has_baseline;
        let nats_server = if self.has_jetstream { settings.nats_server.as_deref() } else { None };
        let mut names: Vec<&str> = Vec::new();
        if has_append {
            names.push("append");
        }
        if has_baseline {
            names.push("baseline");
        }
        if nats_server.is_some() {
            names.push("JetStream");
        }
        let mut baselines: Vec<Option<f64>> = vec![None; names.len()];
        let mut activities = ActivityTable::default();
        print_header("system", &names);
        if has_append {
            let data = settings.data_dir()?;
            let duration = settings.duration.min(APPEND_TIME);
            let rate = append::rate(data.path(), BATCH, PAYLOAD_BYTES, duration)?;
            baselines[0] = Some(rate);
            print_rate("append + fdatasync", rate, &baselines);
        }
        if has_baseline {
            let measurement = self.measure_baseline(settings, BARE).await?;
            baselines[usize::from(has_append)] = Some(measurement.load.rate());
            measurement.print("baseline", &baselines);
            activities.add("baseline", &measurement.activity);
        }
        if let Some(program) = nats_server {
            let measurement = self.measure_jetstream(settings, program).await?;
            baselines[names.len() - 1] = Some(measurement.load.rate());
            let label = format!("JetStream R{}", self.nodes);
            measurement.print(&label, &baselines);
            activities.add(&label, &measurement.activity);
        }
        if settings.has_sprawl {
            for level in durability_levels(self.nodes) {
                let measurement = self.measure_sprawl(settings, level).await?;
                let label = format!("Sprawl `{level}`");
                measurement.print(&label, &baselines);
                activities.add(&label, &measurement.activity);
            }
        }
        activities.print();
        Ok(())
    }

    pub(super) async fn measure_baseline(
        self,
        settings: &Settings,
        layer: &str,
    ) -> anyhow::Result<Measurement> {
        let data = settings.data_dir()?;
        let servers = Baseline::cluster(data.path(), self.nodes, layer)?;
        // The baseline takes the same publish requests as a node, so it has the same client.
        let leader = Nodes::at(std::slice::from_ref(&servers.address));
        let pids = servers.pids();
        let duration = settings.duration.min(BASELINE_TIME);
        self.workload.measure_with_allocations(&leader, &pids, duration).await
    }

    async fn measure_jetstream(
        self,
        settings: &Settings,
        program: &Path,
    ) -> anyhow::Result<Measurement> {
        let data = settings.data_dir()?;
        let servers = Server::cluster(program, data.path(), self.nodes).await?;
        let pids: Vec<u32> = servers.iter().map(Server::pid).collect();
        let addresses: Vec<String> = servers.iter().map(|server| server.address.clone()).collect();
        let streams = Streams::create(addresses).await?;
        self.workload.measure_with_allocations(&streams, &pids, settings.duration).await
    }

    pub(super) async fn measure_sprawl(
        self,
        settings: &Settings,
        durability: &str,
    ) -> anyhow::Result<Measurement> {
        let data = settings.data_dir()?;
        let servers = Node::cluster(data.path(), self.nodes).await?;
        let pids: Vec<u32> = servers.iter().map(|node| node.pid()).collect();
        let addresses: Vec<String> = servers.iter().map(|node| node.address.clone()).collect();
        let nodes = Nodes::at(&addresses);
        nodes.create_topics(&json!({"durability": durability})).await?;
        self.workload.measure_with_allocations(&nodes, &pids, settings.duration).await
    }
}
