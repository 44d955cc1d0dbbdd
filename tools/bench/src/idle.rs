//! Measures the cost of idle clusters of one, three and ten nodes: CPU time, wakeups, bytes and
//! datagrams per second.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Context as _;

use super::connection::{Connection, get};
use super::node::Node;
use super::usage;

/// Duration of the measurement.
const RUN_TIME: Duration = Duration::from_secs(30);
/// Wait before measuring, so that startup work has finished.
const IDLE_WAIT: Duration = Duration::from_secs(10);

/// A node's resource counters.
#[derive(Clone, Copy, Default)]
struct ResourceUsage {
    cpu: f64,
    wakeups: f64,
    sent: f64,
    datagrams: f64,
}

pub(crate) fn run(folder: &Path) -> anyhow::Result<()> {
    println!("| nodes | CPU, % of a core | wakeups/s | TCP bytes/s sent | datagrams/s sent |");
    println!("|---|---|---|---|---|");
    for count in [1, 3, 10] {
        let per_node =
            super::runtime()?.block_on(measure(&folder.join(count.to_string()), count))?;
        let summarize = |field: fn(&ResourceUsage) -> f64| {
            let values = || per_node.iter().map(field);
            let mean = values().sum::<f64>() / count as f64;
            format!("{mean:.1} (max {:.1})", values().fold(0.0, f64::max))
        };
        let cpu = summarize(|usage| usage.cpu * 100.0);
        let wakeups = summarize(|usage| usage.wakeups);
        let sent = summarize(|usage| usage.sent);
        let datagrams = summarize(|usage| usage.datagrams);
        println!("| {count} | {cpu} | {wakeups} | {sent} | {datagrams} |");
    }
    Ok(())
}

/// Returns the usage per second of each node in a cluster of `count` nodes.
async fn measure(folder: &Path, count: usize) -> anyhow::Result<Vec<ResourceUsage>> {
    let nodes = Node::cluster(folder, count).await?;
    tokio::time::sleep(IDLE_WAIT).await;
    let mut before = Vec::new();
    for node in &nodes {
        before.push((read_usage(node).await?, Instant::now()));
    }
    tokio::time::sleep(RUN_TIME).await;
    let mut per_node = Vec::new();
    for (node, (before, since)) in nodes.iter().zip(before) {
        let now = read_usage(node).await?;
        let seconds = since.elapsed().as_secs_f64();
        per_node.push(ResourceUsage {
            cpu: (now.cpu - before.cpu) / seconds,
            wakeups: (now.wakeups - before.wakeups) / seconds,
            sent: (now.sent - before.sent) / seconds,
            datagrams: (now.datagrams - before.datagrams) / seconds,
        });
    }
    Ok(per_node)
}

async fn read_usage(node: &Node) -> anyhow::Result<ResourceUsage> {
    let mut connection = Connection::open(&node.address).await?;
    let response = connection.send(&get("/metrics")).await?;
    let text = String::from_utf8_lossy(response.body).into_owned();
    let counter = |event: &str| {
        let label = format!("what=\"{event}\"");
        let mut lines = text.lines().filter(|line| line.starts_with("sprawl_peer_events"));
        let line =
            lines.find(|line| line.contains(&label)).context("peer event counter not found")?;
        let value = line.rsplit(' ').next().context("counter has no value")?;
        anyhow::Ok(value.parse::<f64>()?)
    };
    Ok(ResourceUsage {
        cpu: usage::cpu_seconds(node.pid())?,
        wakeups: node.wakeups()?,
        sent: counter("bytes_sent")?,
        datagrams: counter("datagrams_sent")?,
    })
}
