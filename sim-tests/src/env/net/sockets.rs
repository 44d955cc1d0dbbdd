//! The `Sockets` implementation of a simulated process.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::{Buf, Bytes};
use sprawl_io::peer::{Halves, PeerSecurity, Sockets};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::SimNetwork;
use super::flow::{Segment, WINDOW_BYTES};
use super::state::{EndId, Host, NetworkState, Side};

/// Maximum size of a data segment.
const SEGMENT_BYTES_MAX: usize = 64 << 10;

/// The way in which bytes leave a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Traffic {
    Datagram,
    /// A connection that the process has opened.
    Dialed,
    /// A connection that a peer has opened.
    Accepted,
}

/// Observes the bytes that a process sends.
type Tap = Arc<dyn Fn(Traffic, &[u8]) + Send + Sync>;

/// The sockets of one process. Clones share them, and the address is released when the last clone
/// is dropped.
#[derive(Clone)]
pub(crate) struct SimSockets {
    bound: Arc<Binding>,
    security: Option<PeerSecurity>,
    tap: Option<Tap>,
}

struct Binding {
    net: SimNetwork,
    address: SocketAddr,
    serial: u64,
}

impl Drop for Binding {
    fn drop(&mut self) {
        let mut state = self.net.lock();
        if state.hosts.get(&self.address).is_some_and(|host| host.serial == self.serial)
            && let Some(host) = state.hosts.remove(&self.address)
        {
            // Close the connections that were never accepted.
            host.connected.iter().for_each(|&number| state.close((number, Side::Listener)));
        }
    }
}

impl SimSockets {
    pub(super) fn bind(net: &SimNetwork, address: SocketAddr) -> io::Result<Self> {
        let mut state = net.lock();
        if state.hosts.contains_key(&address) {
            return Err(ErrorKind::AddrInUse.into());
        }
        state.power_on(address.ip());
        let serial = state.next_serial();
        let (datagrams, connected) = Default::default();
        let host = Host { serial, datagrams, connected, receiver: None, acceptor: None };
        state.hosts.insert(address, host);
        drop(state);
        let bound = Arc::new(Binding { net: net.clone(), address, serial });
        Ok(Self { bound, security: None, tap: None })
    }

    /// Gives the process its TLS mode and cluster keys, and passes all that it sends to `tap`.
    pub(crate) fn secured(
        self,
        security: PeerSecurity,
        tap: impl Fn(Traffic, &[u8]) + Send + Sync + 'static,
    ) -> Self {
        Self { security: Some(security), tap: Some(Arc::new(tap)), ..self }
    }

    /// Calls `f` on this process's sockets. Returns `None` if the process no longer owns the
    /// address.
    fn with_host<T>(&self, f: impl FnOnce(&mut Host) -> Option<T>) -> Option<T> {
        let mut state = self.bound.net.lock();
        let host = state.hosts.get_mut(&self.bound.address);
        host.filter(|host| host.serial == self.bound.serial).and_then(f)
    }

    fn halves(&self, end_id: EndId) -> Halves<Self> {
        let handle = Arc::new(EndHandle { net: self.bound.net.clone(), end_id });
        (Reader(handle.clone()), Writer(handle, self.tap.clone()))
    }
}

impl Sockets for SimSockets {
    type Reader = Reader;
    type Writer = Writer;

    fn local(&self) -> SocketAddr {
        self.bound.address
    }

    fn security(&self) -> Option<PeerSecurity> {
        self.security.clone()
    }

    async fn connect(&self, to: SocketAddr) -> io::Result<Halves<Self>> {
        let number = self.bound.net.lock().connect(self.bound.address, to);
        let end_id = (number, Side::Dialer);
        // Create the halves now, so that the connection is released if the caller stops waiting.
        let halves = self.halves(end_id);
        std::future::poll_fn(|context| {
            let mut state = self.bound.net.lock();
            let end = state.end(end_id).expect("this task holds the connection");
            match end.error {
                Some(kind) => Poll::Ready(Err(io::Error::from(kind))),
                None if end.open => Poll::Ready(Ok(())),
                None => {
                    end.reader = Some(context.waker().clone());
                    Poll::Pending
                }
            }
        })
        .await?;
        Ok(halves)
    }

    async fn accept(&self) -> io::Result<(SocketAddr, Halves<Self>)> {
        let number = std::future::poll_fn(|context| {
            let found = self.with_host(|host| {
                host.acceptor = Some(context.waker().clone());
                host.connected.pop_front()
            });
            found.map_or(Poll::Pending, Poll::Ready)
        });
        let number = number.await;
        let halves = self.halves((number, Side::Listener));
        let mut state = self.bound.net.lock();
        let dialer =
            state.end((number, Side::Dialer)).expect("the accepted end keeps the connection alive");
        Ok((dialer.address, halves))
    }

    fn send_datagram(&self, to: SocketAddr, message: &[u8]) -> io::Result<()> {
        self.tap.iter().for_each(|tap| tap(Traffic::Datagram, message));
        self.bound.net.lock().send_datagram(self.bound.address, to, message);
        Ok(())
    }

    async fn receive_datagram(&self, buffer: &mut [u8]) -> io::Result<(usize, SocketAddr)> {
        let (from, body) = std::future::poll_fn(|context| {
            let found = self.with_host(|host| {
                host.receiver = Some(context.waker().clone());
                host.datagrams.pop_front()
            });
            found.map_or(Poll::Pending, Poll::Ready)
        })
        .await;
        let length = body.len().min(buffer.len());
        buffer[..length].copy_from_slice(&body[..length]);
        Ok((length, from))
    }
}

/// The connection end shared by a reader and a writer. It is closed when both are dropped.
struct EndHandle {
    net: SimNetwork,
    end_id: EndId,
}

impl EndHandle {
    /// Calls `act` for this end, or returns the error if the connection has failed.
    fn with<T>(
        &self,
        act: impl FnOnce(&mut NetworkState, EndId) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        let mut state = self.net.lock();
        let end = state.end(self.end_id).expect("this handle keeps the connection alive");
        match end.error {
            Some(kind) => Poll::Ready(Err(kind.into())),
            None => act(&mut state, self.end_id),
        }
    }
}

impl Drop for EndHandle {
    fn drop(&mut self) {
        self.net.lock().close(self.end_id);
    }
}

/// Reads from a simulated connection.
pub(crate) struct Reader(Arc<EndHandle>);

impl AsyncRead for Reader {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.0.with(|state, end_id| {
            let Some(end) = state.end(end_id) else { return Poll::Pending };
            let mut count = 0;
            while buffer.remaining() > 0
                && let Some(first) = end.received.front_mut()
            {
                let length = first.len().min(buffer.remaining());
                buffer.put_slice(&first[..length]);
                first.advance(length);
                count += length;
                if first.is_empty() {
                    end.received.pop_front();
                }
            }
            if count > 0 {
                end.unreported += count;
                if end.unreported >= WINDOW_BYTES / 2 {
                    let unreported = std::mem::take(&mut end.unreported);
                    state.send(end_id, Segment::WindowUpdate(unreported));
                }
            } else if !end.finish_received {
                end.reader = Some(context.waker().clone());
                return Poll::Pending;
            }
            Poll::Ready(Ok(()))
        })
    }
}

/// Writes to a simulated connection.
pub(crate) struct Writer(Arc<EndHandle>, Option<Tap>);

impl AsyncWrite for Writer {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let traffic = match self.0.end_id.1 {
            Side::Dialer => Traffic::Dialed,
            Side::Listener => Traffic::Accepted,
        };
        self.1.iter().for_each(|tap| tap(traffic, bytes));
        self.0.with(|state, end_id| {
            let Some(end) = state.end(end_id) else { return Poll::Pending };
            let room = WINDOW_BYTES.saturating_sub(end.unread);
            let length = bytes.len().min(room).min(SEGMENT_BYTES_MAX);
            if length == 0 && !bytes.is_empty() {
                end.writer = Some(context.waker().clone());
                return Poll::Pending;
            }
            end.unread += length;
            state.send(end_id, Segment::Data(Bytes::copy_from_slice(&bytes[..length])));
            Poll::Ready(Ok(length))
        })
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.0.with(|state, end_id| {
            let finished =
                state.end(end_id).map(|end| std::mem::replace(&mut end.finish_sent, true));
            if finished == Some(false) {
                state.send(end_id, Segment::Finish);
            }
            Poll::Ready(Ok(()))
        })
    }
}
