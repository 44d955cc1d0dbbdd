//! The links between the nodes. Like a connection, a link keeps the order of what it carries.

use std::time::Duration;

use sprawl_core::broker::event::ShardInput;
use sprawl_core::broker::rpc::{CallFailed, PeerRequest};
use sprawl_core::ids::{DiskId, RequestId};

use super::node::NodeInput;
use super::{Address, Event, World};
use crate::worlds::cluster::machine::ip;

/// The longest delay of a replication message that is repeated.
const REPEAT_US_MAX: u64 = 3_000_000;

pub(super) struct Network {
    /// The links, by sender and receiver.
    links: Vec<Vec<Link>>,
}

#[derive(Clone, Copy, Default)]
struct Link {
    /// The number of faults that cut the link.
    cuts: u32,
    /// The time at which the newest message arrives.
    last_arrival: Duration,
}

impl Network {
    pub(super) fn new(nodes: usize) -> Self {
        Self { links: vec![vec![Link::default(); nodes]; nodes] }
    }

    /// Whether messages pass in both directions.
    pub(super) fn connects(&self, one: usize, other: usize) -> bool {
        self.links[one][other].cuts == 0 && self.links[other][one].cuts == 0
    }
}

impl World {
    /// Begins or ends one cut of each link.
    pub(super) fn set_cut(&mut self, links: &[(usize, usize)], is_cut: bool) {
        for &(from, to) in links.iter().filter(|(from, to)| from != to) {
            let cuts = &mut self.network.links[from][to].cuts;
            *cuts = if is_cut { *cuts + 1 } else { *cuts - 1 };
        }
        let count = self.nodes.len();
        self.observer.log_cuts(count, || {
            let all = (0..count).flat_map(|from| (0..count).map(move |to| (from, to)));
            let cut = all.filter(|&(from, to)| self.network.links[from][to].cuts > 0);
            cut.map(|(from, to)| (ip(from), ip(to))).collect()
        });
    }

    /// Returns a random time of at most `us_max` microseconds.
    pub(super) fn latency(&mut self, us_max: u64) -> Duration {
        Duration::from_micros(1 + self.rng.range(us_max / 10, us_max))
    }

    /// Returns the process that runs on a disk.
    pub(super) fn address_of(&self, disk: DiskId) -> Option<Address> {
        let node = self.nodes.iter().find(|node| node.id == disk && node.process.is_some())?;
        Some(node.address())
    }

    /// Sends an input to a process. It is lost if the link is cut.
    pub(super) fn transmit(&mut self, from: usize, to: Address, input: NodeInput) {
        let arrival = self.now + self.latency(self.plan.link_us_max);
        let link = &mut self.network.links[from][to.machine];
        if link.cuts == 0 {
            link.last_arrival = arrival.max(link.last_arrival);
            let delay = link.last_arrival - self.now;
            self.schedule(delay, Event::Input { to, input });
        }
    }

    /// Sends a replication message. The protocol allows it to be lost, repeated or overtaken.
    pub(super) fn transmit_unreliably(&mut self, from: usize, to: DiskId, input: ShardInput) {
        let Some(to) = self.address_of(to) else { return };
        let permille = if self.is_healed { 0 } else { self.plan.loss_permille };
        if self.rng.range(0, 999) < permille {
            let delay = Duration::from_micros(self.rng.log_range(1_000, REPEAT_US_MAX));
            self.schedule(delay, Event::Input { to, input: NodeInput::Shard(input.clone()) });
        }
        if self.rng.range(0, 999) >= permille {
            self.transmit(from, to, NodeInput::Shard(input));
        }
    }

    /// Forwards a request. The call ends with its response, or else with a failure.
    pub(super) fn call(
        &mut self,
        machine: usize,
        call: RequestId,
        to: DiskId,
        request: PeerRequest,
        timeout: Duration,
    ) {
        let id = RequestId(self.next_number());
        let caller = self.nodes[machine].address();
        self.process(machine).calls.insert(id, call);
        let (delay, failure) = match self.address_of(to) {
            Some(callee) => {
                let from = self.nodes[machine].id;
                self.transmit(machine, callee, NodeInput::Call { id, caller, from, request });
                (timeout, CallFailed::Unknown)
            }
            None => (self.latency(self.plan.link_us_max), CallFailed::NotDelivered),
        };
        let input = NodeInput::CallEnded { id, result: Err(failure) };
        self.schedule(delay, Event::Input { to: caller, input });
    }
}
