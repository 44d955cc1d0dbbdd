//! A node's addresses and seeds, and the start of discovery.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

use sprawl_core::cluster::metadata::{CAPACITY_NORMAL, FEATURE_LEVEL, Registration, View};
use sprawl_core::ids::ClusterId;

use crate::call::ExitReason;
use crate::discovery::Discovery;
use crate::peer::{ClusterKey, Location, Peers, Sockets};
use crate::raft::{BootstrapConfig, RaftHandle, SNAPSHOT_ENTRIES};
use crate::seeds::{SeedName, Seeds};
use crate::spawn::spawn;
use crate::sync::watch::WatchSender;

/// A node's addresses, and its settings for joining a cluster.
#[derive(Clone, Debug)]
pub struct Cluster {
    /// The advertised address for other nodes.
    pub address: SocketAddr,
    /// The advertised address for clients.
    pub http: SocketAddr,
    /// The addresses used to find a cluster to join, and members that have moved.
    pub seeds: BTreeSet<SocketAddr>,
    /// Additional seeds, given as host names.
    pub seed_names: Vec<SeedName>,
    /// Seeds that currently do not resolve. A node that already belongs to a cluster starts without
    /// them.
    pub lost_seeds: Vec<String>,
    /// Whether to bootstrap a cluster even if some seeds do not respond.
    pub founds: bool,
    /// The node's failure domain, or empty if none is configured.
    pub zone: String,
    /// Whether gossip prefers peers in the node's zone, and allows for round trips to the others.
    pub gossips_by_zone: bool,
    /// The node's placement weight relative to other nodes.
    pub capacity: u32,
    /// The cluster key.
    pub key: Option<ClusterKey>,
    /// Whether to compress traffic to other nodes.
    pub compresses: bool,
    /// The number of log entries between metadata snapshots.
    pub snapshot_entries: u64,
    /// The highest feature level that the node advertises. This is the build's own level, except in
    /// tests that emulate an older version during a rolling upgrade.
    pub level: u32,
}

impl Cluster {
    /// The settings of a node that bootstraps its own cluster.
    #[must_use]
    pub fn alone(address: SocketAddr, http: SocketAddr) -> Self {
        Self {
            address,
            http,
            seeds: BTreeSet::new(),
            seed_names: Vec::new(),
            lost_seeds: Vec::new(),
            founds: false,
            zone: String::new(),
            gossips_by_zone: false,
            capacity: CAPACITY_NORMAL,
            key: None,
            compresses: false,
            snapshot_entries: SNAPSHOT_ENTRIES,
            level: FEATURE_LEVEL,
        }
    }

    /// The inputs for finding the cluster. `fresh` is the cluster id to use if this node bootstraps
    /// it.
    pub(super) fn bootstrap_config(
        &self,
        registration: &Registration,
        view: &View,
        fresh: ClusterId,
    ) -> BootstrapConfig {
        let addresses = self.seeds.clone();
        let names = self.seed_names.clone();
        let me = Location {
            disk: registration.disk,
            boot: registration.boot,
            address: registration.address,
        };
        BootstrapConfig {
            registration: registration.clone(),
            seeds: Seeds { own: self.address, addresses, names },
            discovery: Discovery::new(me, Arc::new(view.clone())),
            force_bootstrap: self.founds,
            new_cluster_id: fresh,
            snapshot_entries: self.snapshot_entries,
        }
    }
}

/// Runs discovery from the time the node takes part in Raft until it stops.
pub(super) fn spawn_discovery<S: Sockets>(
    BootstrapConfig { discovery, seeds, .. }: BootstrapConfig,
    network: Peers<S>,
    group: &RaftHandle,
    stop: &WatchSender<Option<ExitReason>>,
) -> std::io::Result<Discovery> {
    let mut wait_reason = group.wait_reason.clone();
    let mut stopped = stop.subscribe();
    let shared = discovery.clone();
    spawn("sprawl-discovery".to_owned(), stop, async move {
        let run = async {
            wait_reason.wait_for(Option::is_none).await;
            discovery.run(&network, &seeds).await;
        };
        tokio::select! {
            biased;
            _ = stopped.wait_for(Option::is_some) => {}
            () = run => {}
        }
    })?;
    Ok(shared)
}
