//! Inbound connections: accepts them, runs the handshake and delivers their frames to the lanes.

use std::collections::BTreeMap;
use std::future::pending;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use sprawl_core::ids::DiskId;
use tokio::time::timeout;

use super::drain::{self, DRAIN_START_MAX};
use super::frame::{Frame, Kind};
use super::framed::{CloseReason, ConnectionCounters, FrameReader};
use super::handshake::{Caller, reject_as_full};
use super::hello::HandshakeError;
use super::hub::Hub;
use super::incoming::Responder;
use super::outbox::Outbox;
use super::security::{Channel, PeerStream};
use super::sockets::Halves;
use super::{Class, KnownBoots, Lane, PeerIdentity, Sockets, framed, lock, relay};
use crate::sync::watch::{WatchReceiver, WatchSender};

/// Delay after a failed accept, for example when the system is out of file descriptors.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);

/// Identifies a dialer's link: disk id, random boot id, dialed address and class.
type LinkKey = (DiskId, u64, SocketAddr, Class);

struct Connection {
    peer: PeerIdentity,
    /// The sequence number of the connection, in order of arrival.
    serial: u64,
    close: WatchSender<bool>,
}

#[derive(Default)]
struct Table {
    connections: BTreeMap<LinkKey, Connection>,
    last_serial: u64,
}

/// The open inbound connections, one per link of a dialer. Bounded by the inbound connection limit.
#[derive(Default)]
pub(super) struct InboundConnections(Mutex<Table>);

fn key(caller: &Caller) -> LinkKey {
    (caller.peer.disk, caller.peer.run, caller.dialed, caller.class)
}

impl InboundConnections {
    /// Registers a connection, and closes the previous one of the same link.
    fn register(&self, caller: &Caller) -> (u64, WatchReceiver<bool>) {
        let mut table = lock(&self.0);
        table.last_serial += 1;
        let serial = table.last_serial;
        let close = WatchSender::new(false);
        let close_signal = close.subscribe();
        let connection = Connection { peer: caller.peer.clone(), serial, close };
        if let Some(before) = table.connections.insert(key(caller), connection) {
            before.close.set(true);
        }
        (serial, close_signal)
    }

    fn unregister(&self, caller: &Caller, serial: u64) {
        let mut table = lock(&self.0);
        if table.connections.get(&key(caller)).is_some_and(|connection| connection.serial == serial)
        {
            table.connections.remove(&key(caller));
        }
    }

    /// Closes the connections of all peers that match `predicate`.
    pub(super) fn close_where(&self, predicate: impl Fn(&PeerIdentity) -> bool) {
        let table = lock(&self.0);
        for connection in
            table.connections.values().filter(|connection| predicate(&connection.peer))
        {
            connection.close.set(true);
        }
    }

    /// Whether another boot of the peer's data directory is connected and takes precedence, because
    /// it is registered or connected first.
    fn is_duplicate(&self, peer: &PeerIdentity, known_boots: &KnownBoots) -> bool {
        let table = lock(&self.0);
        let from = (peer.disk, 0, SocketAddr::from(([0; 4], 0)), Class::Raft);
        let same = table.connections.range(from..).take_while(|(key, _)| key.0 == peer.disk);
        let (own, others): (Vec<&Connection>, Vec<&Connection>) = same
            .map(|(_, connection)| connection)
            .partition(|connection| connection.peer.run == peer.run);
        let first = own.iter().map(|connection| connection.serial).min();
        let is_before = |other: &Connection| first.is_some_and(|first| other.serial < first);
        others.iter().any(|other| known_boots.is_registered(&other.peer) || is_before(other))
    }
}

/// The cached registration status of a dialer, which decides the lanes that it may use.
enum Access {
    /// The dialer's boot is registered, so the dialer may use every lane.
    Registered,
    /// The dialer's boot was not known to be registered at the last check.
    Unregistered,
}

impl Access {
    /// Whether a boot may use a lane.
    ///
    /// Of two boots of one directory, only one may take part in Raft: the registered one, or else
    /// the one that connected first. The other may only request registration and learn why it is
    /// refused. The same restriction applies to a decommissioned node.
    fn admits<S: Sockets>(&mut self, lane: Lane, peer: &PeerIdentity, hub: &Hub<S>) -> bool {
        match (&self, lane) {
            (Self::Registered, _) | (Self::Unregistered, Lane::Join | Lane::Control) => true,
            (
                Self::Unregistered,
                Lane::Raft
                | Lane::Snapshot
                | Lane::Gossip
                | Lane::Data
                | Lane::Replica
                | Lane::Census,
            ) => {
                let known_boots = hub.known_boots();
                if known_boots.is_registered(peer) {
                    *self = Self::Registered;
                    return true;
                }
                !known_boots.retired.contains(&peer.disk)
                    && !hub.connections.is_duplicate(peer, &known_boots)
            }
        }
    }
}

/// Accepts connections until the network closes.
pub(super) async fn accept_loop<S: Sockets>(hub: Arc<Hub<S>>) {
    let mut stopped = hub.stop.subscribe();
    loop {
        let accepted = tokio::select! {
            biased;
            _ = stopped.wait_for(|stop| *stop) => return,
            accepted = hub.sockets.accept() => accepted,
        };
        match accepted {
            Ok((from, halves)) => on_accepted(&hub, from, halves).await,
            Err(error) => {
                tracing::debug!(%error, "failed to accept a peer connection");
                tokio::time::sleep(ACCEPT_RETRY).await;
            }
        }
    }
}

async fn on_accepted<S: Sockets>(hub: &Arc<Hub<S>>, from: SocketAddr, halves: Halves<S>) {
    let connection_permit = hub.connection_permits.clone().try_acquire_owned();
    let handshake_permit = hub.handshake_permits.clone().try_acquire_owned();
    let (Ok(connection_permit), Ok(handshake_permit)) = (connection_permit, handshake_permit)
    else {
        hub.counters.turned_away.increment();
        if hub.should_warn(from.ip(), "full") {
            tracing::warn!(%from, "rejected a peer connection: too many connections");
        }
        let mut writer = halves.1;
        // The refusal fits in the socket buffer. If it is lost, the dialer still sees the
        // connection close.
        let _ = timeout(ACCEPT_RETRY, reject_as_full(&mut writer)).await;
        return;
    };
    let hub = hub.clone();
    tokio::spawn(async move {
        let mut stopped = hub.stop.subscribe();
        tokio::select! {
            biased;
            _ = stopped.wait_for(|stop| *stop) => {}
            () = serve_connection(&hub, from, halves, handshake_permit) => {}
        }
        drop(connection_permit);
    });
}

async fn serve_connection<S: Sockets>(
    hub: &Hub<S>,
    from: SocketAddr,
    halves: Halves<S>,
    handshake_permit: tokio::sync::OwnedSemaphorePermit,
) {
    let (reader, writer) = halves;
    let handshake = async {
        let mut channel = hub.security.accept(PeerStream::new(reader, writer)).await?;
        let caller = hub.handshaker().accept(&mut channel).await?;
        Ok::<_, HandshakeError>((caller, channel))
    };
    let accepted = timeout(hub.timeouts.connect_max, handshake).await;
    let (caller, Channel { mut stream, binding }) = match accepted {
        Ok(Ok(accepted)) => accepted,
        Ok(Err(failed)) => return on_handshake_failed(hub, from, &failed),
        Err(_) => {
            return on_handshake_failed(
                hub,
                from,
                &HandshakeError::Protocol("handshake timed out"),
            );
        }
    };
    drop(handshake_permit);
    hub.clear_warnings(from.ip());
    if let Some(to) = caller.relay_to {
        return relay::serve(hub, &caller.peer, Channel { stream, binding }, to).await;
    }
    let (serial, mut close_signal) = hub.connections.register(&caller);
    if hub.known_boots().check(&caller.peer).is_err() {
        // The boot was superseded during the handshake, before `close_where` could find its
        // connection.
        return hub.connections.unregister(&caller, serial);
    }
    hub.on_peer_connected(caller.peer.address);
    let guard = (hub.counters.inbound.increment_scoped(), hub.security.count(binding.is_some()));
    let outbox = Arc::new(Outbox::new(caller.class.queue_bytes_max()));
    let peer_bytes = hub.counters.of_peer(caller.peer.disk);
    let counters = ConnectionCounters { node: &hub.counters, peer: &peer_bytes };
    let frames = FrameReader::new(stream.reader, &hub.timeouts, counters);
    let should_send = |_: &_| true;
    let writer = &mut stream.writer;
    let ended = tokio::select! {
        biased;
        _ = close_signal.wait_for(|close| *close) => CloseReason::Replaced,
        ended = read_and_drain(hub, &caller, serial, frames, &outbox) => ended,
        ended = framed::write(
            &outbox, writer, &hub.timeouts, hub.compress, counters, should_send, pending(),
        ) => ended,
    };
    drop(guard);
    hub.connections.unregister(&caller, serial);
    hub.counters.answers_dropped.add(outbox.close().len());
    ended.count(&hub.counters);
    let class = caller.class;
    tracing::debug!(
        %from,
        node = %caller.peer.disk,
        ?class,
        ?ended,
        "inbound peer connection closed"
    );
}

/// Counts a failed handshake, and logs it once per address and reason.
fn on_handshake_failed<S: Sockets>(hub: &Hub<S>, from: SocketAddr, failed: &HandshakeError) {
    match failed {
        HandshakeError::RefusedByPeer(refusal) => {
            hub.fence(*refusal);
            hub.counters.refused.increment();
        }
        HandshakeError::RefusedLocally(_) => hub.counters.refused.increment(),
        HandshakeError::Protocol(_) => hub.counters.nonsense.increment(),
        HandshakeError::Io(_) => hub.counters.broken.increment(),
    }
    let why = failed.to_string();
    if hub.should_warn(from.ip(), &why) {
        tracing::warn!(%from, why, "inbound peer handshake failed");
    }
}

/// Reads a dialer's frames until it drains the connection, or its key has been removed.
async fn read_and_drain<S: Sockets, R: tokio::io::AsyncRead + Unpin>(
    hub: &Hub<S>,
    caller: &Caller,
    serial: u64,
    mut frames: FrameReader<'_, R>,
    outbox: &Arc<Outbox>,
) -> CloseReason {
    let key_removed = async {
        hub.security.wait_for_keys(|keys| !keys.contains(caller.key)).await;
        // A dialer that has the new key is about to drain the connection.
        tokio::time::sleep(DRAIN_START_MAX).await;
    };
    let ended = tokio::select! {
        biased;
        () = key_removed => CloseReason::KeysChanged,
        ended = read_requests(hub, caller, &mut frames, outbox) => ended,
    };
    if ended != CloseReason::Drained {
        return ended;
    }
    // The dialer's next connection must not close this one, which still carries responses.
    hub.connections.unregister(caller, serial);
    drain::confirm(outbox, &mut frames).await
}

/// Reads a dialer's frames and delivers them to their lanes.
async fn read_requests<S, R>(
    hub: &Hub<S>,
    caller: &Caller,
    frames: &mut FrameReader<'_, R>,
    outbox: &Arc<Outbox>,
) -> CloseReason
where
    S: Sockets,
    R: tokio::io::AsyncRead + Unpin,
{
    let from = Arc::new(caller.peer.clone());
    let mut access = Access::Unregistered;
    loop {
        let Frame { kind, lane, id, body } = match frames.next().await {
            Ok(frame) => frame,
            Err(ended) => return ended,
        };
        let answer = match kind {
            Kind::Ask => Some(Responder::new(outbox.clone(), hub.counters.clone(), lane, id)),
            Kind::Tell => None,
            Kind::Drain => return CloseReason::Drained,
            Kind::Answer | Kind::Unanswered | Kind::Unheard | Kind::Outsider | Kind::Alive => {
                return CloseReason::Protocol(
                    "received a response on an inbound connection".to_owned(),
                );
            }
        };
        if lane.class() != caller.class {
            return CloseReason::Protocol(format!(
                "lane {lane:?} does not belong to this connection's class"
            ));
        }
        let mine = hub.cluster();
        let theirs = caller.peer.cluster;
        if mine.is_some() && theirs.is_some() && mine != theirs {
            return CloseReason::OtherCluster;
        }
        let is_non_member = lane != Lane::Join && (mine.is_none() || theirs.is_none());
        let declined = if is_non_member || !access.admits(lane, &caller.peer, hub) {
            Some(Kind::Outsider)
        } else {
            (!hub.inboxes.has_receiver(lane)).then_some(Kind::Unheard)
        };
        match declined {
            None => hub.inboxes.deliver(lane, from.clone(), body, answer).await,
            Some(why) => {
                hub.counters.declined.increment();
                if let Some(answer) = answer {
                    answer.decline(why);
                }
            }
        }
    }
}
