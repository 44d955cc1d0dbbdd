//! The simulated process of the single node: the equivalent of the `sprawl` binary from start to
//! exit.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use sprawl_core::broker::ShardOptions;
use sprawl_io::call::ExitReason;
use sprawl_io::data_dir::Name;
use sprawl_io::encryption::EncryptedDisk;
use sprawl_io::start::{Cluster, Options, start};
use sprawl_server::serve::{Listeners, serve};
use sprawl_server_service::settings::{Features, Limits, Settings};
use tokio::net::TcpListener;

use crate::env::clock::{SimClock, WallClockOffset};
use crate::env::disk::SimDisk;
use crate::env::memory::SimMemory;
use crate::env::net::SimNetwork;
use crate::env::object_store::SimObjectStore;
use crate::plan::{NodeConfig, RETENTION_AFTER_DUE, SimRng};
use crate::trace::{SharedObserver, SimTrace};

/// The node's peer address.
pub(super) const ADDRESS: SocketAddr =
    SocketAddr::new(IpAddr::V4(Ipv4Addr::new(10, 0, 0, 1)), 7946);

/// State shared by the successive processes of the node.
#[derive(Clone)]
pub(super) struct Process {
    disk: SimDisk,
    memory: SimMemory,
    trace: SimTrace,
    net: SimNetwork,
    object_store: Option<SimObjectStore>,
    config: NodeConfig,
    rng: Arc<Mutex<SimRng>>,
    run_start: tokio::time::Instant,
    wall_offset: WallClockOffset,
    starts: Arc<AtomicU64>,
    /// Whether the node has started and read its wall clock. Only then may the clock jump.
    started: Arc<AtomicBool>,
    /// The reason why the process exited. Cleared by `take_exit`.
    exit: Arc<Mutex<Option<String>>>,
}

/// The parts of the machine that outlive a process.
pub(super) struct Hardware {
    pub(super) disk: SimDisk,
    pub(super) memory: SimMemory,
}

impl Process {
    pub(super) fn new(
        Hardware { disk, memory }: Hardware,
        net: SimNetwork,
        object_store: Option<SimObjectStore>,
        trace: SimTrace,
        config: NodeConfig,
        rng: SimRng,
        run_start: tokio::time::Instant,
    ) -> Self {
        Self {
            disk,
            memory,
            trace,
            net,
            object_store,
            config,
            rng: Arc::new(Mutex::new(rng)),
            run_start,
            wall_offset: Arc::new(AtomicI64::new(0)),
            starts: Arc::default(),
            started: Arc::default(),
            exit: Arc::default(),
        }
    }

    /// Starts the node, and serves until it exits, such as after a disk failure.
    pub(super) async fn run(self) {
        self.starts.fetch_add(1, Ordering::Relaxed);
        self.trace.on_start(&self.disk);
        self.memory.on_start();
        let reason = self.serve().await;
        *self.exit() = Some(reason);
        // The world then kills the remaining tasks of the process, including its state machines.
        std::future::pending::<()>().await;
    }

    /// Checks NodesGoOn for a reported disk failure, and returns the reason for the exit.
    fn check_disk_failure(&self, reason: &str) -> String {
        let reason = format!("the disk failed: {reason}");
        let disk = self.disk.lock();
        if !disk.has_failed {
            disk.findings.violated("NodesGoOn", format!("without a fault, {reason}"));
        }
        reason
    }

    async fn serve(&self) -> String {
        let clock = SimClock::start(self.run_start, self.wall_offset.clone());
        let name = Name::Default("node".to_owned());
        let NodeConfig {
            shards,
            cache_bytes,
            in_flight_bytes,
            waiting_bytes,
            checkpoint_entries,
            ..
        } = self.config;
        let budget = ShardOptions {
            cache_bytes,
            in_flight_bytes,
            waiting_bytes,
            checkpoint_entries,
            adaptive: crate::plan::adaptive_options(self.config.adaptive),
            due_kept: RETENTION_AFTER_DUE,
            ..ShardOptions::default()
        };
        let cluster = Cluster::alone(ADDRESS, (ADDRESS.ip(), 9070).into());
        let archive = self.object_store.as_ref().map(|store| store.archive(false));
        let entropy = self.entropy();
        let options = Options { name, shards, cluster, budget, archive, entropy };
        let sockets =
            self.net.bind(ADDRESS).expect("the previous process has released the address");
        let disk = self.disk.clone();
        let trace = Arc::new(self.trace.clone()) as SharedObserver;
        let started = start(EncryptedDisk::plain(disk), clock, trace, sockets, options).await;
        let node = match started {
            Ok(node) => node,
            Err(error) => return format!("failed to start: {error}"),
        };
        self.started.store(true, Ordering::Relaxed);
        let listener = match TcpListener::bind("0.0.0.0:9070").await {
            Ok(listener) => listener,
            Err(error) => return format!("failed to listen: {error}"),
        };
        let settings = Settings {
            in_memory: false,
            address: ADDRESS.to_string(),
            entropy: self.entropy(),
            host: None,
            limits: Limits::default(),
        };
        let listeners = Listeners::new(listener);
        let features = Features::default();
        let server =
            serve(listeners, node.clone(), settings, features, Vec::new(), std::future::pending());
        tokio::select! {
            biased;
            ended = node.ended() => match ended {
                ExitReason::Shutdown => "shut down".to_owned(),
                ExitReason::DiskFailed(reason) => self.check_disk_failure(&reason),
                ExitReason::Halted(reason) => panic!("the node halted: {reason}"),
            },
            () = server => "the HTTP server stopped".to_owned(),
        }
    }

    fn entropy(&self) -> [u8; 32] {
        self.rng.lock().unwrap_or_else(PoisonError::into_inner).entropy()
    }

    fn exit(&self) -> MutexGuard<'_, Option<String>> {
        self.exit.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes the reason why the process exited, if it has.
    pub(super) fn take_exit(&self) -> Option<String> {
        self.exit().take()
    }

    /// Resets the state after the process was killed, and corrects its wall clock for the next
    /// start.
    pub(super) fn on_killed(&self) {
        self.exit().take();
        self.started.store(false, Ordering::Relaxed);
        self.wall_offset.store(0, Ordering::Relaxed);
    }

    /// Shifts the wall clock if the node is running, and returns whether it did. A single node
    /// needs a correct clock when it starts.
    pub(super) fn jump_clock(&self, by_ms: i64) -> bool {
        let is_running = self.started.load(Ordering::Relaxed);
        if is_running {
            self.wall_offset.fetch_add(by_ms, Ordering::Relaxed);
        }
        is_running
    }

    /// Returns the counter of process starts.
    pub(super) fn starts(&self) -> Arc<AtomicU64> {
        self.starts.clone()
    }
}
