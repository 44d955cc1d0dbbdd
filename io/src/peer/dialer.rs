//! Outbound connections. A link dials its peer, sends queued frames and reconnects after failures,
//! for as long as it has traffic.

use std::future::pending;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use sprawl_core::backoff::Backoff;
use sprawl_core::cluster::routes::{Route, RouteInput};
use sprawl_core::ids::DiskId;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};

use super::calls::{Calls, Outcome};
use super::drain::{self, DRAIN_MAX, DRAIN_START_MAX};
use super::frame::{Frame, Kind};
use super::framed::{CloseReason, ConnectionCounters, FrameReader, ReadState};
use super::handshake::Dialed;
use super::hello::HandshakeError;
use super::hub::Hub;
use super::outbox::{Outbox, PushError, QueuedFrame};
use super::security::{Channel, PeerStream};
use super::{
    CallError, Class, KeyRing, Lane, NotDelivered, PeerIdentity, Sockets, Unknown, framed, relay,
};
use crate::sync::deadline::Deadline;
use crate::sync::watch::{WatchReceiver, WatchSender};

/// The interval at which a drained connection checks whether all its responses have arrived.
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// An enqueued request: its id and the receiver of its outcome.
pub(super) type EnqueuedCall = (u64, oneshot::Receiver<Outcome>);

/// The outbound connection to one address, for the lanes of one class.
pub(super) struct Link {
    pub(super) address: SocketAddr,
    pub(super) class: Class,
    pub(super) outbox: Outbox,
    pub(super) calls: Calls,
    /// Counts frames in both directions, except keepalives.
    activity: AtomicU64,
    /// Counts inbound connections from the node at this address.
    peer_connects: WatchSender<u64>,
}

impl Link {
    pub(super) fn new(address: SocketAddr, class: Class) -> Self {
        let outbox = Outbox::new(class.queue_bytes_max());
        Self {
            address,
            class,
            outbox,
            calls: Calls::default(),
            activity: AtomicU64::new(0),
            peer_connects: WatchSender::new(0),
        }
    }

    pub(super) fn enqueue_request(
        &self,
        lane: Lane,
        body: Bytes,
        only: Option<DiskId>,
    ) -> Result<EnqueuedCall, PushError> {
        let (id, receiver) = self.calls.register().ok_or(PushError::Full)?;
        let frame = Frame { kind: Kind::Ask, lane, id, body };
        if let Err(error) = self.outbox.push(QueuedFrame { frame, required_disk: only }) {
            self.calls.cancel(id);
            return Err(error);
        }
        Ok((id, receiver))
    }

    pub(super) fn enqueue_message(
        &self,
        lane: Lane,
        body: Bytes,
        only: Option<DiskId>,
    ) -> Result<(), PushError> {
        let frame = Frame { kind: Kind::Tell, lane, id: 0, body };
        self.outbox.push(QueuedFrame { frame, required_disk: only })
    }

    /// Ends the current backoff: the peer has just connected to this node, so it is up.
    pub(super) fn on_peer_connected(&self) {
        self.peer_connects.set(self.peer_connects.subscribe().get() + 1);
    }

    /// Closes the link. Queued requests fail as not delivered, and sent ones as unknown.
    pub(super) fn close(&self) {
        for item in self.outbox.close() {
            self.calls.resolve(item.frame.id, Err(NotDelivered::Closed.into()));
        }
        self.calls.on_disconnect();
    }

    /// Returns whether a frame should be written to this peer. If so, a request is marked as sent.
    fn prepare_send(
        &self,
        item: &QueuedFrame,
        peer: &PeerIdentity,
        dropped: &super::Counter,
    ) -> bool {
        self.activity.fetch_add(1, Ordering::Relaxed);
        let is_request = item.frame.kind == Kind::Ask;
        if item.required_disk.is_some_and(|disk| disk != peer.disk) {
            if is_request {
                let other = NotDelivered::OtherNode(peer.disk);
                self.calls.resolve(item.frame.id, Err(other.into()));
            } else {
                dropped.increment();
            }
            return false;
        }
        !is_request || self.calls.mark_sent(item.frame.id)
    }

    /// Reads responses and completes their calls, until the connection closes.
    async fn read_responses<R>(&self, frames: &mut FrameReader<'_, R>) -> CloseReason
    where
        R: tokio::io::AsyncRead + Unpin,
    {
        loop {
            let frame = match frames.next().await {
                Ok(frame) => frame,
                Err(ended) => return ended,
            };
            self.activity.fetch_add(1, Ordering::Relaxed);
            let outcome: Outcome = match frame.kind {
                Kind::Answer => Ok(frame.body),
                Kind::Unanswered => Err(Unknown::Unanswered.into()),
                Kind::Unheard => Err(NotDelivered::NobodyListens.into()),
                Kind::Outsider => Err(NotDelivered::Outsider.into()),
                Kind::Drain => return CloseReason::Drained,
                Kind::Tell | Kind::Ask | Kind::Alive => {
                    return CloseReason::Protocol(
                        "received a request on an outbound connection".to_owned(),
                    );
                }
            };
            // Late responses are ignored.
            self.calls.resolve(frame.id, outcome);
        }
    }

    /// Waits until there has been no traffic for `idle_max` and no request is outstanding.
    async fn wait_until_idle(&self, idle_max: Duration) {
        let mut deadline = Deadline::default();
        loop {
            let before = self.activity.load(Ordering::Relaxed);
            deadline.set(Some(Instant::now() + idle_max));
            (&mut deadline).await;
            if self.activity.load(Ordering::Relaxed) == before && self.calls.is_empty() {
                return;
            }
        }
    }
}

/// Runs a link until it has been idle for too long or the network closes.
pub(super) async fn serve<S: Sockets>(hub: Arc<Hub<S>>, link: Arc<Link>) {
    let mut stopped = hub.stop.subscribe();
    tokio::select! {
        biased;
        _ = stopped.wait_for(|stop| *stop) => {}
        () = reconnect_loop(&hub, &link) => {}
    }
    link.close();
}

async fn reconnect_loop<S: Sockets>(hub: &Arc<Hub<S>>, link: &Arc<Link>) {
    let backoff = Backoff::new(hub.timeouts.retry_delay_min, hub.timeouts.retry_delay_max);
    let mut delay = Duration::ZERO;
    // Jitter keeps nodes that lost the same peer from reconnecting simultaneously.
    let back_off = |delay: &mut Duration| {
        *delay = backoff.after(*delay);
        sleep(hub.rng.jitter(*delay).min(backoff.max))
    };
    let mut failure_log = FailureLog::default();
    loop {
        if timeout(hub.timeouts.idle_max, link.outbox.wait_for_frame()).await.is_err() {
            if hub.remove_if_idle(link) {
                return;
            }
            continue;
        }
        let mut identity = hub.me.subscribe();
        let mut peer_connects = link.peer_connects.subscribe();
        let route = hub.route(link.address, link.class);
        let connected = tokio::select! {
            biased;
            () = hub.wait_for_other_route(route, link.class) => continue,
            connected = connect(hub, link, route) => connected,
        };
        match connected {
            Ok((channel, dialed)) => {
                failure_log.connected(link, &dialed.peer);
                let connected_at = Instant::now();
                let ended = run_connection(hub, link, channel, &dialed, route, &mut identity).await;
                on_closed(hub, link, route, &ended);
                match ended {
                    CloseReason::Idle
                    | CloseReason::IdentityChanged
                    | CloseReason::KeysChanged
                    | CloseReason::RouteChanged => {
                        continue;
                    }
                    CloseReason::Closed
                    | CloseReason::Broken(_)
                    | CloseReason::ReadTimeout
                    | CloseReason::Protocol(_)
                    | CloseReason::Replaced
                    | CloseReason::Drained
                    | CloseReason::OtherCluster => {}
                }
                if connected_at.elapsed() >= hub.timeouts.retry_delay_max {
                    delay = Duration::ZERO;
                }
            }
            Err(why) => {
                failure_log.failed(link, &why);
                fail_queued(hub, link, &why);
                tokio::select! {
                    biased;
                    _ = peer_connects.changed() => {}
                    () = hub.wait_for_other_route(route, link.class) => {}
                    () = back_off(&mut delay) => {}
                }
                continue;
            }
        }
        back_off(&mut delay).await;
    }
}

/// Connects and performs the handshake, and reports the result to the router.
async fn connect<S: Sockets>(
    hub: &Hub<S>,
    link: &Link,
    route: Route,
) -> Result<(Channel, Dialed), NotDelivered> {
    let failed = match relay::connect(hub, route, link.class, link.address).await {
        Ok((channel, dialed)) => {
            hub.on_dialed(route.to, &dialed.peer);
            hub.report(RouteInput::Connected(route));
            return Ok((channel, dialed));
        }
        Err(failed) => failed,
    };
    Err(match failed {
        HandshakeError::Io(error) => {
            hub.report(RouteInput::Failed(route));
            hub.counters.connect_failures.increment();
            NotDelivered::Unreachable(error.to_string())
        }
        HandshakeError::Protocol(what) => {
            hub.counters.nonsense.increment();
            NotDelivered::Unreachable(what.to_owned())
        }
        HandshakeError::RefusedByPeer(refusal) => {
            hub.fence(refusal);
            hub.counters.refused.increment();
            NotDelivered::Refused(refusal)
        }
        HandshakeError::RefusedLocally(refusal) => {
            hub.counters.refused.increment();
            NotDelivered::Refused(refusal)
        }
    })
}

fn on_closed<S: Sockets>(hub: &Hub<S>, link: &Link, route: Route, ended: &CloseReason) {
    // A drained connection still carries the responses.
    if !ended.needs_drain() {
        link.calls.on_disconnect();
    }
    if *ended == CloseReason::ReadTimeout {
        hub.report(RouteInput::Failed(route));
    }
    ended.count(&hub.counters);
    let Link { address, class, .. } = link;
    tracing::debug!(to = %address, ?class, ?ended, "outbound peer connection closed");
}

/// Fails all queued frames after a failed connection attempt.
fn fail_queued<S: Sockets>(hub: &Hub<S>, link: &Link, why: &NotDelivered) {
    for item in link.outbox.drain() {
        let outcome = Err(CallError::NotDelivered(why.clone()));
        if item.frame.kind == Kind::Ask {
            link.calls.resolve(item.frame.id, outcome);
        } else {
            hub.counters.dropped_unreachable.increment();
        }
    }
}

async fn run_connection<S: Sockets>(
    hub: &Arc<Hub<S>>,
    link: &Arc<Link>,
    Channel { stream: PeerStream { reader, mut writer }, binding }: Channel,
    Dialed { peer, keys: proved }: &Dialed,
    route: Route,
    identity: &mut WatchReceiver<PeerIdentity>,
) -> CloseReason {
    let _guard = (hub.counters.outbound.increment_scoped(), hub.security.count(binding.is_some()));
    let peer_bytes = hub.counters.of_peer(peer.disk);
    let counters = ConnectionCounters { node: &hub.counters, peer: &peer_bytes };
    let mut frames = FrameReader::new(reader, &hub.timeouts, counters);
    let should_send =
        |item: &QueuedFrame| link.prepare_send(item, peer, &hub.counters.dropped_unreachable);
    // Reconnecting as soon as this node signs with a new key lets the peer remove the old one.
    let is_outdated = |keys: &KeyRing| keys.active() != proved.own || !keys.contains(proved.peer);
    let replace = async {
        tokio::select! {
            biased;
            () = hub.security.wait_for_keys(is_outdated) => CloseReason::KeysChanged,
            () = hub.wait_for_better_route(route, link.class) => CloseReason::RouteChanged,
        }
    };
    let ended = tokio::select! {
        biased;
        _ = identity.changed() => CloseReason::IdentityChanged,
        ended = link.read_responses(&mut frames) => ended,
        ended = framed::write(
            &link.outbox, &mut writer, &hub.timeouts, hub.compress, counters, should_send, replace,
        ) => ended,
        () = link.wait_until_idle(hub.timeouts.idle_max) => CloseReason::Idle,
    };
    if ended.needs_drain() {
        let (reader, unread) = frames.into_parts();
        let (delivered, confirmation) = oneshot::channel();
        let stream = PeerStream { reader, writer };
        let draining =
            drain_connection(hub.clone(), link.clone(), stream, unread, peer.disk, delivered);
        tokio::spawn(draining);
        // An error means that the connection has ended, which allows the next one too.
        let _ = confirmation.await;
    }
    ended
}

/// Receives the outstanding responses of a connection that is being replaced. Signals `delivered`
/// once the peer has delivered all its frames.
async fn drain_connection<S: Sockets>(
    hub: Arc<Hub<S>>,
    link: Arc<Link>,
    PeerStream { reader, mut writer }: PeerStream,
    unread: ReadState,
    peer: DiskId,
    delivered: oneshot::Sender<()>,
) {
    let outstanding = link.calls.sent();
    let peer_bytes = hub.counters.of_peer(peer);
    let compress = false;
    let counters = ConnectionCounters { node: &hub.counters, peer: &peer_bytes };
    let mut frames = FrameReader::new(reader, &hub.timeouts, counters).resume(unread);
    let outbox = Outbox::new(link.class.queue_bytes_max());
    assert!(drain::announce(&outbox), "an empty queue has space for a frame without a body");
    let answered = async {
        while link.calls.awaits_any(&outstanding) {
            sleep(DRAIN_POLL_INTERVAL).await;
        }
    };
    let receive = async {
        let confirmed = timeout(DRAIN_START_MAX, link.read_responses(&mut frames)).await;
        if matches!(confirmed, Ok(CloseReason::Drained)) && delivered.send(()).is_ok() {
            tokio::select! {
                biased;
                _ = timeout(DRAIN_MAX, answered) => {}
                _ = link.read_responses(&mut frames) => {}
            }
        }
    };
    let mut stopped = hub.stop.subscribe();
    let should_send = |_: &QueuedFrame| true;
    tokio::select! {
        biased;
        _ = stopped.wait_for(|stop| *stop) => {}
        () = receive => {}
        _ = framed::write(
            &outbox, &mut writer, &hub.timeouts, compress, counters, should_send, pending(),
        ) => {}
    }
    for id in outstanding {
        link.calls.resolve(id, Err(Unknown::Broken.into()));
    }
}

/// The last connection failure logged for a link, kept to suppress repeats of the same message.
#[derive(Default)]
struct FailureLog(Option<String>);

impl FailureLog {
    fn connected(&mut self, link: &Link, peer: &PeerIdentity) {
        if self.0.take().is_some() {
            let Link { address, class, .. } = link;
            tracing::info!(to = %address, ?class, node = %peer.disk, "reconnected to peer");
        }
    }

    fn failed(&mut self, link: &Link, why: &NotDelivered) {
        let why = why.to_string();
        if self.0.as_ref() != Some(&why) {
            tracing::warn!(
                to = %link.address,
                class = ?link.class,
                why,
                "failed to connect to peer"
            );
            self.0 = Some(why);
        }
    }
}
