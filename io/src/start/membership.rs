//! Starts the gossip loop, and connects it to the rest of the node.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

use sprawl_core::cluster::gossip::{
    Description, Gossip, GossipInit, Members, PeerLatency, Thresholds,
};
use sprawl_core::cluster::liveness::LivenessMap;
use sprawl_core::cluster::metadata::{Registration, View};
use sprawl_core::ids::{ClusterId, DiskId};
use tokio::sync::oneshot;

use super::{Options, StartError};
use crate::call::ExitReason;
use crate::clock::Clock;
use crate::discovery::Discovery;
use crate::driver::{GossipLoop, LoopIo, gossip};
use crate::load::Gauges;
use crate::membership::Membership;
use crate::peer::{Inbound, Lane, Peers, Sockets, VERSIONS};
use crate::spawn::spawn;
use crate::sync::watch::{WatchReceiver, WatchSender};
use crate::trace::Trace;

/// The channels between the gossip loop and the rest of the node.
pub(super) struct GossipHandle {
    pub(super) membership: WatchReceiver<Arc<Membership>>,
    pub(super) liveness: WatchReceiver<Arc<LivenessMap>>,
    pub(super) latencies: WatchReceiver<Arc<[PeerLatency]>>,
    /// Set by the control loop to the decommissioned nodes.
    pub(super) retired: WatchSender<Arc<BTreeSet<DiskId>>>,
    /// Set by the control loop when this node leaves the cluster permanently.
    pub(super) is_leaving: WatchSender<bool>,
    /// Set by the control loop when this boot is registered.
    pub(super) registered: WatchSender<bool>,
}

/// Builds the initial state of gossip. `others` are the addresses saved by an earlier boot.
pub(super) fn gossip_init(
    registration: &Registration,
    cluster: Option<ClusterId>,
    mut others: Vec<SocketAddr>,
    view: &View,
    options: &Options,
) -> Result<GossipInit, StartError> {
    let about = Description {
        name: registration.name.clone(),
        address: registration.address,
        http: registration.http,
        zone: registration.zone.clone(),
        capacity: registration.capacity.into(),
        version: VERSIONS.1,
    };
    if !about.is_plausible() {
        return Err(StartError::Texts);
    }
    others.extend(&options.cluster.seeds);
    others.extend(view.nodes.values().map(|node| node.address));
    others.retain(|address| *address != registration.address);
    let words = options.entropy.as_chunks::<8>().0;
    let rng_seed = words
        .iter()
        .fold(0, |rng_seed: u64, word| rng_seed.rotate_left(7) ^ u64::from_be_bytes(*word));
    Ok(GossipInit {
        disk: registration.disk,
        boot: registration.boot,
        about,
        cluster,
        key: options.cluster.key.as_ref().map(|key| key.secret()),
        thresholds: Thresholds {
            is_zone_aware: options.cluster.gossips_by_zone,
            ..Thresholds::default()
        },
        contacts: others,
        dice: rng_seed,
    })
}

/// Spawns the gossip loop. The returned receiver resolves when the loop has stopped.
///
/// A node that the cluster knows from an earlier boot (`known`) does not gossip until this boot is
/// registered. Gossip trusts the highest boot number, so a copied data directory could otherwise
/// displace the original node.
pub(super) fn spawn_gossip<C: Clock, T: Trace<Gossip>, S: Sockets>(
    seed: GossipInit,
    io: LoopIo<C, T, Peers<S>>,
    inbound: &mut Inbound,
    load: Gauges,
    discovery: &Discovery,
    stop: &WatchSender<Option<ExitReason>>,
    known: bool,
) -> std::io::Result<(GossipHandle, oneshot::Receiver<()>)> {
    let no_members = Members { own: seed.disk, cluster: seed.cluster, all: Vec::new() };
    let membership = WatchSender::new(Arc::new(Membership::initial(no_members)));
    let liveness = WatchSender::new(Arc::default());
    let retired = WatchSender::new(Arc::default());
    let is_leaving = WatchSender::new(false);
    let registered = WatchSender::new(false);
    let latencies = WatchSender::new(Arc::default());
    let (stopped_sender, gossip_stopped) = oneshot::channel();
    let handle = GossipHandle {
        membership: membership.subscribe(),
        liveness: liveness.subscribe(),
        latencies: latencies.subscribe(),
        retired: retired.clone(),
        is_leaving: is_leaving.clone(),
        registered: registered.clone(),
    };
    let mut inbox = gossip::Inbox {
        datagrams: inbound.datagrams(),
        requests: inbound.lane(Lane::Gossip),
        me: io.network.identity(),
        contacts: discovery.contacts.subscribe(),
        security: gossip::SecuritySource::new(&io.network),
        retired: retired.subscribe(),
        is_leaving: is_leaving.subscribe(),
        load,
        stopped: stop.subscribe(),
    };
    let seeds = seed.contacts.clone();
    let outputs = gossip::Outputs { membership, liveness, latencies };
    let mut may_gossip = registered.subscribe();
    spawn("sprawl-gossip".to_owned(), stop, async move {
        if known {
            inbox.discard_until(&mut may_gossip).await;
        }
        let gossip = Gossip::new(seed, io.clock.now());
        GossipLoop::new(gossip, inbox, io, seeds, outputs).run().await;
        // Signals that the loop has stopped.
        drop(stopped_sender);
    })?;
    Ok((handle, gossip_stopped))
}
