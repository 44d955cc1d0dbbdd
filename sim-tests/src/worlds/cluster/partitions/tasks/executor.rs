//! Runs the async clients of a task world between the events of the queue.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use futures_util::future::LocalBoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use sprawl_core::ids::Boot;

use super::{Cluster, TaskPlan};
use crate::worlds::cluster::partitions::World;

/// The running clients. They are polled in the order in which they were woken.
pub(crate) struct Executor {
    cluster: Cluster,
    /// Each client returns whether it is the workload itself.
    clients: FuturesUnordered<LocalBoxFuture<'static, bool>>,
    woken: Arc<WakeFlag>,
}

struct WakeFlag(AtomicBool);

impl Wake for WakeFlag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

impl World {
    pub(crate) fn start_workload(&mut self, plan: TaskPlan) {
        // These compare the table of each task with its committed log.
        self.observer.enable_group_checks();
        let cluster = Cluster::new(self);
        let clients = FuturesUnordered::new();
        clients.push(plan.run(cluster.clone()).map(|()| true).boxed_local());
        let woken = Arc::new(WakeFlag(AtomicBool::new(true)));
        self.workload = Some(Executor { cluster, clients, woken });
    }

    /// Runs the clients until all of them wait for an event.
    pub(crate) fn poll_workload(&mut self) {
        let Some(mut executor) = self.workload.take() else { return };
        if self.is_healed {
            executor.cluster.shared.borrow_mut().awaiting_healing.clear();
        }
        while executor.woken.0.swap(false, Ordering::Relaxed) {
            self.show_to(&executor.cluster);
            if executor.poll().is_ready() {
                let shared = executor.cluster.shared.take();
                self.outcome.features = shared.counts.into_iter().collect();
                return;
            }
            let actions = std::mem::take(&mut executor.cluster.shared.borrow_mut().actions);
            for action in actions {
                action(self);
            }
        }
        self.workload = Some(executor);
    }

    fn show_to(&self, cluster: &Cluster) {
        let mut shared = cluster.shared.borrow_mut();
        shared.now = self.now;
        shared.is_healed = self.is_healed;
        shared.view = self.metadata.view();
        shared.processes.clear();
        for node in &self.nodes {
            let process = (node.id, Boot(node.address().start));
            shared.processes.push(node.process.is_some().then_some(process));
        }
    }
}

impl Executor {
    /// Polls the clients that were woken or spawned. It is ready once the workload has returned.
    fn poll(&mut self) -> Poll<()> {
        let waker = Waker::from(self.woken.clone());
        loop {
            let polled = self.clients.poll_next_unpin(&mut Context::from_waker(&waker));
            if polled == Poll::Ready(Some(true)) {
                return Poll::Ready(());
            }
            let spawned = std::mem::take(&mut self.cluster.shared.borrow_mut().spawned);
            if polled.is_pending() && spawned.is_empty() {
                return Poll::Pending;
            }
            for client in spawned {
                self.clients.push(client.map(|()| false).boxed_local());
            }
        }
    }
}
