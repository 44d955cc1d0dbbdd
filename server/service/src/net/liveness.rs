//! A stream wrapper that tells whether the client of a connection still responds.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

/// The idle time after which a connection must be pinged, if its [`Liveness`] is used.
pub const PING_INTERVAL: Duration = Duration::from_secs(1);
/// The time without any input after which a client counts as silent.
pub const SILENCE: Duration = Duration::from_millis(2_500);

/// The time at which a connection last received anything.
#[derive(Clone, Debug)]
pub struct Liveness(watch::Receiver<Instant>);

/// A stream that reports its reads to a [`Liveness`].
pub struct WatchedStream<S> {
    stream: S,
    last_read: watch::Sender<Instant>,
}

impl Liveness {
    /// Starts to watch a stream.
    pub fn watch<S>(stream: S) -> (Self, WatchedStream<S>) {
        let (last_read, receiver) = watch::channel(Instant::now());
        (Self(receiver), WatchedStream { stream, last_read })
    }

    /// Completes once the client is silent. Cancel safe.
    pub async fn silent(&mut self) {
        loop {
            let until = *self.0.borrow_and_update() + SILENCE;
            if until <= Instant::now() {
                return;
            }
            sleep_until(until).await;
        }
    }

    /// Completes at the first input after [`silent`](Self::silent); never if the connection closes.
    pub async fn heard(&mut self) {
        if self.0.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for WatchedStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let polled = Pin::new(&mut self.stream).poll_read(context, buffer);
        if buffer.filled().len() > before {
            self.last_read.send_replace(Instant::now());
        }
        polled
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for WatchedStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
