//! Benchmarks scaling with the number of topics: publish rate, memory use, and restart time after a
//! kill.

use std::path::Path;
use std::time::Instant;

use anyhow::bail;

use super::connection::{Connection, post};
use super::load::{Encoding, Load, PAYLOAD_BYTES, Topics};
use super::node::Node;
use super::{RUN_TIME, append, runtime};

/// Messages per request.
const BATCH: usize = 1_000;
/// Number of connections that publish.
const CONNECTIONS: usize = 4;
/// Maximum number of attempts to create a batch of topics.
const ATTEMPTS_MAX: usize = 100;

/// Prints the table.
pub(crate) fn run(folder: &Path) -> anyhow::Result<()> {
    let baseline = append::rate(folder, BATCH, PAYLOAD_BYTES, RUN_TIME)?;
    println!("append + fdatasync with batches of {BATCH}: {baseline:.0} msg/s\n");
    println!(
        "| topics | creation, s | RSS after, MB | publish, msg/s | vs append | vs one topic | \
         CPU, µs per message | RSS after, MB | ready after a kill, ms | RSS after, MB |"
    );
    println!("|---|---|---|---|---|---|---|---|---|---|");
    let mut single_topic_rate = None;
    for topics in [1, 100, 10_000] {
        let folder = folder.join(format!("topics-{topics}"));
        let node = Node::start(&folder)?;
        let runtime = runtime()?;
        let started = Instant::now();
        runtime.block_on(create_topics(&node.address, topics))?;
        let (creation_time, empty) = (started.elapsed().as_secs_f64(), megabytes(&node)?);
        let topics_used = Topics::ByMessage(topics);
        let load =
            Load { topics: topics_used, form: Encoding::Json, ..Load::of(CONNECTIONS, BATCH) };
        let before = node.cpu_seconds()?;
        let rate = runtime.block_on(load.publish(&node.address, RUN_TIME))?;
        let micros = (node.cpu_seconds()? - before) * 1e6 / (rate * RUN_TIME.as_secs_f64());
        let full = megabytes(&node)?;
        drop(node);
        let started = Instant::now();
        let node = Node::start(&folder)?;
        runtime.block_on(node.ready())?;
        let ready = started.elapsed().as_millis();
        println!(
            "| {topics} | {creation_time:.2} | {empty} | {rate:.0} | {:.2} | {:.2} | {micros:.1} \
             | {full} | {ready} | {} |",
            rate / baseline,
            rate / *single_topic_rate.get_or_insert(rate),
            megabytes(&node)?,
        );
    }
    Ok(())
}

fn megabytes(node: &Node) -> anyhow::Result<u64> {
    Ok(node.resident()? / 1_000_000)
}

/// Creates the topics by publishing one message to each.
async fn create_topics(address: &str, topics: usize) -> anyhow::Result<()> {
    let mut connection = Connection::open(address).await?;
    let all: Vec<usize> = (0..topics).collect();
    for (at, chunk) in all.chunks(BATCH).enumerate() {
        let line = |topic: &usize| {
            format!("{{\"topic\":\"topic-{topic}\",\"id\":\"first-{topic}\",\"payload\":\"\"}}\n")
        };
        let request = post("/publish/batch", chunk.iter().map(line).collect::<String>().as_bytes());
        let mut attempts = 0;
        // Retry rejected messages with the same IDs.
        while connection.send(&request).await?.status != 200 {
            attempts += 1;
            if attempts == ATTEMPTS_MAX {
                bail!("failed to create some of the {topics} topics");
            }
        }
        if topics > BATCH {
            eprint!("\r{} of {topics} topics created", at * BATCH + chunk.len());
        }
    }
    if topics > BATCH {
        eprintln!();
    }
    Ok(())
}
