//! Benchmarks batched publishing during a pass of the scrubber against a node without one.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use serde_json::Value;

use super::connection::{Connection, get, post};
use super::load::{BATCH_CONNECTIONS, Limit, Load, PAYLOAD_BYTES};
use super::node::Node;
use super::nodes::Nodes;
use super::runtime;

/// The number of times that each setup is measured. The setups take turns at going first.
const ROUNDS: usize = 7;
const ROUND_TIME: Duration = Duration::from_secs(10);
const BATCH: usize = 256;
/// The size of the messages that are stored first, so that the pass outlasts the round.
const STORED_BYTES: usize = 256 << 20;
const SETUPS: [&str; 2] = ["`--scrub-rate 0`", "scrubbing at the default rate"];

struct Round {
    /// Messages per second.
    published: f64,
    /// MiB per second.
    scrubbed: f64,
}

/// Prints the table.
pub(crate) fn run(folder: &Path) -> anyhow::Result<()> {
    let mut rounds = SETUPS.map(|_| Vec::<Round>::new());
    for round in 0..ROUNDS {
        for setup in [round % 2, 1 - round % 2] {
            rounds[setup].push(runtime()?.block_on(measure(folder, setup == 1))?);
        }
    }
    for own in &mut rounds {
        own.sort_by(|one, other| one.published.total_cmp(&other.published));
    }
    println!("| setup | median, msg/s | range | scrubbed, MiB/s | ratio |\n|---|---|---|---|---|");
    for (title, own) in SETUPS.into_iter().zip(&rounds) {
        let Round { published, scrubbed } = own[ROUNDS / 2];
        let range = format!("{:.0}–{:.0}", own[0].published, own[ROUNDS - 1].published);
        let ratio = published / rounds[0][ROUNDS / 2].published;
        println!("| {title} | {published:.0} | {range} | {scrubbed:.1} | {ratio:.3} |");
    }
    Ok(())
}

async fn measure(folder: &Path, is_scrubbing: bool) -> anyhow::Result<Round> {
    let mut flags = vec!["--bind-port=0", "--http-port=0", "--log-level=error"];
    if !is_scrubbing {
        flags.push("--scrub-rate=0");
    }
    let data = tempfile::tempdir_in(folder)?;
    let node = Node::start_with(data.path(), &flags)?;
    let nodes = Nodes::at(std::slice::from_ref(&node.address));
    let load = Load::prebuilt(BATCH_CONNECTIONS, BATCH);
    let requests = STORED_BYTES.div_ceil(BATCH_CONNECTIONS * BATCH * PAYLOAD_BYTES);
    load.run(&nodes, Limit::RequestsPerConnection(requests)).await?;
    if is_scrubbing {
        // The first regular pass would begin only after the round. This one has the same rate.
        let mut connection = Connection::open(&node.address).await?;
        let status = connection.send(&post("/store/scrub", b"")).await?.status;
        ensure!(status == 202, "POST /store/scrub failed with status {status}");
    }
    let before = scrubbed_mebibytes(&node).await?;
    let started = Instant::now();
    let published = load.publish_to(&nodes, ROUND_TIME).await?;
    let scrubbed = (scrubbed_mebibytes(&node).await? - before) / started.elapsed().as_secs_f64();
    ensure!((scrubbed > 0.0) == is_scrubbing, "the scrubber verified {scrubbed} MiB/s");
    Ok(Round { published, scrubbed })
}

/// Returns the progress of the scrubber's first pass. Fails if that has ended.
async fn scrubbed_mebibytes(node: &Node) -> anyhow::Result<f64> {
    let mut connection = Connection::open(&node.address).await?;
    let report: Value = serde_json::from_slice(connection.send(&get("/store/damage")).await?.body)?;
    let bytes = report["scrubber"]["bytes"].as_f64().context("GET /store/damage failed")?;
    ensure!(report["scrubber"]["passes"] == 0, "the pass ended before the round: {report}");
    Ok(bytes / f64::from(1 << 20))
}
