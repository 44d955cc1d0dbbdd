//! The node boots that are registered in the metadata. Peer admission relies on these records,
//! never on what a peer claims.
//!
//! This fences off a data directory that was cloned or rolled back:
//!
//! - A boot that is older than the registered one is rejected, and so is another process with the
//!   same boot number. A new registration closes the connections of the boots that it supersedes.
//! - A newer boot is admitted, because it must be able to register. Another process of the same
//!   directory may be connected, though. If that one has registered, or if neither has and that one
//!   connected first, the newer boot may use only the lanes `Join` and `Control`.
//! - A retired directory is restricted to the same lanes, and learns of its retirement on
//!   `Control`.
//! - A node that is rejected as a clone or a rollback writes the `refused` file, which blocks all
//!   later starts. Otherwise restarts would eventually raise its boot above the registered one,
//!   although its data is stale.
//! - Starts that end before they reach a peer raise the boot too. A node therefore also halts
//!   during the handshake if its registered boot has another random id than its identity file
//!   records.
//!
//! Without this, a clone's votes and acknowledgements count for the original. If claims decided, a
//! clone that had started once more would displace the original.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::{Boot, DiskId};

use super::{Peer, PeerIdentity, Refusal};

/// The registered boots and decommissioned nodes, according to this node's metadata.
///
/// Its size is bounded by the nodes and the decommissioned disk ids in the metadata.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KnownBoots {
    /// The registered boot of each data directory: its boot number, and the random id that
    /// distinguishes it from a copy.
    pub registered: BTreeMap<DiskId, (Boot, u64)>,
    /// The address that each node registered with.
    pub addresses: BTreeMap<DiskId, SocketAddr>,
    /// The disk ids of decommissioned nodes.
    pub retired: BTreeSet<DiskId>,
}

impl KnownBoots {
    /// Returns the registered boots and decommissioned nodes in `view`, or `None` if they are
    /// unchanged.
    pub(crate) fn updated_from(&self, view: &View) -> Option<Self> {
        let runs = || view.nodes.iter().map(|(disk, node)| (*disk, (node.boot, node.run)));
        let same = self.registered.iter().map(|(disk, run)| (*disk, *run)).eq(runs())
            // The set only grows, so comparing lengths is enough.
            && self.retired.len() == view.nodes.retired().len();
        let other = || Self {
            registered: runs().collect(),
            addresses: view.nodes.iter().map(|(disk, node)| (*disk, node.address)).collect(),
            retired: view.nodes.retired().keys().copied().collect(),
        };
        (!same).then(other)
    }

    /// Resolves a peer's address. A peer with `moves` set is reached at its registered address.
    pub(super) fn resolve(&self, peer: Peer) -> Peer {
        let known = match peer.disk {
            Some(disk) if peer.moves => self.addresses.get(&disk),
            Some(_) | None => None,
        };
        Peer { address: known.copied().unwrap_or(peer.address), ..peer }
    }

    /// Whether exactly this boot is the registered one.
    pub(super) fn is_registered(&self, peer: &PeerIdentity) -> bool {
        self.registered.get(&peer.disk) == Some(&(peer.boot, peer.run))
    }

    /// Checks whether a peer's boot may connect. A boot newer than the registered one is admitted,
    /// so that it can register.
    ///
    /// # Errors
    ///
    /// Returns a [`Refusal`] if a newer boot of the peer's data directory is registered, or a copy
    /// with the same boot number is.
    pub(super) fn check(&self, peer: &PeerIdentity) -> Result<(), Refusal> {
        match self.registered.get(&peer.disk) {
            Some(&(known, _)) if peer.boot < known => Err(Refusal::StaleBoot { known }),
            Some(&(known, run)) if peer.boot == known && peer.run != run => Err(Refusal::Twin),
            Some(_) | None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer(disk: u128, boot: u64, run: u64) -> PeerIdentity {
        let address = ([127, 0, 0, 1], 1).into();
        PeerIdentity {
            disk: DiskId(disk),
            boot: Boot(boot),
            run,
            address,
            name: String::new(),
            cluster: None,
        }
    }

    #[test]
    fn stale_boot_and_copy_are_refused() {
        let runs =
            KnownBoots { registered: [(DiskId(1), (Boot(5), 50))].into(), ..KnownBoots::default() };
        assert_eq!(runs.check(&peer(1, 5, 50)), Ok(()));
        assert_eq!(runs.check(&peer(1, 5, 51)), Err(Refusal::Twin));
        assert_eq!(runs.check(&peer(1, 4, 40)), Err(Refusal::StaleBoot { known: Boot(5) }));
        assert_eq!(runs.check(&peer(2, 4, 40)), Ok(()), "the disk is not registered");
        assert!(runs.is_registered(&peer(1, 5, 50)));
        assert!(!runs.is_registered(&peer(1, 5, 51)) && !runs.is_registered(&peer(2, 4, 40)));
    }

    #[test]
    fn only_peers_that_may_move_resolve_to_the_registered_address() {
        let [old, new] = [1, 2].map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
        let runs = KnownBoots { addresses: [(DiskId(1), new)].into(), ..KnownBoots::default() };
        let exact = Peer::from((old, DiskId(1)));
        assert_eq!(runs.resolve(exact).address, old);
        assert_eq!(runs.resolve(Peer { moves: true, ..exact }).address, new);
        let unknown = Peer { disk: Some(DiskId(2)), moves: true, ..exact };
        assert_eq!(runs.resolve(unknown).address, old);
    }

    #[test]
    fn newer_unregistered_boot_does_not_displace_the_registered_one() {
        let runs =
            KnownBoots { registered: [(DiskId(1), (Boot(5), 50))].into(), ..KnownBoots::default() };
        assert_eq!(runs.check(&peer(1, 6, 60)), Ok(()), "a newer boot may connect to register");
        assert!(!runs.is_registered(&peer(1, 6, 60)));
        assert_eq!(runs.check(&peer(1, 5, 50)), Ok(()), "the registered boot is still accepted");
    }
}
