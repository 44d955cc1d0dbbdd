//! The madsim runtime of a test, and the machine on which the test's clients run.

use std::net::Ipv4Addr;
use std::ops::Range;
use std::time::Duration;

use madsim::runtime::{Handle, NodeHandle, Runtime};

use crate::time::{elapsed, set_elapsed};

/// The simulated time after which any single wait fails the test.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

const CLIENTS_IP: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 1);
/// The latency between a client and a node. It is below that between nodes, so that a client's next
/// request can reach another node before the news of its previous one.
const CLIENT_LATENCY: Range<Duration> = Duration::from_micros(50)..Duration::from_micros(200);

/// A task that runs in the background whenever time passes.
pub(crate) type Task<T> = madsim::task::JoinHandle<T>;

/// A runtime that is paused between calls.
pub(super) struct Simulation {
    clients: NodeHandle,
    runtime: Runtime,
}

impl Simulation {
    pub(super) fn new(seed: u64) -> Self {
        // The SQL parser looks up the bounds of its thread's stack once. Inside the runtime, madsim
        // would mistake that for the start of a thread.
        _ = stacker::remaining_stack();
        let mut config = madsim::Config::default();
        config.net.send_latency = CLIENT_LATENCY;
        let runtime = Runtime::with_seed_and_config(seed, config);
        let clients = runtime.create_node().name("clients").ip(CLIENTS_IP.into()).build();
        Self { clients, runtime }
    }

    /// Runs the simulation until `future` is complete. The future has no network address.
    #[track_caller]
    pub(super) fn block_on<T>(&self, future: impl Future<Output = T>) -> T {
        let (result, now) = self.runtime.block_on(async {
            let result = tokio::time::timeout(2 * TIMEOUT, future).await;
            (result, elapsed())
        });
        // The test runs outside the runtime, where `elapsed` returns this value.
        set_elapsed(now);
        result.expect("the task finishes in time")
    }

    /// Calls `action` inside the runtime.
    pub(super) fn enter<T>(&self, action: impl FnOnce() -> T) -> T {
        self.block_on(async { action() })
    }

    /// Lets simulated time pass.
    pub(super) fn advance(&self, duration: Duration) {
        let now = self.runtime.block_on(async {
            tokio::time::sleep(duration).await;
            elapsed()
        });
        set_elapsed(now);
    }

    /// Starts a task on the clients' machine.
    pub(super) fn spawn<T: Send + 'static>(
        &self,
        future: impl Future<Output = T> + Send + 'static,
    ) -> Task<T> {
        self.enter(|| self.clients.spawn(future))
    }

    /// Runs the simulation until a task has finished, and returns its result.
    #[track_caller]
    pub(super) fn join<T>(&self, task: Task<T>) -> T {
        self.block_on(task).expect("the task is not cancelled")
    }

    /// Kills the clients' tasks. Otherwise they and the runtime would keep each other alive.
    pub(super) fn stop_clients(&self) {
        self.enter(|| Handle::current().kill(self.clients.id()));
        // Killed tasks are dropped only when the scheduler next runs them.
        self.advance(Duration::from_millis(1));
    }
}
