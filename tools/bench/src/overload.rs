//! Overloads a node many times over: one greedy client, several polite ones, a light one, a
//! subscriber that never reads, and an unconsumed backlog.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use tokio::net::{TcpSocket, TcpStream};
use tokio::task::JoinHandle;

use super::connection::{Connection, post};
use super::load::Load;
use super::node::Node;
use super::requests::RequestGenerator;

/// Messages per request.
const BATCH: usize = 64;
/// Number of messages in the subscription's backlog before the load starts.
const BACKLOG: u64 = 1_000_000;
const POLITE_CLIENTS: usize = 4;
const GREEDY_CONNECTIONS: usize = 64;
const RUN_TIME: Duration = Duration::from_secs(20);

/// The counters of one client.
#[derive(Debug, Default)]
struct ClientStats {
    offered: AtomicU64,
    stored: AtomicU64,
    slowest_us: AtomicU64,
}

/// Prints each client's throughput, and the node's memory use.
pub(crate) fn run(folder: &Path) -> anyhow::Result<()> {
    let node = Arc::new(Node::start(&folder.join("overload"))?);
    super::runtime()?.block_on(async {
        let address = node.address.clone();
        let filled = fill(&address).await?;
        subscribe(&address).await?;
        println!("backlog of {filled} messages: {} MB resident", node.resident()? / 1_000_000);
        let peak = Load::of(16, BATCH).publish(&address, RUN_TIME / 2).await?;
        println!("single client without contention: {peak:.0} msg/s");
        overload(&node, peak).await
    })
}

async fn subscribe(address: &str) -> anyhow::Result<()> {
    let body = r#"{"id":"idle","topics":["topic-0"],"from":"earliest"}"#;
    let mut connection = Connection::open(address).await?;
    connection.exchange(&post("/subscribe", body.as_bytes())).await.map(drop)
}

/// Publishes small messages to the subscribed topic until the backlog is full.
async fn fill(address: &str) -> anyhow::Result<u64> {
    let mut connection = Connection::open(address).await?;
    let line = r#"{"topic":"topic-0","payload":"backlog"}"#;
    let body = vec![line; 10_000].join("\n");
    let request = post("/publish/batch", body.as_bytes());
    let mut filled = 0;
    while filled < BACKLOG {
        filled += count_stored(connection.send(&request).await?.body);
    }
    Ok(filled)
}

async fn overload(node: &Arc<Node>, peak: f64) -> anyhow::Result<()> {
    let address = node.address.clone();
    let stop = Arc::new(AtomicBool::new(false));
    let share = peak / (POLITE_CLIENTS + 1) as f64;
    let mut never_reads = TcpStream::connect(&address).await?;
    let stream = "GET /subscriptions/idle/stream HTTP/1.1\r\nhost: node\r\n\r\n";
    tokio::io::AsyncWriteExt::write_all(&mut never_reads, stream.as_bytes()).await?;
    let mut clients = Vec::new();
    let mut tasks: Vec<JoinHandle<anyhow::Result<()>>> = Vec::new();
    let mut start = |name: String, connections: usize, batch: usize, rate: Option<f64>| {
        let stats = Arc::new(ClientStats::default());
        let host = clients.len() as u8 + 2;
        for connection in 0..connections {
            let load =
                Client { host, connection, batch, rate: rate.map(|r| r / connections as f64) };
            tasks.push(tokio::spawn(load.run(address.clone(), stats.clone(), stop.clone())));
        }
        clients.push((name, stats));
    };
    start("greedy".to_owned(), GREEDY_CONNECTIONS, BATCH, None);
    for number in 0..POLITE_CLIENTS {
        start(format!("polite {number}"), 16, BATCH, Some(share));
    }
    start("light".to_owned(), 1, 1, Some(20.0));
    let started = Instant::now();
    let mut peak_resident = 0;
    while started.elapsed() < RUN_TIME {
        peak_resident = peak_resident.max(node.resident()?);
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    stop.store(true, Ordering::Relaxed);
    for task in tasks {
        task.await??;
    }
    let seconds = started.elapsed().as_secs_f64();
    println!(
        "\n| client | offered, msg/s | stored / fair share | stored / offered | slowest publish, \
         ms |"
    );
    println!("|---|---|---|---|---|");
    let mut all = 0;
    for (name, stats) in clients {
        let offered = stats.offered.load(Ordering::Relaxed);
        let stored = stats.stored.load(Ordering::Relaxed);
        all += stored;
        println!(
            "| {name} | {:.0} | {:.2} | {:.2} | {} |",
            offered as f64 / seconds,
            stored as f64 / seconds / share,
            stored as f64 / offered as f64,
            stats.slowest_us.load(Ordering::Relaxed) / 1_000,
        );
    }
    println!("\ntotal stored / single-client peak: {:.2}", all as f64 / seconds / peak);
    println!("peak resident memory: {} MB", peak_resident / 1_000_000);
    Ok(())
}

/// One connection of one client.
struct Client {
    /// The last byte of the client's loopback source address.
    host: u8,
    connection: usize,
    batch: usize,
    /// Messages per second. With `None`, each request follows the previous response, whatever its
    /// status.
    rate: Option<f64>,
}

impl Client {
    async fn run(
        self,
        address: String,
        stats: Arc<ClientStats>,
        stop: Arc<AtomicBool>,
    ) -> anyhow::Result<()> {
        let socket = TcpSocket::new_v4()?;
        socket.bind(([127, 0, 0, self.host], 0).into())?;
        let mut connection = Connection::from_stream(socket.connect(address.parse()?).await?)?;
        let writer = usize::from(self.host) * 1_000 + self.connection;
        let mut requests = RequestGenerator::of(Load::of(1, self.batch), writer);
        let started = Instant::now();
        for number in 0u64.. {
            if stop.load(Ordering::Relaxed) {
                break;
            }
            let mut due = Instant::now();
            if let Some(rate) = self.rate {
                due = started + Duration::from_secs_f64(number as f64 * self.batch as f64 / rate);
                tokio::time::sleep_until(due.into()).await;
            }
            stats.offered.fetch_add(self.batch as u64, Ordering::Relaxed);
            let response = connection.send(&requests.next_request()).await?;
            stats.stored.fetch_add(count_stored(response.body), Ordering::Relaxed);
            let took = due.elapsed().as_micros() as u64;
            stats.slowest_us.fetch_max(took, Ordering::Relaxed);
        }
        Ok(())
    }
}

fn count_stored(response: &[u8]) -> u64 {
    String::from_utf8_lossy(response).matches(r#""stored":"yes""#).count() as u64
}
