//! A simulated network for the nodes' peer sockets. Each directed link has its own latency and
//! faults.
//!
//! Datagrams can be lost, duplicated, delayed and reordered. A live connection delivers everything
//! in order, and packet loss only delays it. A cut link drops packets silently: data in flight is
//! retransmitted with backoff until the connection times out, and a connection attempt hangs until
//! the caller gives up. A machine that lost power is silent. When a process exits on a running
//! machine, its connections are closed, as the kernel would do.
//!
//! This is separate from madsim's network, which has a single loss rate and closes a killed node's
//! connections immediately, even across a network partition. Here, packets in flight outlive their
//! sender.

mod addresses;
mod event_queue;
mod flow;
mod link;
mod sockets;
mod state;
#[cfg(test)]
mod tests;

use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Poll;

pub(crate) use link::LinkConfig;
#[cfg(test)]
pub(crate) use link::NetworkCounts;
pub(crate) use sockets::{SimSockets, Traffic};
use state::NetworkState;

use crate::plan::SimRng;

/// A handle to the network of a world. Clones share the same network.
#[derive(Clone)]
pub(crate) struct SimNetwork {
    state: Arc<Mutex<NetworkState>>,
}

impl SimNetwork {
    /// Creates a network in which every link has the settings `config`. Must be called by the world
    /// itself, because the delivery task runs on the calling madsim node.
    pub(crate) fn new(config: LinkConfig, rng: SimRng) -> Self {
        let net = Self { state: Arc::new(Mutex::new(NetworkState::new(config, rng))) };
        tokio::spawn(net.clone().run());
        net
    }

    /// Binds the sockets of a process, and powers its machine on if it was off.
    ///
    /// # Errors
    ///
    /// Fails if the address is in use.
    pub(crate) fn bind(&self, at: SocketAddr) -> std::io::Result<SimSockets> {
        SimSockets::bind(self, at)
    }

    /// Changes the settings of the link from one machine to another.
    pub(crate) fn set(&self, from: IpAddr, to: IpAddr, change: impl FnOnce(&mut LinkConfig)) {
        change(self.lock().link_mut(from, to));
    }

    /// Cuts the link from one machine to another until it is healed. The reverse link is
    /// unaffected.
    pub(crate) fn cut(&self, from: IpAddr, to: IpAddr) {
        self.set(from, to, |config| config.cut = true);
    }

    /// Returns the links that are cut, each as its sender and its receiver.
    pub(crate) fn cut_links(&self) -> Vec<(IpAddr, IpAddr)> {
        self.lock().cut_links()
    }

    /// Returns whether an open connection is stalled, or has been slower than the usual latency
    /// since the last call.
    pub(crate) fn take_delayed(&self) -> bool {
        self.lock().take_delayed()
    }

    /// Cuts all links between two groups of machines, in both directions.
    #[cfg(test)]
    pub(crate) fn partition(&self, some: &[IpAddr], others: &[IpAddr]) {
        for &one in some {
            for &other in others {
                self.cut(one, other);
                self.cut(other, one);
            }
        }
    }

    /// Restores all links to their initial settings, and limits extra delays to about a second.
    pub(crate) fn heal(&self) {
        self.lock().heal();
    }

    /// Cuts a machine's power. Its connections are not closed, and it stays silent until a process
    /// binds sockets on it again. Must be called before its madsim node is killed.
    pub(crate) fn lose_power(&self, machine: IpAddr) {
        self.lock().lose_power(machine);
    }

    /// Returns the traffic counters.
    #[cfg(test)]
    pub(crate) fn counts(&self) -> NetworkCounts {
        self.lock().counts
    }

    fn lock(&self) -> MutexGuard<'_, NetworkState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the task that processes network events when they are due.
    fn run(self) -> impl Future<Output = ()> {
        std::future::poll_fn(move |context| {
            self.lock().process_due(context.waker());
            Poll::Pending
        })
    }
}
