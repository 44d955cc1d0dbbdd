//! A stream wrapper that charges a large, incomplete frame to its client's quota.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use sprawl_core::small_limits::Limit;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::access::quota::Reservation;

/// The size up to which a frame is not charged, so that acks get through even when the quota is
/// exhausted.
const SMALL_FRAME_BYTES: Limit<usize> = Limit::new(16 << 10, "unmetered-frame-bytes", &[20, 200]);

/// A stream whose reads fail with `OutOfMemory` once the current frame exceeds the quota.
pub struct MeteredStream<S> {
    stream: S,
    /// Bytes received since the last complete frame.
    partial_bytes: usize,
    reservation: Reservation,
}

impl<S> MeteredStream<S> {
    /// Wraps a stream whose frames are charged to `reservation`.
    pub fn new(stream: S, reservation: Reservation) -> Self {
        Self { stream, partial_bytes: 0, reservation }
    }

    /// Releases the bytes of a frame that is complete.
    pub fn end_frame(&mut self) {
        let free_bytes = SMALL_FRAME_BYTES.get();
        if std::mem::take(&mut self.partial_bytes) > free_bytes {
            self.reservation.clear();
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for MeteredStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        std::task::ready!(Pin::new(&mut self.stream).poll_read(context, buffer))?;
        let more = buffer.filled().len() - before;
        self.partial_bytes += more;
        let free_bytes = SMALL_FRAME_BYTES.applied_to(self.partial_bytes);
        let within_quota = self.partial_bytes <= free_bytes || self.reservation.grow(more);
        Poll::Ready(if within_quota { Ok(()) } else { Err(io::ErrorKind::OutOfMemory.into()) })
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for MeteredStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
