//! Compares Sprawl, which syncs every write, with Apache Kafka: the same requests go to both.

mod cluster;
mod java;
mod workload;

use std::path::Path;
use std::time::Duration;

use cluster::{Broker, Cluster};
use workload::{CASES, Case, Workload};

use super::sustained::positive_number;
use super::{append, runtime, usage};

/// The default of `BENCH_SECONDS`: the time of one round.
const ROUND_SECONDS: f64 = 3.0;
/// The warm-up ends with a round that is less than this factor faster than all before it.
const STEADY_GAIN: f64 = 1.05;
const WARM_UP_ROUNDS_MAX: usize = 12;
/// The rounds after the warm-up, whose median counts.
const ROUNDS: usize = 3;

/// The figures of one round. Rates are records per second, and sizes are bytes per record.
#[derive(Clone, Copy)]
struct Round {
    produce: f64,
    fetch: f64,
    sent: f64,
    /// On each node.
    disk: f64,
    /// All traffic except the producers' requests.
    replication: f64,
}

/// Prints the tables for each of these cluster sizes, or for one and three nodes.
pub(crate) fn run(folder: &Path, sizes: &[&str]) -> anyhow::Result<()> {
    let time = Duration::try_from_secs_f64(positive_number("BENCH_SECONDS", ROUND_SECONDS)?)?;
    for size in if sizes.is_empty() { &["1", "3"] } else { sizes } {
        runtime()?.block_on(compare(folder, size.parse()?, time))?;
    }
    Ok(())
}

async fn compare(folder: &Path, nodes: usize, time: Duration) -> anyhow::Result<()> {
    println!("\nNodes: {nodes}. Ratios to Kafka are in brackets.\n");
    println!("| Broker | Records | Produce/s | Of append | Fetch/s | Disk, B | Replication, B |");
    println!("|---|---|---|---|---|---|---|");
    let (mut references, mut totals) = (Vec::new(), Vec::new());
    for broker in [Broker::Kafka, Broker::SyncingKafka, Broker::Sprawl] {
        let (mut cluster, name) = (Cluster::start(folder, broker, nodes).await?, broker.name());
        for (number, case) in CASES.iter().enumerate() {
            let own = measure(&mut cluster, case, time).await?;
            references.push(own);
            let kafka = references[number];
            // All nodes share the disk.
            let limit = append::rate(folder, case.in_flight(), own.sent as usize * nodes, time)?;
            println!(
                "| {name} | {} | {} | {:.2} | {} | {} | {} |",
                case.name,
                cell(own.produce, kafka.produce),
                own.produce / limit,
                cell(own.fetch, kafka.fetch),
                cell(own.disk, kafka.disk),
                if nodes > 1 { cell(own.replication, kafka.replication) } else { String::new() },
            );
        }
        let (produce, consume) = java::performance_tools(&mut cluster).await?;
        totals.push((name, [produce, consume, cluster.peak_memory()? as f64 / 1e6]));
    }
    println!("\n| Broker | ProducerPerformance | ConsumerPerformance | Peak memory, MB |");
    println!("|---|---|---|---|");
    for (name, own) in &totals {
        let cells: Vec<_> = own.iter().zip(totals[0].1).map(|(own, of)| cell(*own, of)).collect();
        println!("| {name} | {} |", cells.join(" | "));
    }
    Ok(())
}

fn cell(own: f64, reference: f64) -> String {
    format!("{own:.0} ({:.2})", own / reference)
}

async fn measure(cluster: &mut Cluster, case: &Case, time: Duration) -> anyhow::Result<Round> {
    let mut best = 0.0;
    for _ in 0..WARM_UP_ROUNDS_MAX {
        let rate = round(cluster, case, time).await?.produce;
        if rate < best * STEADY_GAIN {
            break;
        }
        best = rate;
    }
    let mut rounds = Vec::new();
    for _ in 0..ROUNDS {
        rounds.push(round(cluster, case, time).await?);
    }
    let median = |of: fn(&Round) -> f64| {
        let mut values: Vec<f64> = rounds.iter().map(of).collect();
        values.sort_by(f64::total_cmp);
        values[ROUNDS / 2]
    };
    Ok(Round {
        produce: median(|it| it.produce),
        fetch: median(|it| it.fetch),
        sent: median(|it| it.sent),
        disk: median(|it| it.disk),
        replication: median(|it| it.replication),
    })
}

/// Fills new topics, reads them, and deletes them.
async fn round(cluster: &mut Cluster, case: &Case, time: Duration) -> anyhow::Result<Round> {
    let workload = Workload::prepare(cluster, case).await?;
    let (written, network) = (cluster.written_bytes()?, usage::loopback_bytes()?);
    let produced = workload.produce(time).await?;
    let (records, sent) = (produced.records as f64, produced.bytes as f64);
    let disk = (cluster.written_bytes()? - written) / records;
    let replication = ((usage::loopback_bytes()? - network) as f64 - sent) / records;
    let fetch = workload.fetch(time / 2).await?;
    cluster.delete_topics().await?;
    Ok(Round {
        produce: records / produced.seconds,
        fetch,
        sent: sent / records,
        disk,
        replication,
    })
}
