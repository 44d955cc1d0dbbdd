//! Compares three nodes with three NATS JetStream servers, both at replication factor 3, on the
//! same disk in the same run: throughput, and latency at half of peak.

use std::path::Path;

use anyhow::{Context as _, bail};

use super::batches::{BATCH_CONNECTIONS, read};
use super::connection::{Connection, put, take_retries};
use super::load::{Load, PAYLOAD_BYTES, TOPICS};
use super::nats::{Server, config, free_port};
use super::node::Node;
use super::nodes::Nodes;
use super::streams::Streams;
use super::{RUN_TIME, append, latency, nats, runtime};

/// The cluster size and replication factor.
const REPLICAS: usize = 3;
/// The durability levels to measure.
const LEVELS: [&str; 2] = ["fsync", "replicated"];

/// Prints one row per batch size.
pub(crate) fn rates(
    folder: &Path,
    program: Option<&Path>,
    batches: &[usize],
) -> anyhow::Result<()> {
    println!(
        "| batch | append + fdatasync, msg/s | JetStream R3, default | fsync | vs append | vs \
         JetStream | replicated | vs append | vs JetStream | read: JetStream | read: Sprawl | \
         ratio |"
    );
    println!("|---|---|---|---|---|---|---|---|---|---|---|---|");
    for &batch in batches {
        let baseline = append::rate(folder, batch, PAYLOAD_BYTES, RUN_TIME)?;
        let servers = folder.join(format!("servers-{batch}"));
        let servers = program.map(|program| measure_jetstream(program, &servers, batch));
        let (published, jetstream_read) = servers.transpose()?.unzip();
        let of = |rate: f64, of: Option<f64>| of.map_or(String::new(), |of| ratio(rate, of));
        let format_rate =
            |rate: Option<f64>| rate.map_or(String::new(), |rate| format!("{rate:.0}"));
        let mut row = format!("| {batch} | {baseline:.0} | {}", format_rate(published));
        let mut read = 0.0;
        for level in LEVELS {
            let (rate, read_back) =
                measure_nodes(&folder.join(format!("{level}-{batch}")), batch, level)?;
            row += &format!(" | {rate:.0} | {} | {}", ratio(rate, baseline), of(rate, published));
            read = f64::max(read, read_back);
        }
        println!(
            "{row} | {} | {read:.0} | {} |",
            format_rate(jetstream_read),
            of(read, jetstream_read)
        );
    }
    match take_retries() {
        0 => {}
        retries => println!("\nrequests retried after a 503: {retries}"),
    }
    Ok(())
}

/// Prints latency at half of peak throughput.
pub(crate) fn latencies(folder: &Path, program: Option<&Path>) -> anyhow::Result<()> {
    for level in LEVELS {
        println!("\nThree nodes, {level}, at half of peak throughput:\n");
        latency::table(|name| {
            let folder = folder.join(format!("{level}-{name}"));
            let (nodes, addresses) = runtime()?.block_on(start_nodes(&folder, level))?;
            Ok((nodes, Nodes::at(&addresses)))
        })?;
    }
    let Some(program) = program else { return Ok(()) };
    println!(
        "\nThree JetStream servers, R3, default settings (no sync before the acknowledgement), \
         at half of peak throughput:\n"
    );
    latency::table(|name| {
        let folder = folder.join(format!("servers-{name}"));
        runtime()?.block_on(async {
            let (servers, addresses) = start_servers(program, &folder).await?;
            Ok((servers, Streams::create(addresses).await?))
        })
    })
}

fn ratio(rate: f64, of: f64) -> String {
    format!("{:.2}", rate / of)
}

/// Starts three nodes with topics at durability `level`. Also returns their addresses.
async fn start_nodes(folder: &Path, level: &str) -> anyhow::Result<(Vec<Node>, Vec<String>)> {
    let nodes = Node::cluster(folder, REPLICAS).await?;
    let addresses: Vec<String> = nodes.iter().map(|node| node.address.clone()).collect();
    let mut connection = Connection::open(&addresses[0]).await?;
    let config = format!("{{\"durability\":\"{level}\"}}");
    for topic in 0..TOPICS {
        connection.exchange(&put(&format!("/topics/topic-{topic}"), config.as_bytes())).await?;
    }
    Ok((nodes, addresses))
}

/// Measures messages per second published through three nodes, and read from one.
fn measure_nodes(folder: &Path, batch: usize, level: &str) -> anyhow::Result<(f64, f64)> {
    runtime()?.block_on(async {
        let (_running, addresses) = start_nodes(folder, level).await?;
        let load = Load::of(BATCH_CONNECTIONS, batch);
        let published = load.publish_among(&addresses, RUN_TIME).await?;
        Ok((published, read(&addresses[0], RUN_TIME).await?))
    })
}

/// Like `measure_nodes`, for three JetStream servers.
fn measure_jetstream(program: &Path, folder: &Path, batch: usize) -> anyhow::Result<(f64, f64)> {
    runtime()?.block_on(async {
        let (_running, addresses) = start_servers(program, folder).await?;
        let published = nats::publish(&addresses, batch, REPLICAS).await?;
        if published == 0.0 {
            bail!("the JetStream cluster stored no messages");
        }
        Ok((published, nats::read(&addresses[0]).await?))
    })
}

/// Starts a cluster of three JetStream servers. Also returns their addresses.
async fn start_servers(
    program: &Path,
    folder: &Path,
) -> anyhow::Result<(Vec<Server>, Vec<String>)> {
    let peers = (0..REPLICAS).map(|_| free_port()).collect::<Result<Vec<u16>, _>>()?;
    let routes: Vec<String> =
        peers.iter().map(|port| format!("nats-route://127.0.0.1:{port}")).collect();
    let mut servers = Vec::new();
    for (number, peer) in peers.iter().enumerate() {
        let folder = folder.join(number.to_string());
        let base = config(&folder, free_port()?, None);
        let routes = routes.join(", ");
        let text = format!(
            "{base}server_name: s{number}\ncluster {{\n  name: c\n  \
             listen: \"127.0.0.1:{peer}\"\n  routes: [{routes}]\n}}\n"
        );
        let server = Server::start(program, &folder, &text).await?;
        servers.push(server.context("nats-server did not start")?);
    }
    let addresses = servers.iter().map(|one| one.address.clone()).collect();
    Ok((servers, addresses))
}
