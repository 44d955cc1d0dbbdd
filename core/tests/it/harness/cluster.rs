//! The cluster of the core's tests: nodes, a metadata log, a network and a clock.
//!
//! Nothing happens until the test asks for it, so a test can spell out the schedule that breaks a
//! protocol rule. The kind of [`Member`] selects the state machines that each node runs.

pub(crate) mod brokers;
pub(crate) mod controls;
pub(crate) mod replicas;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use sprawl_core::cluster::metadata::{Change, View};
use sprawl_core::ids::{Boot, ChangeIndex, DiskId};
use sprawl_core::time::{Now, Time, WallTime};

/// A kind of node. Its module performs the effects of its state machines.
pub(crate) trait Member: Sized {
    /// The messages between nodes.
    type Message: Clone;
    /// The models and faults that surround these nodes, and the record of their effects.
    type Environment: Default;
    /// The step in which time advances.
    const STEP: Duration;

    fn identity(&self) -> (DiskId, Boot);

    /// Passes a packet to the node at position `at`.
    fn on_packet(cluster: &mut Cluster<Self>, at: usize, packet: Packet<Self::Message>);

    /// Lets all nodes work, after time has advanced by one step.
    fn on_step(cluster: &mut Cluster<Self>);
}

/// A message in flight.
#[derive(Clone)]
pub(crate) struct Packet<M> {
    pub(crate) from: (DiskId, Boot),
    pub(crate) to: DiskId,
    pub(crate) message: M,
    /// The position of the sender, which tells it from a clone.
    sender: usize,
    due: Time,
}

pub(crate) struct Cluster<N: Member> {
    pub(crate) nodes: Vec<N>,
    pub(crate) env: N::Environment,
    /// The true time. Its wall clock moves only if the test sets it.
    pub(crate) now: Now,
    rng: u64,

    /// The committed metadata changes.
    pub(crate) log: Vec<(ChangeIndex, Change)>,
    /// The metadata after all changes, whether or not any node has applied them.
    pub(crate) view: View,
    /// The metadata after each change.
    views: Vec<Arc<View>>,
    last_index: ChangeIndex,
    /// The most indexes that are skipped before a change, as Raft does for its own entries.
    index_gap_max: u64,

    /// The packets in flight, oldest first.
    pub(crate) packets: Vec<Packet<N::Message>>,
    /// A node whose new packets are lost, in both directions.
    pub(crate) isolated: Option<DiskId>,
    /// The position of a node that can send packets, but receives none.
    pub(crate) unreachable: Option<usize>,
    loss_percent: u64,
    latency_micros: Range<u64>,
}

impl<N: Member> Cluster<N> {
    /// Returns a cluster without nodes, whose network neither loses nor delays packets.
    fn empty() -> Self {
        Self {
            nodes: Vec::new(),
            env: Default::default(),
            now: Now { since_start: Time(1), wall: WallTime(1_000_000) },
            rng: 0,
            log: Vec::new(),
            view: View::default(),
            views: Vec::new(),
            last_index: ChangeIndex(0),
            index_gap_max: 0,
            packets: Vec::new(),
            isolated: None,
            unreachable: None,
            loss_percent: 0,
            latency_micros: 0..1,
        }
    }

    /// Returns the position in `nodes` of the first node with this disk.
    pub(crate) fn position(&self, disk: DiskId) -> usize {
        let position = self.nodes.iter().position(|node| node.identity().0 == disk);
        position.unwrap_or_else(|| panic!("no node has disk {disk}"))
    }

    pub(crate) fn random_below(&mut self, below: u64) -> u64 {
        self.rng = self.rng.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.rng >> 33) % below
    }

    /// Runs the nodes for the whole milliseconds of `duration`, rounded up to a step.
    pub(crate) fn advance(&mut self, duration: Duration) {
        for _ in 0..duration.as_millis().div_ceil(N::STEP.as_millis()) {
            self.now.since_start = self.now.since_start + N::STEP;
            N::on_step(self);
        }
    }

    /// Appends a change to the metadata log, without applying it on any node.
    pub(crate) fn append(&mut self, change: Change) {
        let gap = self.random_below(self.index_gap_max + 1);
        self.last_index = ChangeIndex(self.last_index.0 + gap + 1);
        self.view.apply(self.last_index, &change);
        self.views.push(Arc::new(self.view.clone()));
        self.log.push((self.last_index, change));
    }

    /// Returns a copy of the metadata after all changes.
    pub(crate) fn newest_view(&self) -> View {
        self.view.clone()
    }

    /// Returns the metadata after the first `count` changes.
    fn view_after(&self, count: usize) -> Arc<View> {
        self.views[..count].last().cloned().unwrap_or_default()
    }

    /// Puts a message of the node at position `sender` in flight, unless the network loses it.
    fn transmit(&mut self, sender: usize, to: DiskId, message: N::Message) {
        let from = self.nodes[sender].identity();
        let is_cut = self.isolated == Some(from.0) || self.isolated == Some(to);
        if is_cut || self.random_below(100) < self.loss_percent {
            return;
        }
        let jitter = self.random_below(self.latency_micros.end - self.latency_micros.start);
        let due = self.now.since_start + Duration::from_micros(self.latency_micros.start + jitter);
        self.packets.push(Packet { from, to, message, sender, due });
    }

    /// Delivers one of `packets`, due or not. With `duplicate`, it also stays in flight.
    pub(crate) fn deliver(&mut self, at: usize, duplicate: bool) {
        let packet = match duplicate {
            true => self.packets[at].clone(),
            false => self.packets.remove(at),
        };
        self.dispatch(&packet);
    }

    /// Delivers the packets that are due. The responses stay in flight.
    fn deliver_due(&mut self) {
        let now = self.now.since_start;
        let all = std::mem::take(&mut self.packets);
        let (due, later): (Vec<_>, Vec<_>) = all.into_iter().partition(|packet| packet.due <= now);
        self.packets = later;
        for packet in &due {
            self.dispatch(packet);
        }
    }

    /// Passes a packet to every node with its disk id: the network cannot tell a node from a clone.
    fn dispatch(&mut self, packet: &Packet<N::Message>) {
        for at in 0..self.nodes.len() {
            if self.nodes[at].identity().0 == packet.to && self.unreachable != Some(at) {
                N::on_packet(self, at, packet.clone());
            }
        }
    }
}
