//! Benchmarks a node against baselines measured in the same run.
//!
//! `cargo run --release -p sprawl-server --example benchmark -- [DIRECTORY [SUITE]]`
//!
//! The directory selects the disk. The suite is one of `batches` (the default; a number runs that
//! batch size only), `nats`, `topics`, `trio` (`trio BATCH` for one batch size), `sizes`,
//! `latency`, `delays`, `overload`, `archive`, `cost` and `idle`. `docs/benchmarks.md` explains the
//! tables.

#[cfg(not(madsim))]
mod append;
#[cfg(not(madsim))]
mod archive;
#[cfg(not(madsim))]
mod batches;
#[cfg(not(madsim))]
mod connection;
#[cfg(not(madsim))]
mod cost;
#[cfg(not(madsim))]
mod delays;
#[cfg(not(madsim))]
mod delivery;
#[cfg(not(madsim))]
mod idle;
#[cfg(not(madsim))]
mod jetstream;
#[cfg(not(madsim))]
mod latency;
#[cfg(not(madsim))]
mod load;
#[cfg(not(madsim))]
mod nats;
#[cfg(not(madsim))]
mod node;
#[cfg(not(madsim))]
mod nodes;
#[cfg(not(madsim))]
mod overload;
#[cfg(not(madsim))]
mod process;
#[cfg(not(madsim))]
mod sizes;
#[cfg(not(madsim))]
mod streams;
#[cfg(not(madsim))]
mod system;
#[cfg(not(madsim))]
mod topics;
#[cfg(not(madsim))]
mod trio;

/// Duration of each measurement.
#[cfg(not(madsim))]
const SPAN: std::time::Duration = std::time::Duration::from_secs(4);

#[cfg(not(madsim))]
fn main() -> anyhow::Result<()> {
    let folder = match std::env::args_os().nth(1) {
        Some(folder) => tempfile::tempdir_in(folder)?,
        None => tempfile::tempdir()?,
    };
    let what = std::env::args().nth(2).unwrap_or_else(|| "batches".to_owned());
    measure(folder.path(), &what)?;
    match connection::take_retries() {
        0 => {}
        retries => println!("\nrequests retried after a 503, not counted in any table: {retries}"),
    }
    Ok(())
}

/// Runs the named suite.
#[cfg(not(madsim))]
fn measure(folder: &std::path::Path, what: &str) -> anyhow::Result<()> {
    match what {
        "batches" => batches::run(folder, None),
        "nats" => nats::run(folder),
        "trio" => {
            let (program, part) = (nats::program(), std::env::args().nth(3));
            match part.as_deref() {
                Some("latency") => trio::latencies(folder, program.as_deref()),
                Some(batch) => trio::rates(folder, program.as_deref(), &[batch.parse()?]),
                None => {
                    trio::rates(folder, program.as_deref(), &[1, 16, 128, 1024])?;
                    trio::latencies(folder, program.as_deref())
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
        batch => match batch.parse() {
            Ok(batch) => batches::run(folder, Some(batch)),
            Err(_) => anyhow::bail!(
                "unknown suite '{what}'; expected batches, nats, topics, trio, sizes, latency, delays, overload, archive, cost or idle"
            ),
        },
    }
}

/// Builds the runtime of the load generator.
#[cfg(not(madsim))]
fn runtime() -> std::io::Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_multi_thread().enable_all().build()
}

#[cfg(madsim)]
fn main() {}
