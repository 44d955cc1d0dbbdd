//! Connections through a third node (rule C11).
//!
//! A relay only copies bytes. The two ends run their usual TLS and handshake through it, so
//! authentication, fencing, order and limits are those of a direct connection.
//!
//! The dialer names the target's address in its handshake with the relay. The relay checks that
//! both are members of its cluster, connects to the target, sends the byte 1 to the dialer, and
//! starts to copy. A probe, and the handshake with a relay, give port 0 as the dialed address, so
//! that they replace no existing connection.
//!
//! A relay that has no metadata yet accepts as targets the members that it has dialed itself. If it
//! replaces one of three voters, the other two may need it to form the quorum that gives it
//! metadata.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::time::Duration;

use bytes::BytesMut;
use sprawl_core::cluster::routes::Route;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::time::{Instant, timeout};

use super::frame::Kind;
use super::framed::{ConnectionCounters, FrameReader};
use super::handshake::Dialed;
use super::hello::HandshakeError;
use super::hub::Hub;
use super::security::{Channel, PeerStream};
use super::{Class, Counter, PeerIdentity, PeerTlsMode, Sockets, drain};
use crate::sync::deadline::Deadline;

/// Maximum number of connections that a node relays at once.
pub(super) const RELAYED_MAX: usize = 1_024;
/// The buffer for each direction of a relayed connection, in bytes.
const BUFFER_BYTES: usize = 64 << 10;
/// The byte with which a relay reports that it has connected to the target.
const CONNECTED: u8 = 1;

/// Connects over a route and performs the handshake. `dialed` names the link at the peer. Each hop
/// may take `connect_max`.
pub(super) async fn connect<S: Sockets>(
    hub: &Hub<S>,
    route: Route,
    class: Class,
    dialed: SocketAddr,
) -> Result<(Channel, Dialed), HandshakeError> {
    let limit = hub.timeouts.connect_max;
    let relayed = match route.relay {
        Some(relay) => Some(
            within(limit, ask_relay(hub, relay, route.to))
                .await
                // A refusal by the relay says nothing about the peer.
                .map_err(|failed| io::Error::other(format!("relay {relay}: {failed}")))?,
        ),
        None => None,
    };
    within(limit, async {
        let stream = match relayed {
            Some(stream) => await_target(stream).await?,
            None => open(hub, route.to).await?,
        };
        let mut channel = hub.security.connect(stream).await?;
        let dialed = hub.handshaker().dial(&mut channel, class, dialed, None).await?;
        Ok((channel, dialed))
    })
    .await
}

/// Whether a handshake over the route reaches the peer.
pub(super) async fn probe<S: Sockets>(hub: &Hub<S>, route: Route) -> bool {
    match connect(hub, route, Class::Bulk, unused_link(route.to)).await {
        Ok(_) => true,
        Err(HandshakeError::Io(_)) => false,
        // The peer has responded, and would respond the same over any other route.
        Err(
            HandshakeError::Protocol(_)
            | HandshakeError::RefusedByPeer(_)
            | HandshakeError::RefusedLocally(_),
        ) => route.relay.is_none(),
    }
}

/// Times one round trip over a new connection. The peer's transport returns a `Drain` frame at
/// once, so the time includes no wait for a shard.
pub(super) async fn round_trip<S: Sockets>(hub: &Hub<S>, route: Route) -> Option<Duration> {
    // The probes of a round need distinct links, or they would replace each other at the peer.
    let link = route.relay.unwrap_or(unused_link(route.to));
    let (Channel { mut stream, .. }, dialed) = connect(hub, route, Class::Data, link).await.ok()?;
    let mut request = BytesMut::new();
    let peer_bytes = hub.counters.of_peer(dialed.peer.disk);
    drain::frame().put_header(None, &mut request);
    let sent_at = Instant::now();
    stream.writer.write_all(&request).await.ok()?;
    stream.writer.flush().await.ok()?;
    let counters = ConnectionCounters { node: &hub.counters, peer: &peer_bytes };
    let mut frames = FrameReader::new(stream.reader, &hub.timeouts, counters);
    let response = timeout(hub.timeouts.connect_max, frames.next()).await.ok()?.ok()?;
    (response.kind == Kind::Drain).then(|| sent_at.elapsed())
}

/// Relays a caller's connection to the member at `to`, until either side closes it or is silent.
pub(super) async fn serve<S: Sockets>(
    hub: &Hub<S>,
    caller: &PeerIdentity,
    Channel { stream: mut near, binding }: Channel,
    to: SocketAddr,
) {
    let permit = hub.relay_permits.try_acquire();
    if permit.is_err() || !may_relay(hub, caller, binding.is_some(), to) {
        return hub.counters.relays_declined.increment();
    }
    let Ok(Ok(mut far)) = timeout(hub.timeouts.connect_max, open(hub, to)).await else { return };
    if near.writer.write_all(&[CONNECTED]).await.is_err() || near.writer.flush().await.is_err() {
        return;
    }
    // Both ends send keepalives, and notice silence first. This only frees what they abandon.
    let silence_max = hub.timeouts.silence_max * 2;
    let bytes = &hub.counters.bytes_relayed;
    let ended = tokio::select! {
        biased;
        ended = copy(&mut near.reader, &mut far.writer, silence_max, bytes) => ended,
        ended = copy(&mut far.reader, &mut near.writer, silence_max, bytes) => ended,
    };
    tracing::debug!(node = %caller.disk, %to, ?ended, "relayed peer connection closed");
}

/// A node relays only between members of its cluster, so it is no proxy to other addresses. If it
/// dials TLS itself, it passes on no plaintext either.
fn may_relay<S: Sockets>(
    hub: &Hub<S>,
    caller: &PeerIdentity,
    has_tls: bool,
    to: SocketAddr,
) -> bool {
    let Some(cluster) = caller.cluster else { return false };
    if !has_tls && hub.security.tls_mode().is_some_and(PeerTlsMode::dials_tls) {
        return false;
    }
    let known = hub.known_boots();
    // A node that replaces a voter may be the only path between the two others, and gets no
    // metadata until they have a quorum. So it relies on its own handshake with the target.
    if hub.is_joining() && hub.cluster_at(to) == Some(cluster) {
        return hub.cluster().is_none_or(|own| own == cluster)
            && !known.retired.contains(&caller.disk);
    }
    hub.cluster() == Some(cluster)
        && known.registered.contains_key(&caller.disk)
        && known.addresses.values().any(|address| *address == to)
}

/// Names a link that carries no traffic, so that the handshake replaces no connection at the peer.
fn unused_link(to: SocketAddr) -> SocketAddr {
    SocketAddr::new(to.ip(), 0)
}

async fn open<S: Sockets>(hub: &Hub<S>, to: SocketAddr) -> io::Result<PeerStream> {
    let (reader, writer) = hub.sockets.connect(to).await?;
    Ok(PeerStream::new(reader, writer))
}

/// Asks a relay for a connection to `to`.
async fn ask_relay<S: Sockets>(
    hub: &Hub<S>,
    relay: SocketAddr,
    to: SocketAddr,
) -> Result<PeerStream, HandshakeError> {
    let mut channel = hub.security.connect(open(hub, relay).await?).await?;
    hub.handshaker().dial(&mut channel, Class::Bulk, unused_link(relay), Some(to)).await?;
    Ok(channel.stream)
}

/// Waits until the relay has connected to the target.
async fn await_target(mut stream: PeerStream) -> io::Result<PeerStream> {
    match stream.reader.read_u8().await {
        Ok(CONNECTED) => Ok(stream),
        Ok(_) | Err(_) => Err(io::Error::other("the relay did not connect to the peer")),
    }
}

async fn within<T>(
    limit: Duration,
    step: impl Future<Output = Result<T, HandshakeError>>,
) -> Result<T, HandshakeError> {
    let expired = |_| io::Error::new(ErrorKind::TimedOut, format!("timed out after {limit:?}"));
    timeout(limit, step).await.map_err(expired)?
}

/// Copies one direction until its end. Only time spent reading counts as silence, so backpressure
/// passes through.
async fn copy(
    from: &mut (impl AsyncRead + Unpin),
    to: &mut (impl AsyncWrite + Unpin),
    silence_max: Duration,
    bytes: &Counter,
) -> io::Result<()> {
    let mut buffer = vec![0; BUFFER_BYTES];
    let mut deadline = Deadline::default();
    loop {
        deadline.set(Some(Instant::now() + silence_max));
        let count = tokio::select! {
            biased;
            read = from.read(&mut buffer) => read?,
            () = &mut deadline => return Err(ErrorKind::TimedOut.into()),
        };
        if count == 0 {
            return Ok(());
        }
        to.write_all(&buffer[..count]).await?;
        to.flush().await?;
        bytes.add(count);
    }
}
