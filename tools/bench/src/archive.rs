//! Benchmarks the archive: upload rate, read rate compared with the disk, and the compression of
//! real text. The object store is a folder, or the service at `MINIO_ENDPOINT`.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use serde_json::Value;

use super::batches::{BATCH_CONNECTIONS, read, read_random};
use super::connection::{Connection, get};
use super::load::Load;
use super::node::Node;
use super::nodes::Nodes;
use super::{RUN_TIME, latency, runtime};

/// Flags for a single node that logs only errors.
pub(crate) const QUIET: [&str; 6] =
    ["--bind-port", "0", "--http-port", "0", "--log-level", "error"];
/// The bucket used with an S3 service.
pub(crate) const BUCKET: &str = "sprawl-benchmark";
/// Messages per request.
const BATCH: usize = 1_000;
/// Messages per request in the latency measurement, and its number of rounds.
const LATENCY_BATCH: usize = 16;
const ROUNDS: usize = 3;
/// Timeout and poll interval of the wait until everything is archived.
const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Amount of text to compress, and the size of an archived block.
const TEXT_BYTES: usize = 32 << 20;
const BLOCK_BYTES: usize = 256 << 10;

/// Prints the tables.
pub(crate) fn run(folder: &Path) -> anyhow::Result<()> {
    let data = folder.join("data");
    // A small cache, so that reads hit the disk or the object store.
    let small = [&QUIET[..], &["--memory-max-size", "1MiB"]].concat();
    let load = Load::of(BATCH_CONNECTIONS, BATCH);
    let node = Node::start_with(&data, &small)?;
    let (published, disk) = runtime()?.block_on(async {
        let published = load.publish(&node.address, RUN_TIME).await?;
        anyhow::Ok((published, reads(&node).await?))
    })?;
    drop(node);
    let objects = folder.join("objects");
    let archive_early = ["--segment-age", "1s", "--disk-to-cloud-age", "1s"];
    let flags = [&small[..], &store_flags(&objects)?, &archive_early].concat();
    let node = Node::start_with(&data, &flags)?;
    let (archived, cloud) = runtime()?.block_on(async {
        let archived = wait_until_archived(&node).await?;
        anyhow::Ok((archived, reads(&node).await?))
    })?;
    drop(node);
    // Repeat the load while messages older than one second are archived.
    let node = Node::start_with(&folder.join("other"), &flags)?;
    let while_archiving = runtime()?.block_on(load.publish(&node.address, RUN_TIME))?;
    drop(node);
    println!("| operation | msg/s | ratio |\n|---|---|---|");
    println!("| publish, archiving off | {published:.0} | 1 |");
    println!("| archive | {archived:.0} | {:.2} |", archived / published);
    println!(
        "| publish while archiving | {while_archiving:.0} | {:.2} |",
        while_archiving / published
    );
    for (pattern, disk, cloud) in
        [("", disk.0, cloud.0), (", random single messages", disk.1, cloud.1)]
    {
        println!("| read from disk{pattern} | {disk:.0} | 1 |");
        println!("| read from the object store{pattern} | {cloud:.0} | {:.2} |", cloud / disk);
    }
    latency_while_archiving(folder, &small, &flags)?;
    compress()
}

/// Returns the flags that select the object store: the S3 bucket, or a new folder.
pub(crate) fn store_flags(objects: &Path) -> anyhow::Result<[&str; 4]> {
    if std::env::var_os("MINIO_ENDPOINT").is_some() {
        return Ok(["--storage-type", "s3", "--s3-bucket", BUCKET]);
    }
    std::fs::create_dir_all(objects)?;
    let objects = objects.to_str().context("path is not valid UTF-8")?;
    Ok(["--storage-type", "folder", "--archive-folder", objects])
}

/// Measures sequential reads and random single reads, in messages per second.
async fn reads(node: &Node) -> anyhow::Result<(f64, f64)> {
    Ok((read(&node.address, RUN_TIME).await?, read_random(&node.address, RUN_TIME).await?))
}

/// Prints publish latency at half of peak throughput, alternately with archiving off and with
/// archiving after one second.
fn latency_while_archiving(
    folder: &Path,
    plain: &[&str],
    archiving: &[&str],
) -> anyhow::Result<()> {
    let load = Load::of(latency::CONNECTIONS, LATENCY_BATCH);
    let runtime = runtime()?;
    let start = |name: &str, flags: &[&str]| {
        let node = Node::start_with(&folder.join(name), flags)?;
        let nodes = Nodes::at(std::slice::from_ref(&node.address));
        anyhow::Ok((node, nodes))
    };
    let (node, nodes) = start("peak", plain)?;
    let rate = runtime.block_on(latency::peak(&nodes, load, RUN_TIME, false))? / 2.0;
    drop(node);
    println!("\n| archiving, at {rate:.0} msg/s | ack: p50, ms | p99 | p99.9 | max |");
    println!("|---|---|---|---|---|");
    for round in 0..ROUNDS {
        for (label, flags) in [("off", plain), ("after 1 s", archiving)] {
            let (_running, nodes) = start(&format!("{label} {round}"), flags)?;
            let run = latency::open_loop(&nodes, load, rate, latency::OPEN_LOOP_TIME, false);
            let result = runtime.block_on(run)?;
            println!("| {label} {} |", latency::percentiles(&result.stored.latencies));
        }
    }
    Ok(())
}

/// Waits until all messages are archived and evicted from disk. Returns messages per second.
pub(crate) async fn wait_until_archived(node: &Node) -> anyhow::Result<f64> {
    node.ready().await?;
    let mut connection = Connection::open(&node.address).await?;
    let started = Instant::now();
    loop {
        let response = connection.send(&get("/store")).await?;
        let stats: Value = serde_json::from_slice(response.body)?;
        let count = |tier: &str| stats[tier]["message_count"].as_u64().unwrap_or_default();
        if count("cloud") > 0 && count("disk") == 0 {
            return Ok(count("cloud") as f64 / started.elapsed().as_secs_f64());
        }
        anyhow::ensure!(
            started.elapsed() < ARCHIVE_TIMEOUT,
            "timed out waiting for archiving: {stats}"
        );
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns source code of the dependencies, as a sample of real text.
pub(crate) fn sources() -> anyhow::Result<Vec<u8>> {
    let home = std::env::var_os("CARGO_HOME").map(PathBuf::from);
    let home = home.or_else(|| Some(PathBuf::from(std::env::var_os("HOME")?).join(".cargo")));
    let mut text = Vec::new();
    collect_sources(
        &home.context("neither CARGO_HOME nor HOME is set")?.join("registry/src"),
        &mut text,
    )?;
    anyhow::ensure!(!text.is_empty(), "no dependency sources found in the Cargo registry");
    Ok(text)
}

/// Prints the compression ratio and speed of several Zstandard levels.
fn compress() -> anyhow::Result<()> {
    let text = sources()?;
    println!("\n| level | compressed size, ratio | MB/s | CPU, ratio |\n|---|---|---|---|");
    let mut reference = None;
    for level in [1, 3, 6, 9] {
        let started = Instant::now();
        let mut bytes = 0;
        for block in text.chunks(BLOCK_BYTES) {
            let mut packed = vec![0; zstd_safe::compress_bound(block.len())];
            let size = zstd_safe::compress(&mut packed[..], block, level);
            bytes += size.map_err(zstd_safe::get_error_name).map_err(anyhow::Error::msg)?;
        }
        let took = started.elapsed().as_secs_f64();
        let share = bytes as f64 / text.len() as f64;
        let rate = text.len() as f64 / took / 1e6;
        let ratio = took / *reference.get_or_insert(took);
        println!("| {level} | {share:.3} | {rate:.0} | {ratio:.1} |");
    }
    Ok(())
}

/// Appends Rust sources in name order until `text` is large enough.
fn collect_sources(folder: &Path, text: &mut Vec<u8>) -> anyhow::Result<()> {
    let mut all: Vec<PathBuf> = std::fs::read_dir(folder)?
        .map(|entry| entry.map(|entry| entry.path()))
        .collect::<Result<_, _>>()?;
    all.sort();
    for path in all {
        if text.len() >= TEXT_BYTES {
            return Ok(());
        }
        if path.is_dir() {
            collect_sources(&path, text)?;
        } else if path.extension().is_some_and(|kind| kind == "rs") {
            text.extend(std::fs::read(&path)?);
        }
    }
    Ok(())
}
