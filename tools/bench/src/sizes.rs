//! Benchmarks payloads from 10 bytes to 10 MiB over HTTP, against plain append + fdatasync of the
//! same bytes.

use std::path::Path;

use super::load::{Encoding, Load};
use super::node::Node;
use super::{RUN_TIME, append, runtime};

/// Maximum body size of a batch.
const BATCH_BYTES_MAX: usize = 1 << 20;
/// Maximum number of messages in a batch.
const BATCH_MESSAGES_MAX: usize = 1_000;
/// Number of connections for batches and large bodies.
const FEW_CONNECTIONS: usize = 4;
/// Number of connections for one small message per request.
const MANY_CONNECTIONS: usize = 64;

/// Prints the table.
pub(crate) fn run(folder: &Path) -> anyhow::Result<()> {
    println!(
        "| payload | batch | append + fdatasync, msg/s | MB/s | HTTP, request per batch, msg/s | \
         MB/s | ratio | HTTP, raw body per message, msg/s | MB/s | vs unbatched append |"
    );
    println!("|---|---|---|---|---|---|---|---|---|---|");
    for (name, bytes) in [
        ("10 B", 10),
        ("100 B", 100),
        ("1 KiB", 1 << 10),
        ("10 KiB", 10 << 10),
        ("100 KiB", 100 << 10),
        ("1 MiB", 1 << 20),
        ("10 MiB", 10 << 20),
    ] {
        let batch = (BATCH_BYTES_MAX / bytes).clamp(1, BATCH_MESSAGES_MAX);
        let megabytes = |rate: f64| rate * bytes as f64 / 1e6;
        let baseline = append::rate(folder, batch, bytes, RUN_TIME)?;
        let batched = if batch > 1 {
            let load = Load { bytes, ..Load::of(FEW_CONNECTIONS, batch) };
            let rate = publish(&folder.join(format!("batched-{bytes}")), load)?;
            format!("{rate:.0} | {:.1} | {:.2}", megabytes(rate), rate / baseline)
        } else {
            "– | – | –".to_owned()
        };
        let singly = append::rate(folder, 1, bytes, RUN_TIME)?;
        let connections = if bytes < BATCH_BYTES_MAX { MANY_CONNECTIONS } else { FEW_CONNECTIONS };
        let load = Load { bytes, form: Encoding::Raw, ..Load::of(connections, 1) };
        let raw = publish(&folder.join(format!("raw-{bytes}")), load)?;
        println!(
            "| {name} | {batch} | {baseline:.0} | {:.1} | {batched} | {raw:.0} | {:.1} | {:.2} |",
            megabytes(baseline),
            megabytes(raw),
            raw / singly,
        );
    }
    Ok(())
}

fn publish(folder: &Path, load: Load) -> anyhow::Result<f64> {
    let node = Node::start(folder)?;
    let rate = runtime()?.block_on(load.publish(&node.address, RUN_TIME))?;
    drop(node);
    std::fs::remove_dir_all(folder)?;
    Ok(rate)
}
