//! Address changes: nodes restart with their disks at other IP addresses, as pods do.

use std::net::IpAddr;
use std::time::Duration;

use super::event::Event;
use super::machine::{Machine, MachineState, ip, ip_in};
use super::world::World;

impl World {
    /// Restarts the machines that an address change names. With `swap` each takes the address of
    /// the next one. The old addresses drop packets if `silent`, and otherwise refuse connections.
    pub(super) fn readdress(&self, event: &Event) -> Option<()> {
        let (moved, swap, silent, down_ms) = match *event {
            Event::Readdress { node, silent, down_ms } => {
                (vec![self.pick(node)?], false, silent, down_ms)
            }
            Event::ReaddressAll { swap, silent, down_ms } => {
                (self.endpoints.up(), swap, silent, down_ms)
            }
            _ => return None,
        };
        let stays = |other: &&Machine| moved.iter().all(|one| one.number != other.number);
        let are_seeds_needed = self.machines.iter().filter(stays).any(needs_its_seeds);
        if moved.is_empty() || are_seeds_needed {
            return None;
        }
        moved.iter().for_each(|machine| machine.restart(silent, Duration::from_millis(down_ms)));
        let mut old: Vec<_> = moved.iter().map(Machine::address).collect();
        old.rotate_left(1);
        for (machine, next) in moved.iter().zip(old) {
            let first = ip(machine.number);
            let address = if swap && moved.len() > 1 { next } else { self.unused_address(machine) };
            self.net.assign(first, address);
            self.observer.log_world(&format!("machine {} moves to {address}", machine.number));
        }
        Some(())
    }

    /// Whether a machine has moved and the metadata still has its old address.
    pub(super) fn is_address_change_pending(&self) -> bool {
        let view = self.observer.newest_view();
        self.machines.iter().any(|machine| {
            let name = machine.name();
            let address = machine.address();
            view.nodes.values().any(|node| node.name == name && node.address.ip() != address)
        })
    }

    /// Returns an address that no machine has had. Its last two bytes identify the machine.
    fn unused_address(&self, machine: &Machine) -> IpAddr {
        let mut candidates = (2..=u8::MAX).map(|subnet| ip_in(subnet, machine.number));
        candidates
            .find(|address| !self.net.was_assigned(*address))
            .expect("a plan has fewer address changes than subnets")
    }
}

/// Whether the machine runs a process that has not joined the cluster yet. A simulated process
/// never updates its seed addresses, so it could never join if the seed nodes moved.
fn needs_its_seeds(machine: &Machine) -> bool {
    match machine.handle() {
        Some(node) => node.waits().is_some(),
        None => machine.state() == MachineState::Up,
    }
}
