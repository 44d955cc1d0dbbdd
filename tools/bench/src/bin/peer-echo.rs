//! Benchmarks peer RPC against a plain TCP echo of the same bytes.
//!
//! `target/fast/peer-echo [SECONDS]`. Client and server run on the
//! same machine, each on its own thread.

use std::net::SocketAddr;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use sprawl_core::ids::{Boot, ClusterId, DiskId};
use sprawl_io::peer::tcp::TcpSockets;
use sprawl_io::peer::{Inbound, Lane, Network, Options, Peers};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

/// Body size in bytes, and number of calls in flight.
const WORKLOADS: [(usize, usize); 6] =
    [(100, 1), (100, 64), (1_024, 64), (1_024, 1_024), (65_536, 16), (1 << 20, 8)];
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Number of alternating measurements of both. The median is reported.
const ROUNDS: usize = 5;

fn main() {
    let seconds: f64 = std::env::args().nth(1).and_then(|text| text.parse().ok()).unwrap_or(1.0);
    let (address_tx, address_rx) = mpsc::channel();
    std::thread::spawn(move || runtime().block_on(serve(address_tx)));
    let (peer, plain) = address_rx.recv().expect("the server starts");
    runtime().block_on(compare(peer, plain, Duration::from_secs_f64(seconds)));
}

fn runtime() -> tokio::runtime::Runtime {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder.enable_all().build().expect("build runtime")
}

async fn start(disk: u8) -> (Peers<TcpSockets>, Inbound) {
    let any_port = ([127, 0, 0, 1], 0).into();
    let sockets = TcpSockets::bind(any_port).await.expect("bind");
    let options = Options::new((DiskId(disk.into()), Boot(1)), any_port, [disk; 32]);
    Peers::start(sockets, Options { cluster: Some(ClusterId(1)), ..options })
}

/// Runs the RPC server and the plain echo server on one thread.
async fn serve(address_tx: mpsc::Sender<(SocketAddr, SocketAddr)>) {
    let (peers, mut inbound) = start(1).await;
    let any_port: SocketAddr = ([127, 0, 0, 1], 0).into();
    let listener = TcpListener::bind(any_port).await.expect("bind");
    let plain = listener.local_addr().expect("local address");
    address_tx.send((peers.local(), plain)).expect("the client waits");
    tokio::spawn(async move {
        loop {
            let (stream, _) = listener.accept().await.expect("accept");
            tokio::spawn(serve_echo(stream));
        }
    });
    let mut lane = inbound.lane(Lane::Data);
    while let Some(incoming) = lane.recv().await {
        incoming.answer.expect("a request").answer(incoming.body);
    }
}

async fn serve_echo(mut stream: TcpStream) {
    stream.set_nodelay(true).expect("set TCP_NODELAY");
    let (mut reader, mut writer) = stream.split();
    let mut buffer = vec![0; 128 << 10];
    while let Ok(count @ 1..) = reader.read(&mut buffer).await {
        if writer.write_all(&buffer[..count]).await.is_err() {
            return;
        }
    }
}

async fn compare(peer: SocketAddr, plain: SocketAddr, duration: Duration) {
    let (peers, _inbound) = start(2).await;
    println!("  bytes  window     calls/s      MB/s   plain/s    vs plain");
    for (bytes, window) in WORKLOADS {
        let mut ours = Vec::new();
        let mut theirs = Vec::new();
        for _ in 0..ROUNDS {
            ours.push(call(&peers, peer, bytes, window, duration).await);
            theirs.push(echo(plain, bytes, window, duration).await);
        }
        let ours = median(ours);
        let theirs = median(theirs);
        let megabytes = ours * bytes as f64 / 1e6;
        let ratio = ours / theirs;
        println!(
            "{bytes:>7} {window:>7} {ours:>11.0} {megabytes:>9.1} {theirs:>9.0} {ratio:>11.2}"
        );
    }
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

/// Measures RPC calls per second with `window` calls in flight.
async fn call(
    peers: &Peers<TcpSockets>,
    to: SocketAddr,
    bytes: usize,
    window: usize,
    duration: Duration,
) -> f64 {
    let body = Bytes::from(vec![7; bytes]);
    let started = Instant::now();
    let mut callers = Vec::new();
    for _ in 0..window {
        let peers = peers.clone();
        let body = body.clone();
        callers.push(tokio::spawn(async move {
            let mut done = 0_u64;
            while started.elapsed() < duration {
                let response = peers.call(to, Lane::Data, body.clone(), CALL_TIMEOUT).await;
                assert_eq!(response.expect("call succeeds").len(), body.len());
                done += 1;
            }
            done
        }));
    }
    let mut done = 0;
    for caller in callers {
        done += caller.await.expect("caller task");
    }
    done as f64 / started.elapsed().as_secs_f64()
}

/// Measures plain TCP echoes per second with `window` bodies in flight.
async fn echo(to: SocketAddr, bytes: usize, window: usize, duration: Duration) -> f64 {
    let stream = TcpStream::connect(to).await.expect("connect");
    stream.set_nodelay(true).expect("set TCP_NODELAY");
    let (mut reader, mut writer) = stream.into_split();
    let (credit, mut credits) = tokio::sync::mpsc::channel(window);
    let body = vec![7; bytes];
    let started = Instant::now();
    let writing = tokio::spawn(async move {
        // Each credit allows one body in flight. The credits end when the reader stops.
        while credits.recv().await.is_some() && writer.write_all(&body).await.is_ok() {}
    });
    let mut done = 0_u64;
    let mut back = vec![0; bytes];
    for _ in 0..window {
        credit.send(()).await.expect("the writer is running");
    }
    while started.elapsed() < duration {
        reader.read_exact(&mut back).await.expect("read echo");
        done += 1;
        credit.send(()).await.expect("the writer is running");
    }
    writing.abort();
    done as f64 / started.elapsed().as_secs_f64()
}
