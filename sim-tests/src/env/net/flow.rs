//! One end of a simulated TCP connection, and the segments that it has in flight.

use std::collections::VecDeque;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::task::Waker;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

/// Maximum number of bytes written but not yet read by the other end.
pub(super) const WINDOW_BYTES: usize = 256 << 10;
/// Initial retransmission timeout. It doubles up to `RETRY_MAX`.
const RETRY_MIN: Duration = Duration::from_millis(200);
const RETRY_MAX: Duration = Duration::from_secs(10);
/// Initial retransmission timeout while connecting.
const OPEN_RETRY: Duration = Duration::from_secs(1);
/// Time without progress after which a connection fails.
pub(super) const CONNECTION_TIMEOUT: Duration = Duration::from_secs(60);

/// A simulated TCP segment.
#[derive(Clone, Debug)]
pub(super) enum Segment {
    /// Requests a connection (SYN).
    Open,
    /// Accepts the connection (SYN-ACK).
    Opened,
    /// Completes the handshake (ACK).
    Established,
    Data(Bytes),
    /// A window update: the receiver of this segment may write this many more bytes.
    WindowUpdate(usize),
    /// Ends the stream (FIN).
    Finish,
}

/// The retransmission state of a connection end whose link is cut, or whose peer has no power.
#[derive(Clone, Copy, Debug)]
pub(super) struct Stall {
    pub(super) since: Instant,
    pub(super) retry: Duration,
}

/// One end of a connection.
pub(super) struct ConnectionEnd {
    pub(super) address: SocketAddr,
    /// Segments sent but not yet delivered, in order, with their arrival times.
    pub(super) in_flight: VecDeque<(Instant, Segment)>,
    pub(super) stall: Option<Stall>,
    /// Bytes written that the other end has not reported as read.
    pub(super) unread: usize,
    pub(super) received: VecDeque<Bytes>,
    /// Bytes read but not yet reported to the other end. A window update is sent at half the
    /// window.
    pub(super) unreported: usize,
    pub(super) open: bool,
    /// Whether this end has sent `Finish`.
    pub(super) finish_sent: bool,
    /// Whether this end has received `Finish`.
    pub(super) finish_received: bool,
    pub(super) error: Option<ErrorKind>,
    /// Whether the process has dropped this end.
    pub(super) dropped: bool,
    pub(super) reader: Option<Waker>,
    pub(super) writer: Option<Waker>,
}

impl ConnectionEnd {
    pub(super) fn new(address: SocketAddr) -> Self {
        Self {
            address,
            in_flight: VecDeque::new(),
            stall: None,
            unread: 0,
            received: VecDeque::new(),
            unreported: 0,
            open: false,
            finish_sent: false,
            finish_received: false,
            error: None,
            dropped: false,
            reader: None,
            writer: None,
        }
    }

    pub(super) fn wake(&mut self) {
        let wakers = [self.reader.take(), self.writer.take()];
        wakers.into_iter().flatten().for_each(Waker::wake);
    }

    /// Fails this end: it stops sending and receiving.
    pub(super) fn fail(&mut self, kind: ErrorKind) {
        self.error = self.error.or(Some(kind));
        self.in_flight.clear();
        self.stall = None;
        self.wake();
    }

    /// Records a failed delivery. Returns the time of the next retransmission, or `None` if the
    /// connection has timed out.
    pub(super) fn stall(&mut self, now: Instant) -> Option<Instant> {
        let opening = matches!(self.in_flight.front(), Some((_, Segment::Open)));
        let first = if opening { OPEN_RETRY } else { RETRY_MIN };
        let stall = match self.stall {
            None => Stall { since: now, retry: first },
            Some(Stall { since, retry }) => Stall { since, retry: (retry * 2).min(RETRY_MAX) },
        };
        self.stall = Some(stall);
        (now.duration_since(stall.since) < CONNECTION_TIMEOUT).then(|| now + stall.retry)
    }
}

/// Returns the delay that a lost packet adds on a connection.
pub(super) fn retransmit_delay() -> Duration {
    RETRY_MIN
}
