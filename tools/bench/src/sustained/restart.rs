//! Measures the time from the start of a full node until every topic accepts a publish. The page
//! cache stays warm, as it does when only the process restarts.

use std::time::Instant;

use sprawl_launcher::reserve_port;

use crate::connection::{Connection, post, take_retries};
use crate::load::{Limit, Load, TOPICS};
use crate::node::Node;
use crate::nodes::Nodes;
use crate::settings::Settings;

/// The share of the data that is published again before the clean shutdown, so that the node has
/// recent writes both times.
const REFILL_SHARE: f64 = 0.02;

pub(super) async fn run(settings: &Settings, load: Load) -> anyhow::Result<()> {
    println!("| stop | stored, GB | time to stop, s | restart until writable, s |");
    println!("|---|---|---|---|");
    let data = settings.data_dir()?;
    // The node keeps its peer address across restarts, as a deployed one does.
    let port = reserve_port()?.to_string();
    let flags = ["--bind-port", port.as_str(), "--http-port", "0", "--log-level", "warn"];
    let start = || Node::start_with(data.path(), &flags);
    let node = start()?;
    let mut stored = fill(&node, load, settings.restart_bytes).await?;
    let stopping = Instant::now();
    drop(node);
    let node = restart(&start, "kill -9", stored, stopping).await?;
    stored += fill(&node, load, settings.restart_bytes * REFILL_SHARE).await?;
    let stopping = Instant::now();
    node.shut_down()?;
    restart(&start, "clean shutdown", stored, stopping).await.map(drop)
}

/// Publishes at least `bytes` of payload, and returns the exact amount.
async fn fill(node: &Node, load: Load, bytes: f64) -> anyhow::Result<f64> {
    let requests = (bytes as usize).div_ceil(load.connections * load.batch * load.bytes);
    let nodes = Nodes::at(std::slice::from_ref(&node.address));
    let result = load.run(&nodes, Limit::RequestsPerConnection(requests)).await?;
    Ok(result.messages as f64 * load.bytes as f64)
}

/// Starts the node that has just stopped, publishes to every topic, and prints a row.
async fn restart(
    start: &dyn Fn() -> anyhow::Result<Node>,
    label: &str,
    stored: f64,
    stopping: Instant,
) -> anyhow::Result<Node> {
    let stop_time = stopping.elapsed().as_secs_f64();
    let started = Instant::now();
    let node = start()?;
    let mut connection = Connection::open(&node.address).await?;
    for topic in 0..TOPICS {
        let body = format!("{{\"topic\":\"topic-{topic}\",\"payload\":\"restarted\"}}");
        connection.exchange(&post("/publish", body.as_bytes())).await?;
    }
    let restart_time = started.elapsed().as_secs_f64();
    // Rejections are expected while the node recovers.
    take_retries();
    println!("| {label} | {:.1} | {stop_time:.2} | {restart_time:.2} |", stored / 1e9);
    Ok(node)
}
