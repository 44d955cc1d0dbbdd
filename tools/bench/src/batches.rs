//! Benchmarks batches of 1 KiB messages, in process and over HTTP, against plain append +
//! fdatasync.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use serde_json::Value;

use super::connection::{Connection, get};
use super::load::{Load, PAYLOAD_BYTES};
use super::node::Node;
use super::requests::RequestGenerator;
use super::{RUN_TIME, append, process, runtime};

/// Number of connections that publish batches.
pub(crate) const BATCH_CONNECTIONS: usize = 4;
/// Number of connections that read.
pub(crate) const READ_CONNECTIONS: usize = 2;
/// The fractional parts of its multiples are evenly distributed.
const GOLDEN_RATIO: f64 = 0.618_033_988_749_895;
/// Wait before a node's idle memory is measured.
const IDLE_WAIT: Duration = Duration::from_secs(2);

/// Prints the table. `only` restricts it to one batch size.
pub(crate) fn run(folder: &Path, only: Option<usize>) -> anyhow::Result<()> {
    println!(
        "| batch | append + fdatasync, msg/s | in process | ratio | HTTP, request per message | \
         ratio | HTTP, request per batch | ratio | read back |"
    );
    println!("|---|---|---|---|---|---|---|---|---|");
    for batch in [1, 16, 32, 64, 128, 1024] {
        if only.is_some_and(|only| only != batch) {
            continue;
        }
        let baseline = append::rate(folder, batch, PAYLOAD_BYTES, RUN_TIME)?;
        let process = process::rate(&folder.join(format!("process-{batch}")), batch, RUN_TIME)?;
        let node = Node::start(&folder.join(format!("singly-{batch}")))?;
        let singly = runtime()?.block_on(Load::of(batch, 1).publish(&node.address, RUN_TIME))?;
        drop(node);
        let (batched, read) = batched(&folder.join(format!("batched-{batch}")), batch)?;
        println!(
            "| {batch} | {baseline:.0} | {process:.0} | {:.2} | {singly:.0} | {:.2} \
             | {batched:.0} | {:.2} | {read:.0} |",
            process / baseline,
            singly / baseline,
            batched / baseline,
        );
    }
    let (start, idle) = idle(&folder.join("idle"))?;
    println!("\nprocess start to first response: {} ms", start.as_millis());
    println!("resident memory of an idle node: {:.1} MB", idle as f64 / 1e6);
    Ok(())
}

/// Measures publishing with `batch` messages per request over a few connections, then reading back.
/// Both are in messages per second.
fn batched(folder: &Path, batch: usize) -> anyhow::Result<(f64, f64)> {
    let node = Node::start(folder)?;
    runtime()?.block_on(async {
        let published = Load::of(BATCH_CONNECTIONS, batch).publish(&node.address, RUN_TIME).await?;
        Ok((published, read(&node.address, RUN_TIME).await?))
    })
}

/// Reads the first topic from its start in a loop. Returns messages per second.
pub(crate) async fn read(address: &str, duration: Duration) -> anyhow::Result<f64> {
    let started = Instant::now();
    let mut readers = Vec::new();
    for _ in 0..READ_CONNECTIONS {
        let address = address.to_owned();
        readers.push(tokio::spawn(async move {
            let mut connection = Connection::open(&address).await?;
            let mut offset = 0u64;
            let mut count = 0u64;
            while started.elapsed() < duration {
                let request = get(&format!("/topics/topic-0/messages?offset={offset}&max=1000"));
                let response = connection.exchange(&request).await?;
                let tail = String::from_utf8_lossy(&response[response.len().saturating_sub(120)..]);
                let number = |name: &str| {
                    let after = tail.split_once(name)?.1;
                    after.split(|c: char| !c.is_ascii_digit()).next()?.parse::<u64>().ok()
                };
                let next = number("\"next_offset\":").context("response lacks next_offset")?;
                count += next - offset;
                let end = number("\"end_offset\":").context("response lacks end_offset")?;
                offset = if next == end { 0 } else { next };
            }
            anyhow::Ok(count)
        }));
    }
    let mut count = 0;
    for reader in readers {
        count += reader.await??;
    }
    Ok(count as f64 / started.elapsed().as_secs_f64())
}

/// Reads single messages at scattered offsets of the first topic. Returns messages per second.
pub(crate) async fn read_random(address: &str, duration: Duration) -> anyhow::Result<f64> {
    let mut connection = Connection::open(address).await?;
    let topic: Value = serde_json::from_slice(connection.exchange(&get("/topics/topic-0")).await?)?;
    let end = topic["partitions"][0]["end_offset"].as_u64().context("response lacks end_offset")?;
    let started = Instant::now();
    let readers = (0..READ_CONNECTIONS as u64).map(|reader| {
        let address = address.to_owned();
        tokio::spawn(async move {
            let mut connection = Connection::open(&address).await?;
            let mut count = 0;
            while started.elapsed() < duration {
                count += 1;
                let sequence = (count * READ_CONNECTIONS as u64 + reader) as f64;
                let offset = (end as f64 * (sequence * GOLDEN_RATIO).fract()) as u64;
                let path = format!("/topics/topic-0/messages?offset={offset}&max=1");
                connection.exchange(&get(&path)).await?;
            }
            anyhow::Ok(count)
        })
    });
    let mut count = 0;
    for reader in readers.collect::<Vec<_>>() {
        count += reader.await??;
    }
    Ok(count as f64 / started.elapsed().as_secs_f64())
}

/// Measures a new node's time to its first stored message, and its idle resident memory in bytes.
fn idle(folder: &Path) -> anyhow::Result<(Duration, u64)> {
    let request = RequestGenerator::of(Load::of(1, 1), 0).next_request();
    let started = Instant::now();
    let node = Node::start(folder)?;
    runtime()?.block_on(async {
        let mut connection = Connection::open(&node.address).await?;
        connection.exchange(&request).await?;
        let first = started.elapsed();
        tokio::time::sleep(IDLE_WAIT).await;
        Ok((first, node.resident()?))
    })
}
