//! Publishes for five minutes while retention deletes, to show whether the rate holds.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use anyhow::ensure;
use serde_json::json;

use super::report::print_header;
use super::workload::Workload;
use crate::activity::ActivityTable;
use crate::load::Load;
use crate::node::Node;
use crate::nodes::Nodes;
use crate::settings::Settings;

/// The number of periods. Each lasts twice the configured duration: one minute by default.
const PERIODS: u32 = 5;
/// The retention of each topic. A lower one would free no more space, because a partition keeps its
/// newest 1,000,000 entries for deduplication.
const RETENTION_BYTES: u64 = 1 << 30;
/// The directory size at which the run stops, before it fills the disk.
const DIRECTORY_BYTES_MAX: u64 = 20_000_000_000;

pub(super) async fn run(settings: &Settings, load: Load) -> anyhow::Result<()> {
    let data = settings.data_dir()?;
    let node = Node::start(data.path())?;
    let nodes = Nodes::at(std::slice::from_ref(&node.address));
    nodes.create_topics(&json!({"retention_bytes": RETENTION_BYTES})).await?;
    print_header("time", &["first period"]);
    let period = settings.duration * 2;
    let mut rates = Vec::<f64>::new();
    let mut written = 0.0;
    let mut bytes = 0;
    let mut activities = ActivityTable::default();
    for number in 1..=PERIODS {
        let measurement = Workload::Publish(load).measure(&nodes, &[node.pid()], period).await?;
        rates.push(measurement.load.rate());
        written += measurement.write_amplification * measurement.load.rate();
        bytes = allocated_bytes(data.path());
        let label = format!("{:?}, {:.1} GB on disk", period * number, bytes as f64 / 1e9);
        measurement.print(&label, &[Some(rates[0])]);
        activities.add(&format!("{:?}", period * number), &measurement.activity);
        ensure!(bytes < DIRECTORY_BYTES_MAX, "retention does not keep up with the load");
    }
    println!(
        "\nlast period / first: {:.2}; bytes written per byte: {:.2}; final directory: {:.1} GB",
        rates[rates.len() - 1] / rates[0],
        written / rates.iter().sum::<f64>(),
        bytes as f64 / 1e9,
    );
    activities.print();
    Ok(())
}

/// The disk space of a file or directory tree. Files that are deleted meanwhile count as empty.
fn allocated_bytes(path: &Path) -> u64 {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| allocated_bytes(&entry.path())).sum(),
        Err(_) => path.metadata().map_or(0, |metadata| metadata.blocks() * 512),
    }
}
