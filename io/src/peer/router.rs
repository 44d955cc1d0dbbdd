//! Drives the core's choice of routes: runs its probes, and publishes the relays to the links.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use sprawl_core::cluster::routes::{Probe, RouteInput, Routes};
use sprawl_core::small_limits::Limit;
use sprawl_core::time::Time;
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::hub::Hub;
use super::{Sockets, relay};
use crate::sync::deadline::Deadline;
use crate::sync::watch::WatchReceiver;

/// Maximum number of queued reports of links. Further ones are dropped: a failure repeats, and a
/// probe makes up for a lost success.
pub(super) const REPORTS_MAX: Limit<usize> = Limit::new(1_024, "link-reports", &[4, 16]);

/// The relay of each peer that is not dialed directly.
pub(crate) type Relays = Arc<BTreeMap<SocketAddr, SocketAddr>>;

/// The node's link to the router.
#[derive(Clone, Debug)]
pub(crate) struct RouterLink {
    /// The relays around broken links.
    pub(crate) relays: WatchReceiver<Relays>,
    /// The relays around congested links.
    pub(crate) bypasses: WatchReceiver<Relays>,
    pub(crate) reports: mpsc::Sender<RouteInput>,
}

/// Chooses routes until the network closes.
pub(super) async fn run<S: Sockets>(hub: Arc<Hub<S>>, mut reports: mpsc::Receiver<RouteInput>) {
    let origin = Instant::now();
    let mut stopped = hub.stop.subscribe();
    let mut routes = Routes::new(hub.rng.next_u64() as u16);
    let mut known = Arc::default();
    let mut running = FuturesUnordered::new();
    let mut deadline = Deadline::default();
    let mut probes = Vec::new();
    loop {
        deadline.set(routes.wakeup().map(|at| origin + Duration::from_micros(at.0)));
        let input = tokio::select! {
            biased;
            _ = stopped.wait_for(|stop| *stop) => return,
            Some(report) = reports.recv() => report,
            Some(result) = running.next() => result,
            () = &mut deadline => RouteInput::Woke,
        };
        let now = Time::default() + origin.elapsed();
        let newest = hub.known_boots();
        if !Arc::ptr_eq(&known, &newest) {
            known = newest;
            let me = hub.me.subscribe().get();
            let others = known.addresses.iter().filter(|(disk, _)| **disk != me.disk);
            let others = others.map(|(_, address)| *address).filter(|other| *other != me.address);
            routes.handle(now, RouteInput::Members(others.collect()), &mut probes);
        }
        routes.handle(now, input, &mut probes);
        running.extend(probes.drain(..).map(|probe| run_probe(hub.clone(), probe)));
        publish(&hub, Arc::new(routes.relays()));
        publish_bypasses(&hub, Arc::new(routes.bypasses()));
    }
}

async fn run_probe<S: Sockets>(hub: Arc<Hub<S>>, probe: Probe) -> RouteInput {
    if probe.is_timed {
        return RouteInput::Timed(probe, relay::round_trip(&hub, probe.route).await);
    }
    RouteInput::Probed(probe, relay::probe(&hub, probe.route).await)
}

fn publish<S: Sockets>(hub: &Hub<S>, relays: Relays) {
    let before = hub.relays.subscribe().get();
    for (to, relay) in relays.iter().filter(|(to, relay)| before.get(to) != Some(relay)) {
        tracing::warn!(%to, %relay, "direct link to peer is broken; relaying through another node");
    }
    for (to, relay) in before.iter().filter(|(to, _)| !relays.contains_key(to)) {
        tracing::info!(%to, %relay, "stopped relaying; dialing peer directly");
    }
    hub.relays.set(relays);
}

fn publish_bypasses<S: Sockets>(hub: &Hub<S>, relays: Relays) {
    let before = hub.bypasses.subscribe().get();
    for (to, relay) in relays.iter().filter(|(to, _)| !before.contains_key(to)) {
        tracing::warn!(%to, %relay, "link to peer is congested; bypassing it through another node");
    }
    for (to, relay) in before.iter().filter(|(to, _)| !relays.contains_key(to)) {
        tracing::info!(%to, %relay, "stopped bypassing the link to peer");
    }
    hub.bypasses.set(relays);
}
