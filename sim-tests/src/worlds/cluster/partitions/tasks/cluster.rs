//! The cluster, as the clients of a task world see it.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use sprawl_core::broker::request::{Request, Response};
use sprawl_core::cluster::metadata::{Change, View};
use sprawl_core::ids::{Boot, ChangeIndex, DiskId, TopicName};
use sprawl_core::tasks::Table;
use sprawl_core::time::WallTime;
use tokio::sync::oneshot;

use super::coordinator::Recorder;
use crate::invariants::Findings;
use crate::plan::SimRng;
use crate::worlds::cluster::observer::ClusterObserver;
use crate::worlds::cluster::partitions::plan::FaultKind;
use crate::worlds::cluster::partitions::{Event, World};

/// The RNG streams of the clients follow this one.
const CLIENT_STREAMS: u64 = 10_000;
/// The time that a client takes to find that a node is down.
const CONNECT_DELAY: Duration = Duration::from_millis(10);
/// The longest time for which a node stays down after [`Cluster::crash_leader`].
const CRASH_DOWN_MS: u64 = 500;

/// Something that the world does for a client, once all clients wait.
type Action = Box<dyn FnOnce(&mut World)>;

/// A client's handle on the cluster. Clones share the state.
#[derive(Clone)]
pub(super) struct Cluster {
    seed: u64,
    findings: Findings,
    observer: ClusterObserver,
    pub(super) shared: Rc<RefCell<SharedState>>,
}

/// The state that the executor and the clients exchange.
#[derive(Default)]
pub(super) struct SharedState {
    pub(super) now: Duration,
    pub(super) is_healed: bool,
    pub(super) view: Arc<View>,
    pub(super) processes: Vec<Option<(DiskId, Boot)>>,
    pub(super) actions: Vec<Action>,
    pub(super) spawned: Vec<LocalBoxFuture<'static, ()>>,
    /// The clients that wait for the faults to heal. Dropping a sender wakes its client.
    pub(super) awaiting_healing: Vec<oneshot::Sender<()>>,
    pub(super) counts: BTreeMap<&'static str, u64>,
    streams: u64,
}

impl Cluster {
    pub(super) fn new(world: &World) -> Self {
        Self {
            seed: world.plan.seed,
            findings: world.findings.clone(),
            observer: world.observer.clone(),
            shared: Rc::default(),
        }
    }

    /// Returns the time since the start of the run.
    pub(super) fn now(&self) -> Duration {
        self.shared.borrow().now
    }

    pub(super) fn wall(&self) -> WallTime {
        crate::env::clock::wall(self.now().as_millis() as u64)
    }

    pub(super) fn is_healed(&self) -> bool {
        self.shared.borrow().is_healed
    }

    pub(super) fn nodes(&self) -> usize {
        self.shared.borrow().processes.len()
    }

    /// Returns the newest committed view, which the nodes may not have yet.
    pub(super) fn view(&self) -> Arc<View> {
        self.shared.borrow().view.clone()
    }

    /// Returns the process of a machine; `None` while it is down.
    pub(super) fn process(&self, machine: usize) -> Option<(DiskId, Boot)> {
        self.shared.borrow().processes[machine]
    }

    /// Returns a new stream of random numbers.
    pub(super) fn rng(&self) -> SimRng {
        let mut shared = self.shared.borrow_mut();
        shared.streams += 1;
        SimRng::new(self.seed, CLIENT_STREAMS + shared.streams)
    }

    pub(super) fn findings(&self) -> Findings {
        self.findings.clone()
    }

    pub(super) fn violated(&self, invariant: &'static str, detail: String) {
        self.findings.violated(invariant, detail);
    }

    /// Adds a line to `replay` and `explain`. Other runs do not build the text.
    pub(super) fn log(&self, text: impl FnOnce() -> String) {
        self.observer.describe_client(text);
    }

    /// Counts an event for the summary.
    pub(super) fn count(&self, event: &'static str) {
        *self.shared.borrow_mut().counts.entry(event).or_default() += 1;
    }

    /// Starts a client. It is dropped when the workload returns.
    pub(super) fn spawn(&self, client: impl Future<Output = ()> + 'static) {
        self.shared.borrow_mut().spawned.push(Box::pin(client));
    }

    pub(super) async fn sleep(&self, duration: Duration) {
        self.ask(move |world, done| world.schedule(duration, Event::Alarm(done))).await;
    }

    /// Waits until the faults have healed.
    pub(super) async fn healed(&self) {
        if !self.is_healed() {
            let (sender, receiver) = oneshot::channel();
            self.shared.borrow_mut().awaiting_healing.push(sender);
            _ = receiver.await;
        }
    }

    /// Sends a request to a random running node.
    pub(super) async fn request(&self, request: Request) -> Response {
        let sent = self.ask(|world, reply| {
            let machine = world.pick_running();
            world.send_client_request(machine, request, reply);
        });
        sent.await.unwrap_or(Response::Unknown)
    }

    /// Sends a request to one node. The outcome is unknown if its process is down, or ends.
    pub(super) async fn request_at(&self, machine: usize, request: Request) -> Response {
        let sent = self.ask(move |world, reply| world.send_client_request(machine, request, reply));
        sent.await.unwrap_or(Response::Unknown)
    }

    /// Appends a change to the metadata log, whatever the faults.
    pub(super) async fn commit(&self, change: Change) {
        self.with_world(|world| world.metadata.append(change)).await;
    }

    /// Returns whether every running shard has this version of the metadata, and is not paused.
    pub(super) async fn is_known_everywhere(&self, version: ChangeIndex) -> bool {
        self.with_world(move |world| {
            let mut processes = world.nodes.iter().filter_map(|node| node.process.as_ref());
            processes.all(|process| process.held.is_none() && process.view.version >= version)
        })
        .await
    }

    /// Returns the committed table of the loaded task with the newest leader epoch.
    pub(super) async fn table(&self, topic: &TopicName, number: u32) -> Option<Table> {
        let partition = self.view().partition_number(topic, number)?.id;
        self.with_world(move |world| world.newest_table(partition)).await
    }

    /// Moves the first task to another node, unless the run is without faults at this time.
    pub(super) async fn move_first_task(&self) {
        self.with_world(|world| {
            if !world.is_healed && !world.plan.faults.is_empty() {
                let machine = world.pick_running();
                world.move_task(0, machine);
            }
        })
        .await;
    }

    /// Kills the leader of a partition, unless the run is without faults at this time.
    pub(super) async fn crash_leader(&self, topic: &TopicName, number: u32) {
        let leader = self.view().partition_number(topic, number).map(|partition| partition.leader);
        self.with_world(move |world| {
            let machine = world.nodes.iter().position(|node| Some(node.id) == leader);
            if let Some(machine) = machine
                && !world.is_healed
                && !world.plan.faults.is_empty()
            {
                let nodes = 1 << machine;
                world.inject(&FaultKind::Crash { nodes, power: false, down_ms: CRASH_DOWN_MS });
            }
        })
        .await;
    }

    /// Lets a recorder pass every later input to the task hosts.
    pub(super) async fn record_calls(&self, recorder: Rc<RefCell<Recorder>>) {
        self.with_world(|world| world.task_requests.recorder = Some(recorder)).await;
    }

    async fn with_world<T: 'static>(&self, work: impl FnOnce(&mut World) -> T + 'static) -> T {
        let result = self.enqueue(|world, reply| _ = reply.send(work(world)));
        result.await.expect("the executor performs every action")
    }

    /// Returns `None` if the world drops the sender, as it does when a connection fails.
    async fn ask<T: 'static>(
        &self,
        action: impl FnOnce(&mut World, oneshot::Sender<T>) + 'static,
    ) -> Option<T> {
        let reply = self.enqueue(action).await.ok();
        if reply.is_none() {
            // Otherwise a client that retries at once would stop the clock.
            _ = self.enqueue(|world, done| world.schedule(CONNECT_DELAY, Event::Alarm(done))).await;
        }
        reply
    }

    fn enqueue<T: 'static>(
        &self,
        action: impl FnOnce(&mut World, oneshot::Sender<T>) + 'static,
    ) -> oneshot::Receiver<T> {
        let (sender, receiver) = oneshot::channel();
        self.shared.borrow_mut().actions.push(Box::new(|world| action(world, sender)));
        receiver
    }
}
