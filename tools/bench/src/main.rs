//! Benchmarks Sprawl against baselines measured in the same run.
//!
//! `docs/reference/benchmarks.md` explains the tables.

mod activity;
mod apache;
mod append;
mod baseline;
mod connection;
mod jetstream;
mod kafka_client;
mod kafka_topics;
mod latency;
mod load;
mod nats;
mod node;
mod nodes;
mod payload;
mod requests;
mod scrub;
mod settings;
mod streams;
mod sustained;
mod system;
mod usage;

use std::path::Path;
use std::process::ExitCode;

use anyhow::Context as _;

const USAGE: &str = "\
Usage: sprawl-bench DIRECTORY SUITE

The servers store their data in DIRECTORY, which thus selects the disk.

Suites:
  sustained [CASE…]  Sustained loads over HTTP, beside NATS JetStream and a minimal baseline server;
                     the case `layers` adds a node's layers to that server one at a time
  apache [NODES…]    Throughput over the Kafka protocol, beside Apache Kafka
  latency [NODES…]   The time from producer to consumer, beside Kafka and JetStream
  scrub              Publishing with and without the scrubber

BENCH_COUNTERS=1 also counts instructions, system calls and allocations per message, with perf.

docs/reference/benchmarks.md describes the suites and their environment variables.";

fn main() -> anyhow::Result<ExitCode> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let [directory, suite, arguments @ ..] = arguments.as_slice() else {
        eprintln!("{USAGE}");
        return Ok(ExitCode::FAILURE);
    };
    let folder = tempfile::tempdir_in(directory)
        .with_context(|| format!("cannot create a directory in {directory}"))?;
    measure(folder.path(), suite, arguments)?;
    match connection::take_retries() {
        0 => {}
        retries => {
            println!("\nrequests retried after a rejection, not counted in any table: {retries}")
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Runs the named suite.
fn measure(folder: &Path, suite: &str, arguments: &[&str]) -> anyhow::Result<()> {
    match suite {
        "sustained" => sustained::run(folder, arguments),
        "apache" => apache::run(folder, arguments),
        "latency" => latency::run(folder, arguments),
        "scrub" => scrub::run(folder),
        _ => anyhow::bail!("unknown suite '{suite}'\n\n{USAGE}"),
    }
}

/// Builds the runtime of the load generator.
fn runtime() -> std::io::Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_multi_thread().enable_all().build()
}
