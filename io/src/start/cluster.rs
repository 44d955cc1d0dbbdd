//! A node's addresses and seeds, and the start of discovery.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

use sprawl_core::cluster::metadata::{CAPACITY_NORMAL, FEATURE_LEVEL, Registration, View};
use sprawl_core::ids::ClusterId;

use crate::call::Ended;
use crate::discovery::Discovery;
use crate::peer::{ClusterKey, Location, Peers, Sockets};
use crate::raft::{Group, SNAPSHOT_ENTRIES, Search};
use crate::seeds::{SeedName, Seeds};
use crate::spawn::spawn;
use crate::sync::watch::Signal;

/// Where a node is reached, and how it finds its cluster.
#[derive(Clone, Debug)]
pub struct Cluster {
    /// Where other nodes reach it.
    pub address: SocketAddr,
    /// Where clients reach it.
    pub http: SocketAddr,
    /// Where it looks for a cluster to join, and for members that have moved.
    pub seeds: BTreeSet<SocketAddr>,
    /// Further seeds, by name.
    pub seed_names: Vec<SeedName>,
    /// Those that have no address at the moment: who belongs to a cluster does without them.
    pub lost_seeds: Vec<String>,
    /// Whether it founds a cluster though seeds are silent.
    pub founds: bool,
    /// What it shares a fate with; empty where nobody said.
    pub zone: String,
    /// How much it is to hold beside others.
    pub capacity: u32,
    /// The cluster's secret.
    pub key: Option<ClusterKey>,
    /// Whether it compresses what it sends to other nodes.
    pub packs: bool,
    /// After how many entries of its log the metadata are stored as a snapshot.
    pub snapshot_entries: u64,
    /// The highest feature level that it says it understands: this version's, but where the run
    /// stands for an older version in a cluster that is being upgraded.
    pub level: u32,
}

impl Cluster {
    /// A node that founds a cluster of its own.
    #[must_use]
    pub fn alone(address: SocketAddr, http: SocketAddr) -> Self {
        let (seeds, lost_seeds, founds) = (BTreeSet::new(), Vec::new(), false);
        let (zone, key, packs) = (String::new(), None, false);
        let (capacity, snapshot_entries, level) =
            (CAPACITY_NORMAL, SNAPSHOT_ENTRIES, FEATURE_LEVEL);
        Self {
            address,
            http,
            seeds,
            seed_names: Vec::new(),
            lost_seeds,
            founds,
            zone,
            capacity,
            key,
            packs,
            snapshot_entries,
            level,
        }
    }

    /// The inputs for finding the cluster. `fresh` is the id of a cluster that this node founds.
    pub(super) fn search(&self, said: &Registration, view: &View, fresh: ClusterId) -> Search {
        let (addresses, names) = (self.seeds.clone(), self.seed_names.clone());
        let me = Location { disk: said.disk, boot: said.boot, address: said.address };
        Search {
            said: said.clone(),
            seeds: Seeds { own: self.address, addresses, names },
            discovery: Discovery::new(me, Arc::new(view.clone())),
            founds: self.founds,
            fresh,
            snapshot_entries: self.snapshot_entries,
        }
    }
}

/// Runs discovery from the time the node takes part in Raft until it stops.
pub(super) fn spawn_discovery<S: Sockets>(
    Search { discovery, seeds, .. }: Search,
    network: Peers<S>,
    group: &Group,
    stop: &Signal<Option<Ended>>,
) -> std::io::Result<Discovery> {
    let (mut waits, mut stopped, shared) = (group.waits.clone(), stop.follow(), discovery.clone());
    spawn("sprawl-discovery".to_owned(), stop, async move {
        let run = async {
            waits.until(Option::is_none).await;
            discovery.run(&network, &seeds).await;
        };
        tokio::select! {
            biased;
            _ = stopped.until(Option::is_some) => {}
            () = run => {}
        }
    })?;
    Ok(shared)
}
