//! Benchmarks a node against baselines measured in the same run.
//!
//! `cargo run --release -p sprawl-bench -- [DIRECTORY [SUITE]]`
//!
//! The directory selects the disk. The suite is one of `batches` (the default; a number runs that
//! batch size only), `nats`, `topics`, `trio` (`trio BATCH` for one batch size), `sizes`,
//! `latency`, `delays`, `overload`, `archive`, `cost`, `idle`, `groups` and `security`.
//! `docs/benchmarks.md` explains the tables.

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
mod latency;
mod load;
mod nats;
mod node;
mod nodes;
mod overload;
mod process;
mod replicated;
mod security;
mod sizes;
mod streams;
mod system;
mod topics;

/// Duration of each measurement.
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
        retries => println!("\nrequests retried after a 503, not counted in any table: {retries}"),
    }
    Ok(())
}

/// Runs the named suite.
fn measure(folder: &std::path::Path, suite: &str) -> anyhow::Result<()> {
    match suite {
        "batches" => batches::run(folder, None),
        "nats" => nats::run(folder),
        "trio" => {
            let (program, part) = (nats::program(), std::env::args().nth(3));
            match part.as_deref() {
                Some("latency") => replicated::latencies(folder, program.as_deref()),
                Some(batch) => replicated::rates(folder, program.as_deref(), &[batch.parse()?]),
                None => {
                    replicated::rates(folder, program.as_deref(), &[1, 16, 128, 1024])?;
                    replicated::latencies(folder, program.as_deref())
                }
            }
        }
        "topics" => topics::run(folder),
        "sizes" => sizes::run(folder),
        "latency" => latency::run(folder),
        "delays" => delays::run(folder),
        "overload" => overload::run(folder),
        "archive" => archive::run(folder),
        "cost" => cost::run(folder),
        "idle" => idle::run(folder),
        "groups" => groups::run(folder),
        "security" => security::run(folder),
        batch => match batch.parse() {
            Ok(batch) => batches::run(folder, Some(batch)),
            Err(_) => anyhow::bail!(
                "unknown suite '{suite}'; expected batches, nats, topics, trio, sizes, latency, \
                 delays, overload, archive, cost, idle, groups or security"
            ),
        },
    }
}

/// Builds the runtime of the load generator.
fn runtime() -> std::io::Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_multi_thread().enable_all().build()
}
