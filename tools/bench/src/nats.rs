//! Compares a node with single-replica NATS JetStream: the same messages, connections and in-flight
//! window, on the same disk in the same run.

use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};

use super::batches::{BATCH_CONNECTIONS, READ_CONNECTIONS};
use super::jetstream::JetStream;
use super::load::PAYLOAD_BYTES;
use super::{RUN_TIME, append, batches, runtime};

/// The path of Debian's `nats-server`, which is often not in `PATH`.
const DEBIAN_SERVER_PATH: &str = "/usr/sbin/nats-server";
const START_TIMEOUT: Duration = Duration::from_secs(10);
/// Wait for the replicas of a stream to elect a leader.
pub(crate) const ELECTION_WAIT: Duration = Duration::from_secs(3);
/// Timeout after which an API request is retried.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// Poll interval while a server starts.
const START_INTERVAL: Duration = Duration::from_millis(20);

/// A `nats-server` child process, killed on drop.
pub(crate) struct Server {
    child: Child,
    pub(crate) address: String,
}

/// Returns a free port below the kernel's ephemeral range, never the same one twice.
pub(crate) fn free_port() -> anyhow::Result<u16> {
    static NEXT: AtomicU16 = AtomicU16::new(10_000);
    let mut candidates =
        std::iter::repeat_with(|| NEXT.fetch_add(1, Ordering::Relaxed)).take(10_000);
    candidates
        .find(|port| TcpListener::bind(("127.0.0.1", *port)).is_ok())
        .context("no free port found")
}

/// Builds a server configuration. `line` is added to its `jetstream` block.
pub(crate) fn config(folder: &Path, port: u16, line: Option<&str>) -> String {
    let (store, line) = (folder.join("store"), line.unwrap_or_default());
    format!("host: 127.0.0.1\nport: {port}\njetstream {{\n  store_dir: {store:?}\n  {line}\n}}\n")
}

/// Finds `nats-server` and prints its version. Prints a hint and returns `None` if it is missing.
pub(crate) fn program() -> Option<PathBuf> {
    let program = std::env::var_os("NATS_SERVER").unwrap_or_else(|| DEBIAN_SERVER_PATH.into());
    let Ok(version) = Command::new(&program).arg("--version").output() else {
        println!(
            "nats-server not found: run apt-get install nats-server, or set NATS_SERVER to its path"
        );
        return None;
    };
    println!("{}\n", String::from_utf8_lossy(&version.stdout).trim());
    Some(program.into())
}

/// Prints the tables.
pub(crate) fn run(folder: &Path) -> anyhow::Result<()> {
    let Some(program) = program() else { return Ok(()) };
    println!(
        "| batch | append + fdatasync, msg/s | JetStream, default | JetStream, sync always | \
         Sprawl | vs append | vs JetStream default | vs JetStream sync always | read: JetStream \
         | read: Sprawl | ratio |"
    );
    println!("|---|---|---|---|---|---|---|---|---|---|---|");
    for batch in [1, 16, 128, 1024] {
        let baseline = append::rate(folder, batch, PAYLOAD_BYTES, RUN_TIME)?;
        let lazy = measure(&program, &folder.join(format!("lazy-{batch}")), batch, None)?;
        let Some((lazy, read)) = lazy else { bail!("nats-server did not start") };
        let always = folder.join(format!("always-{batch}"));
        let always = measure(&program, &always, batch, Some("sync_interval: always"))?;
        let (node, node_read) = batches::batched(&folder.join(format!("node-{batch}")), batch)?;
        let (always, of_always) = match always {
            Some((rate, _)) => (format!("{rate:.0}"), format!("{:.2}", node / rate)),
            None => ("unsupported by this version".to_owned(), "–".to_owned()),
        };
        println!(
            "| {batch} | {baseline:.0} | {lazy:.0} | {always} | {node:.0} | {:.2} | {:.2} \
             | {of_always} | {read:.0} | {node_read:.0} | {:.2} |",
            node / baseline,
            node / lazy,
            node_read / read,
        );
    }
    Ok(())
}

/// Measures publish and read rates with `line` in the server's configuration. Returns `None` if the
/// server does not support that line.
fn measure(
    program: &Path,
    folder: &Path,
    batch: usize,
    line: Option<&str>,
) -> anyhow::Result<Option<(f64, f64)>> {
    runtime()?.block_on(async {
        let text = config(folder, free_port()?, line);
        let Some(server) = Server::start(program, folder, &text).await? else { return Ok(None) };
        let address = server.address.clone();
        let published = publish(std::slice::from_ref(&address), batch, 1).await?;
        Ok(Some((published, read(&address).await?)))
    })
}

impl Server {
    /// Starts a server and waits until it listens. Returns `None` if it exits instead.
    pub(crate) async fn start(
        program: &Path,
        folder: &Path,
        text: &str,
    ) -> anyhow::Result<Option<Self>> {
        std::fs::create_dir_all(folder)?;
        let port = text
            .lines()
            .find_map(|line| line.strip_prefix("port: "))
            .context("configuration has no port")?;
        let config = folder.join("nats.conf");
        std::fs::write(&config, text)?;
        let mut command = Command::new(program);
        command.arg("-c").arg(config).stdout(Stdio::null()).stderr(Stdio::null());
        let mut server = Self { child: command.spawn()?, address: format!("127.0.0.1:{port}") };
        let started = Instant::now();
        while started.elapsed() < START_TIMEOUT {
            if server.child.try_wait()?.is_some() {
                return Ok(None);
            }
            if tokio::net::TcpStream::connect(&server.address).await.is_ok() {
                return Ok(Some(server));
            }
            tokio::time::sleep(START_INTERVAL).await;
        }
        bail!("nats-server did not listen within {} s", START_TIMEOUT.as_secs())
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Connects as `name` and creates a stream.
pub(crate) async fn with_stream(
    address: &str,
    name: &str,
    stream: &str,
    replicas: usize,
) -> anyhow::Result<JetStream> {
    let started = Instant::now();
    loop {
        let mut client = JetStream::open(address, name).await?;
        // A new cluster briefly reports that it has no leader, or does not respond.
        match tokio::time::timeout(RESPONSE_TIMEOUT, client.create(stream, replicas)).await {
            Ok(Ok(())) => return Ok(client),
            Ok(Err(error)) => anyhow::ensure!(started.elapsed() < START_TIMEOUT, "{error}"),
            Err(_) => anyhow::ensure!(
                started.elapsed() < START_TIMEOUT,
                "timed out creating stream {stream}"
            ),
        }
        tokio::time::sleep(START_INTERVAL).await;
    }
}

/// Measures the publish rate. Connections go round-robin over the servers, and each has its own
/// stream, as each of the node's has its own topic.
pub(crate) async fn publish(
    addresses: &[String],
    window: usize,
    replicas: usize,
) -> anyhow::Result<f64> {
    let mut clients = Vec::new();
    for number in 0..BATCH_CONNECTIONS {
        let (stream, address) = (format!("stream-{number}"), &addresses[number % addresses.len()]);
        let client = with_stream(address, &format!("writer-{number}"), &stream, replicas).await?;
        clients.push((client, stream));
    }
    if replicas > 1 {
        tokio::time::sleep(ELECTION_WAIT).await;
    }
    let started = Instant::now();
    let until = started + RUN_TIME;
    let writers = clients.into_iter().map(|(mut client, stream)| {
        tokio::spawn(async move { client.publish(&stream, window, PAYLOAD_BYTES, until).await })
    });
    let mut stored = 0;
    for writer in writers.collect::<Vec<_>>() {
        stored += writer.await??;
    }
    Ok(stored as f64 / started.elapsed().as_secs_f64())
}

/// Reads the first stream from its start in a loop. Returns messages per second.
pub(crate) async fn read(address: &str) -> anyhow::Result<f64> {
    let started = Instant::now();
    let readers = (0..READ_CONNECTIONS).map(|number| {
        let address = address.to_owned();
        tokio::spawn(async move {
            let mut client = JetStream::open(&address, &format!("reader-{number}")).await?;
            client.read("stream-0", started + RUN_TIME).await
        })
    });
    let mut count = 0;
    for reader in readers.collect::<Vec<_>>() {
        count += reader.await??;
    }
    Ok(count as f64 / started.elapsed().as_secs_f64())
}
