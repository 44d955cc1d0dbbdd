//! Reads and writes frames on a connection, with keepalives and a read timeout.

use std::io::ErrorKind;
use std::time::Duration;

use bytes::{Buf, BytesMut};
use sprawl_core::small_limits::Limit;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::Instant;

use super::counters::{Counters, PeerBytes};
use super::frame::{Frame, FrameCompressor, HEADER_BYTES, Kind};
use super::outbox::{Outbox, QueuedFrame};
use super::{Timeouts, frame};
use crate::sync::deadline::Deadline;

/// Approximate number of bytes of small frames coalesced into one write.
const WRITE_BYTES_MAX: Limit<usize> = Limit::new(128 << 10, "peer-write-bytes", &[500, 4_000]);
/// Bodies of at least this size are written directly instead of being copied.
const LARGE_BYTES: Limit<usize> = Limit::new(16 << 10, "peer-large-frame-bytes", &[200, 1_000]);
/// The read buffer grows by `READ_BYTES` when less than `SPARE_BYTES_MIN` is free.
const READ_BYTES: usize = 64 << 10;
const SPARE_BYTES_MIN: usize = 4 << 10;
/// Maximum growth of the read buffer in one step, for a partly received frame.
const GROWTH_BYTES_MAX: usize = 1 << 20;

/// The reason why a connection closed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum CloseReason {
    /// The peer closed the connection.
    Closed,
    /// An I/O error.
    Broken(String),
    /// The read timeout expired.
    ReadTimeout,
    /// The peer violated the protocol.
    Protocol(String),
    /// A newer connection from the same node replaced this connection.
    Replaced,
    /// The connection carried no messages for too long.
    Idle,
    /// This node's identity changed, so it must reconnect.
    IdentityChanged,
    /// The peer belongs to another cluster.
    OtherCluster,
    /// The cluster keys changed, so the connection must be proved again.
    KeysChanged,
    /// The peer is now reached by another route.
    RouteChanged,
    /// The peer sent `Drain`.
    Drained,
}

impl CloseReason {
    /// Whether the connection still works, and is drained before another replaces it.
    pub(super) fn needs_drain(&self) -> bool {
        matches!(self, Self::KeysChanged | Self::RouteChanged)
    }

    /// Increments the counter for this reason.
    pub(super) fn count(&self, counters: &Counters) {
        match self {
            Self::Closed
            | Self::Idle
            | Self::IdentityChanged
            | Self::KeysChanged
            | Self::RouteChanged
            | Self::Drained => {}
            Self::Broken(_) => counters.broken.increment(),
            Self::ReadTimeout => counters.silent.increment(),
            Self::Protocol(_) => counters.nonsense.increment(),
            Self::Replaced => counters.replaced.increment(),
            Self::OtherCluster => counters.refused.increment(),
        }
    }
}

/// The counters to which a connection adds its traffic.
#[derive(Clone, Copy)]
pub(super) struct ConnectionCounters<'a> {
    pub(super) node: &'a Counters,
    pub(super) peer: &'a PeerBytes,
}

/// What a [`FrameReader`] passes on to its successor on the same connection.
pub(super) struct ReadState {
    /// The bytes that were read but not decoded yet.
    buffer: BytesMut,
    /// The end of the read timeout that is running, if any.
    silent_at: Option<Instant>,
}

/// Reads frames.
pub(super) struct FrameReader<'a, R> {
    reader: R,
    buffer: BytesMut,
    silent_at: Option<Instant>,
    silence_max: Duration,
    /// The read timeout.
    read_deadline: Deadline,
    counters: &'a Counters,
    peer: &'a PeerBytes,
}

impl<'a, R: AsyncRead + Unpin> FrameReader<'a, R> {
    pub(super) fn new(reader: R, timeouts: &Timeouts, counters: ConnectionCounters<'a>) -> Self {
        let read = BytesMut::new();
        Self {
            reader,
            buffer: read,
            silent_at: None,
            silence_max: timeouts.silence_max,
            read_deadline: Deadline::default(),
            counters: counters.node,
            peer: counters.peer,
        }
    }

    /// Returns the reader, and the state with which to continue reading from it.
    pub(super) fn into_parts(self) -> (R, ReadState) {
        (self.reader, ReadState { buffer: self.buffer, silent_at: self.silent_at })
    }

    /// Continues from the state that [`into_parts`](Self::into_parts) returned.
    pub(super) fn resume(self, ReadState { buffer, silent_at }: ReadState) -> Self {
        Self { buffer, silent_at, ..self }
    }

    /// Returns the next frame that is not a keepalive.
    pub(super) async fn next(&mut self) -> Result<Frame, CloseReason> {
        loop {
            let taken = frame::take(&mut self.buffer);
            match taken.map_err(|bad| CloseReason::Protocol(bad.to_string()))? {
                Some(Frame { kind: Kind::Alive, .. }) => self.counters.frames_received.increment(),
                Some(frame) => {
                    self.counters.frames_received.increment();
                    return Ok(frame);
                }
                None => self.fill().await?,
            }
        }
    }

    /// Reads the available bytes. Only time spent waiting here counts towards the read timeout, so
    /// backpressure from a full inbox does not close the connection.
    async fn fill(&mut self) -> Result<(), CloseReason> {
        let wanted = frame::wanted_bytes(&self.buffer).unwrap_or(HEADER_BYTES);
        let missing = wanted.saturating_sub(self.buffer.len()).min(GROWTH_BYTES_MAX);
        let spare = self.buffer.capacity() - self.buffer.len();
        if spare < missing.max(SPARE_BYTES_MIN) {
            self.buffer.reserve(missing.max(READ_BYTES));
        }
        self.silent_at = self.silent_at.or_else(|| Some(Instant::now() + self.silence_max));
        self.read_deadline.set(self.silent_at);
        let read = tokio::select! {
            biased;
            read = self.reader.read_buf(&mut self.buffer) => read,
            () = &mut self.read_deadline => return Err(CloseReason::ReadTimeout),
        };
        self.silent_at = None;
        match read {
            Ok(0) => Err(CloseReason::Closed),
            Ok(count) => {
                self.counters.bytes_received.add(count);
                self.peer.received.add(count);
                Ok(())
            }
            // TLS reports a close without its own notice this way. Frames carry their length.
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => Err(CloseReason::Closed),
            Err(error) => Err(CloseReason::Broken(error.to_string())),
        }
    }
}

/// Writes the outbox's frames until the connection breaks. Skips frames that `should_send` rejects,
/// coalesces small ones, and compresses large ones if enabled. Once `stop` completes, returns its
/// reason between two frames.
pub(super) async fn write<W: AsyncWrite + Unpin>(
    outbox: &Outbox,
    writer: &mut W,
    timeouts: &Timeouts,
    compress: bool,
    counters: ConnectionCounters<'_>,
    mut should_send: impl FnMut(&QueuedFrame) -> bool,
    stop: impl Future<Output = CloseReason>,
) -> CloseReason {
    let mut stop = std::pin::pin!(stop);
    let bytes_max = WRITE_BYTES_MAX.get();
    let mut buffer = BytesMut::with_capacity(bytes_max);
    let mut batch = Vec::new();
    let mut keepalive = Deadline::default();
    let mut compressor = compress.then(FrameCompressor::default);
    loop {
        keepalive.set(Some(Instant::now() + timeouts.alive_every));
        tokio::select! {
            biased;
            ended = &mut stop => return ended,
            () = outbox.wait_for_frame() => outbox.take(bytes_max, &mut batch),
            () = &mut keepalive => {
                batch.push(QueuedFrame { frame: Frame::alive(), required_disk: None });
            }
        }
        batch.retain(&mut should_send);
        if let Err(error) =
            write_batch(&mut batch, &mut buffer, writer, compressor.as_mut(), counters).await
        {
            return CloseReason::Broken(error.to_string());
        }
    }
}

async fn write_batch<W: AsyncWrite + Unpin>(
    batch: &mut Vec<QueuedFrame>,
    buffer: &mut BytesMut,
    writer: &mut W,
    mut compressor: Option<&mut FrameCompressor>,
    ConnectionCounters { node: counters, peer }: ConnectionCounters<'_>,
) -> std::io::Result<()> {
    counters.frames_sent.add(batch.len());
    for QueuedFrame { frame, .. } in batch.drain(..) {
        let compressed = compressor.as_mut().and_then(|compressor| compressor.compress(&frame));
        frame.put_header(compressed.as_ref(), buffer);
        let body = compressed.unwrap_or(frame.body);
        counters.bytes_sent.add(HEADER_BYTES + body.len());
        peer.sent.add(HEADER_BYTES + body.len());
        if body.len() < LARGE_BYTES.get() {
            buffer.extend_from_slice(&body);
        } else {
            counters.writes.increment();
            writer.write_all_buf(&mut Buf::chain(&buffer[..], body)).await?;
            buffer.clear();
        }
    }
    if !buffer.is_empty() {
        counters.writes.increment();
        writer.write_all(buffer).await?;
        buffer.clear();
    }
    writer.flush().await
}
