//! Starts the gossip loop, and connects it to the rest of the node.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

use sprawl_core::cluster::gossip::{Description, Gossip, GossipSeed, Members, Thresholds};
use sprawl_core::cluster::metadata::{Registration, View};
use sprawl_core::cluster::verdicts::Verdicts;
use sprawl_core::ids::{ClusterId, DiskId};
use tokio::sync::oneshot;

use super::{Options, StartError};
use crate::call::Ended;
use crate::clock::Clock;
use crate::driver::{GossipLoop, gossip};
use crate::load::Gauges;
use crate::membership::Membership;
use crate::peer::{Inbound, Lane, Peers, Sockets, VERSIONS};
use crate::spawn::spawn;
use crate::sync::watch::{Follower, Signal};
use crate::trace::Trace;

/// The channels between the gossip loop and the rest of the node.
pub(super) struct Gossiping {
    pub(super) membership: Follower<Arc<Membership>>,
    pub(super) verdicts: Follower<Arc<Verdicts>>,
    /// Set by the control loop to the decommissioned nodes.
    pub(super) retired: Signal<Arc<BTreeSet<DiskId>>>,
    /// Set by the control loop when this node leaves the cluster permanently.
    pub(super) leaves: Signal<bool>,
    /// Set by the control loop when this boot is registered.
    pub(super) registered: Signal<bool>,
}

/// Builds the initial state of gossip. `others` are the addresses saved by an earlier boot.
pub(super) fn seed(
    said: &Registration,
    cluster: Option<ClusterId>,
    mut others: Vec<SocketAddr>,
    view: &View,
    options: &Options,
) -> Result<GossipSeed, StartError> {
    let about = Description {
        name: said.name.clone(),
        address: said.address,
        http: said.http,
        zone: said.zone.clone(),
        capacity: said.capacity.into(),
        version: VERSIONS.1,
    };
    if !about.is_plausible() {
        return Err(StartError::Texts);
    }
    others.extend(&options.cluster.seeds);
    others.extend(view.nodes.values().map(|node| node.address));
    others.retain(|address| *address != said.address);
    let words = options.entropy.as_chunks::<8>().0;
    let dice =
        words.iter().fold(0, |dice: u64, word| dice.rotate_left(7) ^ u64::from_be_bytes(*word));
    Ok(GossipSeed {
        disk: said.disk,
        boot: said.boot,
        about,
        cluster,
        key: options.cluster.key.as_ref().map(|key| key.secret()),
        thresholds: Thresholds::default(),
        contacts: others,
        dice,
    })
}

/// Spawns the gossip loop. The returned receiver resolves when the loop has stopped.
///
/// A node that is `known` from an earlier boot does not gossip until this boot is registered:
/// gossip trusts the higher boot number, which could belong to a copy.
pub(super) fn begin<C: Clock, T: Trace<Gossip>, S: Sockets>(
    seed: GossipSeed,
    (clock, trace, network): (C, T, Peers<S>),
    inbound: &mut Inbound,
    (load, contacts): (Gauges, Follower<Vec<SocketAddr>>),
    stop: &Signal<Option<Ended>>,
    known: bool,
) -> std::io::Result<(Gossiping, oneshot::Receiver<()>)> {
    let nobody = Members { own: seed.disk, cluster: seed.cluster, all: Vec::new() };
    let membership = Signal::new(Arc::new(Membership::nobody(nobody)));
    let (verdicts, retired) = (Signal::new(Arc::default()), Signal::new(Arc::default()));
    let (leaves, registered) = (Signal::new(false), Signal::new(false));
    let (bye, farewell) = oneshot::channel();
    let gossiping = Gossiping {
        membership: membership.follow(),
        verdicts: verdicts.follow(),
        retired: retired.clone(),
        leaves: leaves.clone(),
        registered: registered.clone(),
    };
    let mut inbox = gossip::Inbox {
        datagrams: inbound.datagrams(),
        asked: inbound.lane(Lane::Gossip),
        me: network.identity(),
        contacts,
        retired: retired.follow(),
        leaves: leaves.follow(),
        load,
        stopped: stop.follow(),
    };
    let seeds = seed.contacts.clone();
    let shown = gossip::Shown { membership, verdicts };
    let hands = (clock, trace, network);
    let mut may_speak = registered.follow();
    spawn("sprawl-gossip".to_owned(), stop, async move {
        if known {
            inbox.keep_silent(&mut may_speak).await;
        }
        let gossip = Gossip::new(seed, hands.0.now());
        GossipLoop::new(gossip, inbox, hands, seeds, shown).run().await;
        // Signals that the loop has stopped.
        drop(bye);
    })?;
    Ok((gossiping, farewell))
}
