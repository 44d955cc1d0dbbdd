//! Benchmarks a node against baselines measured in the same run.
//!
//! `target/fast/sprawl-bench [DIRECTORY [SUITE]]`
//!
//! The directory selects the disk. The suite is one of `batches` (the default; a number runs that
//! batch size only), `sustained [CASE…]`, `sizes`, `latency`, `delays`, `overload`, `archive`,
//! `cost`, `idle`, `groups`, `kafka`, `apache [NODES…]`, `scrub` and `security`. `nats`, `trio`
//! and `topics` are aliases of cases of `sustained`. `docs/reference/benchmarks.md` explains the
//! tables.

mod apache;
mod append;
mod archive;
mod batches;
mod connection;
mod cost;
mod delays;
mod delivery;
mod groups;
mod idle;
mod jetstream;
mod kafka;
mod kafka_client;
mod latency;
mod load;
mod nats;
mod node;
mod nodes;
mod overload;
mod payload;
mod process;
mod requests;
mod scrub;
mod security;
mod sizes;
mod streams;
mod sustained;
mod system;
mod usage;

/// Duration of each measurement in the short suites.
const RUN_TIME: std::time::Duration = std::time::Duration::from_secs(4);

fn main() -> anyhow::Result<()> {
    let folder = match std::env::args_os().nth(1) {
        Some(folder) => tempfile::tempdir_in(folder)?,
        None => tempfile::tempdir()?,
    };
    let suite = std::env::args().nth(2).unwrap_or_else(|| "batches".to_owned());
    measure(folder.path(), &suite)?;
    match connection::take_retries() {
        0 => {}
        retries => {
            println!("\nrequests retried after a rejection, not counted in any table: {retries}")
        }
    }
    Ok(())
}

/// Runs the named suite.
fn measure(folder: &std::path::Path, suite: &str) -> anyhow::Result<()> {
    let arguments: Vec<String> = std::env::args().skip(3).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    match suite {
        "batches" => batches::run(folder, None),
        "sustained" => sustained::run(folder, &arguments),
        "nats" => sustained::run(folder, &["batched", "single", "consume"]),
        "trio" => match arguments.first().copied() {
            Some("latency") => sustained::run(folder, &["latency", "delivery"]),
            Some(batch) => sustained::run_cluster(folder, batch.parse()?),
            None => sustained::run(folder, &["cluster-batched", "cluster-single", "latency"]),
        },
        "topics" => sustained::run(folder, &["topics"]),
        "sizes" => sizes::run(folder),
        "latency" => latency::run(folder),
        "delays" => delays::run(folder),
        "overload" => overload::run(folder),
        "archive" => archive::run(folder),
        "cost" => cost::run(folder),
        "idle" => idle::run(folder),
        "groups" => groups::run(folder),
        "kafka" => kafka::run(folder),
        "apache" => apache::run(folder, &arguments),
        "scrub" => scrub::run(folder),
        "security" => security::run(folder),
        batch => match batch.parse() {
            Ok(batch) => batches::run(folder, Some(batch)),
            Err(_) => anyhow::bail!(
                "unknown suite '{suite}'; expected batches, sustained, nats, topics, trio, sizes, \
                 latency, delays, overload, archive, cost, idle, groups, kafka, apache, scrub or \
                 security"
            ),
        },
    }
}

/// Builds the runtime of the load generator.
fn runtime() -> std::io::Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_multi_thread().enable_all().build()
}
