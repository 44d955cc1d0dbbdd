//! Compares Sprawl, which syncs every write, with Apache Kafka: the same requests go to both.

mod cluster;
mod java;
mod workload;

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Context as _;
pub(crate) use cluster::{Broker, Cluster};
use workload::{CASES, Case, Workload};

use super::activity::{Activity, ActivityTable};
use super::settings::{positive_number, variable};
use super::{append, runtime, usage};

/// The default of `BENCH_SECONDS`: the time of one round.
const ROUND_SECONDS: f64 = 3.0;
const BROKERS: &str = "kafka,syncing-kafka,sprawl";
/// A JVM is warm after a round that is less than this factor faster than all before it, and in
/// which its compilers took less than this share of one core.
const STEADY_GAIN: f64 = 1.05;
const COMPILING_SHARE_MAX: f64 = 0.1;
const WARM_UP_ROUNDS_MAX: usize = 20;
/// The rounds after the warm-up, whose median counts.
const ROUNDS: usize = 3;

/// The figures of one round. Rates are records per second, and sizes are bytes per record.
#[derive(Clone)]
struct Round {
    produce: f64,
    fetch: f64,
    sent: f64,
    /// On each node.
    disk: f64,
    /// All traffic except the producers' requests.
    replication: f64,
    producing: Activity,
    fetching: Activity,
}

/// Prints the tables for each of these cluster sizes, or for one and three nodes.
pub(crate) fn run(folder: &Path, sizes: &[&str]) -> anyhow::Result<()> {
    let time = Duration::try_from_secs_f64(positive_number("BENCH_SECONDS", ROUND_SECONDS)?)?;
    for nodes in cluster_sizes(sizes)? {
        runtime()?.block_on(compare(folder, nodes, time))?;
    }
    Ok(())
}

/// Parses the numbers of nodes on the command line. The default is one and three.
pub(crate) fn cluster_sizes(arguments: &[&str]) -> anyhow::Result<Vec<usize>> {
    if arguments.is_empty() {
        return Ok(vec![1, 3]);
    }
    let parse = |text: &&str| {
        let nodes = text.parse().ok().filter(|nodes| *nodes > 0);
        nodes.with_context(|| format!("NODES must be a positive integer, not '{text}'"))
    };
    arguments.iter().map(parse).collect()
}

async fn compare(folder: &Path, nodes: usize, time: Duration) -> anyhow::Result<()> {
    println!("\nNodes: {nodes}. Ratios to the first broker are in brackets.\n");
    println!("| Broker | Records | Produce/s | Of append | Fetch/s | Disk, B | Replication, B |");
    println!("|---|---|---|---|---|---|---|");
    let mut references = Vec::new();
    let mut totals = Vec::new();
    let mut activities = ActivityTable::default();
    for broker in brokers()? {
        let mut cluster = Cluster::start(folder, broker, nodes).await?;
        let name = broker.name();
        for (number, case) in CASES.iter().enumerate() {
            let own = measure(&mut cluster, case, time).await?;
            activities.add(&format!("{name}: produce {}", case.name), &own.producing);
            activities.add(&format!("{name}: fetch {}", case.name), &own.fetching);
            references.push(own.clone());
            let kafka = &references[number];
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
    activities.print();
    Ok(())
}

/// The brokers that `BENCH_BROKERS` names, or all of them.
pub(crate) fn brokers() -> anyhow::Result<Vec<Broker>> {
    let names = variable("BENCH_BROKERS").unwrap_or_else(|| BROKERS.to_owned());
    let parse = |name| match name {
        "kafka" => Ok(Broker::Kafka),
        "syncing-kafka" => Ok(Broker::SyncingKafka),
        "sprawl" => Ok(Broker::Sprawl),
        _ => anyhow::bail!("BENCH_BROKERS must be a subset of {BROKERS}"),
    };
    names.split_terminator(',').map(parse).collect()
}

fn cell(own: f64, reference: f64) -> String {
    format!("{own:.0} ({:.2})", own / reference)
}

async fn measure(cluster: &mut Cluster, case: &Case, time: Duration) -> anyhow::Result<Round> {
    let mut best = 0.0;
    for _ in 0..WARM_UP_ROUNDS_MAX {
        let started = Instant::now();
        let compiled = cluster.compiler_seconds()?;
        let rate = round(cluster, case, time).await?.produce;
        let compiling = (cluster.compiler_seconds()? - compiled) / started.elapsed().as_secs_f64();
        if compiled == 0.0 || rate < best * STEADY_GAIN && compiling < COMPILING_SHARE_MAX {
            break;
        }
        best = rate.max(best);
    }
    let mut rounds = Vec::new();
    for _ in 0..ROUNDS {
        rounds.push(round(cluster, case, time).await?);
    }
    let median_by = |of: fn(&Round) -> f64| {
        let mut sorted: Vec<&Round> = rounds.iter().collect();
        sorted.sort_by(|left, right| of(left).total_cmp(&of(right)));
        sorted[ROUNDS / 2]
    };
    let median = |of: fn(&Round) -> f64| of(median_by(of));
    Ok(Round {
        produce: median(|it| it.produce),
        fetch: median(|it| it.fetch),
        sent: median(|it| it.sent),
        disk: median(|it| it.disk),
        replication: median(|it| it.replication),
        producing: median_by(|it| it.produce).producing.clone(),
        fetching: median_by(|it| it.fetch).fetching.clone(),
    })
}

/// Runs a round, and repeats it once after a failure: the clients do not follow a moved leader.
async fn round(cluster: &mut Cluster, case: &Case, time: Duration) -> anyhow::Result<Round> {
    match attempt(cluster, case, time).await {
        Ok(round) => return Ok(round),
        Err(error) => eprintln!("repeating a round: {error}"),
    }
    cluster.delete_topics().await?;
    attempt(cluster, case, time).await
}

/// Fills new topics, reads them, and deletes them.
async fn attempt(cluster: &mut Cluster, case: &Case, time: Duration) -> anyhow::Result<Round> {
    let workload = Workload::prepare(cluster, case).await?;
    let written = cluster.written_bytes()?;
    let network = usage::loopback_bytes()?;
    let meter = cluster.start_meter()?;
    let produced = workload.produce(time).await?;
    let producing = meter.finish(produced.records as u64)?;
    let records = produced.records as f64;
    let sent = produced.bytes as f64;
    let disk = (cluster.written_bytes()? - written) / records;
    let replication = ((usage::loopback_bytes()? - network) as f64 - sent) / records;
    let meter = cluster.start_meter()?;
    let fetched = workload.fetch(time / 2).await?;
    let fetching = meter.finish(fetched.records as u64)?;
    cluster.delete_topics().await?;
    Ok(Round {
        produce: records / produced.seconds,
        fetch: fetched.records as f64 / fetched.seconds,
        sent: sent / records,
        disk,
        replication,
        producing,
        fetching,
    })
}
