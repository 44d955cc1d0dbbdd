//! The current IP address of each machine. A machine is identified by its first address, so that
//! the faults of its links follow it when it moves.

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::SimNetwork;

/// The machines that have changed their address.
#[derive(Default)]
pub(super) struct Addresses {
    /// The current address of each moved machine, keyed by its original address.
    current: BTreeMap<IpAddr, IpAddr>,
    /// For each assigned address, the original address of the machine that received it last.
    owners: BTreeMap<IpAddr, IpAddr>,
}

impl Addresses {
    /// Returns the first address of the machine that has, or last had, `address`.
    pub(super) fn owner(&self, address: IpAddr) -> IpAddr {
        self.owners.get(&address).copied().unwrap_or(address)
    }
}

impl SimNetwork {
    /// Gives a machine another address.
    pub(crate) fn assign(&self, machine: IpAddr, address: IpAddr) {
        let addresses = &mut self.lock().addresses;
        addresses.current.insert(machine, address);
        addresses.owners.insert(address, machine);
    }

    /// Returns the current address of a machine.
    pub(crate) fn address_of(&self, machine: IpAddr) -> IpAddr {
        self.lock().addresses.current.get(&machine).copied().unwrap_or(machine)
    }

    /// Returns the current addresses of the machines that have moved.
    pub(crate) fn changed_addresses(&self) -> Vec<IpAddr> {
        self.lock().addresses.current.values().copied().collect()
    }

    /// Whether any machine has ever moved to `address`.
    pub(crate) fn was_assigned(&self, address: IpAddr) -> bool {
        self.lock().addresses.owners.contains_key(&address)
    }
}
