//! A simulation with one node, and a client that sends raw bytes to it.

use std::time::Duration;

use madsim::runtime::{Handle, NodeHandle, Runtime};
use sprawl_core::broker::ShardOptions;
use sprawl_core::time::{Now, Time, WallTime};
use sprawl_io::clock::Clock;
use sprawl_io::data_dir::Name;
use sprawl_io::peer::Sockets as _;
use sprawl_io::start::{Cluster, Options, start};
use sprawl_io::trace::Untraced;
use sprawl_server::serve::{Listeners, serve};
use sprawl_server_service::settings::{Features, Limits, Settings};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::Instant;

use crate::memory::{MemoryDisk, NullSockets};

/// The node's HTTP address.
const NODE: &str = "10.0.0.1:9070";
/// Wall-clock time at the start: 2026-01-01.
const EPOCH_MS: u64 = 1_767_225_600_000;
/// Response timeout in simulated time. Exceeds the longest long poll and every server deadline.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(90);

/// The simulation. Time does not advance between requests.
pub(crate) struct World {
    runtime: Runtime,
    node: NodeHandle,
    client: NodeHandle,
    requests: u32,
}

impl World {
    /// Creates a simulation and waits until its node listens.
    pub(crate) fn start() -> Self {
        let runtime = Runtime::with_seed_and_config(1, madsim::Config::default());
        let (node, client) = runtime.block_on(async {
            let ip = "10.0.0.1".parse().expect("valid address");
            let node = Handle::current().create_node().name("node").ip(ip).init(run_node).build();
            let ip = "10.0.1.1".parse().expect("valid address");
            let client = Handle::current().create_node().name("client").ip(ip).build();
            let ready = client.spawn(async {
                while TcpStream::connect(NODE).await.is_err() {
                    tokio::time::sleep(Duration::from_millis(1)).await;
                }
            });
            ready.await.expect("the client does not panic");
            (node, client)
        });
        Self { runtime, node, client, requests: 0 }
    }

    /// Number of requests sent so far.
    pub(crate) fn requests(&self) -> u32 {
        self.requests
    }

    /// Sends `request` on a new connection and returns all response bytes.
    pub(crate) fn send(&mut self, request: Vec<u8>) -> Vec<u8> {
        self.requests += 1;
        let client_task = async move {
            let mut stream = TcpStream::connect(NODE).await.expect("the node listens");
            let mut response = Vec::new();
            // The node may close early; the bytes received until then are still checked.
            let exchange = async {
                stream.write_all(&request).await?;
                stream.flush().await?;
                loop {
                    if stream.read_buf(&mut response).await? == 0 {
                        return std::io::Result::Ok(());
                    }
                }
            };
            let _ = tokio::time::timeout(RESPONSE_TIMEOUT, exchange).await;
            response
        };
        self.runtime.block_on(async {
            self.client.spawn(client_task).await.expect("the client does not panic")
        })
    }
}

impl Drop for World {
    fn drop(&mut self) {
        let node = self.node.id();
        let client = self.client.id();
        // Blocked tasks release their resources only when their simulated machine is killed.
        self.runtime.block_on(async {
            Handle::current().kill(node);
            Handle::current().kill(client);
        });
    }
}

async fn run_node() {
    let name = Name::Default("node".to_owned());
    let budget = ShardOptions::default();
    let cluster = Cluster::alone(NullSockets.local(), NODE.parse().expect("valid address"));
    let options = Options { name, shards: 2, cluster, budget, archive: None, entropy: [1; 32] };
    let clock = WorldClock(Instant::now());
    let started = start(MemoryDisk::default(), clock, Untraced, NullSockets, options).await;
    let node = started.expect("a node starts on an empty disk");
    let listener = TcpListener::bind("0.0.0.0:9070").await.expect("the port is free");
    let limits = Limits { body_bytes_max: 64 << 10, ..Limits::default() };
    let address = "10.0.0.1:7946".to_owned();
    let settings = Settings { address, entropy: [2; 32], host: None, limits, in_memory: false };
    let listeners = Listeners::new(listener);
    let features = Features::default();
    serve(listeners, node, settings, features, Vec::new(), std::future::pending()).await;
}

/// A clock driven by simulated time.
#[derive(Clone, Debug)]
struct WorldClock(Instant);

impl Clock for WorldClock {
    fn now(&self) -> Now {
        let elapsed_ms =
            u64::try_from(self.0.elapsed().as_millis()).expect("elapsed time fits in u64");
        Now { since_start: Time(0) + self.0.elapsed(), wall: WallTime(EPOCH_MS + elapsed_ms) }
    }

    fn moment(&self, time: Time) -> Instant {
        self.0 + Duration::from_micros(time.0)
    }
}
