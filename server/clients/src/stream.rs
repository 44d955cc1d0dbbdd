//! A stream wrapper that counts a connection's bytes, and fails once the connection is closed.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::connection::Direction;
use crate::{ClientProtocol, Connection};

/// The socket of a [`Connection`]. A read or write takes no lock and reads no clock.
#[derive(Debug)]
pub struct TrackedStream<S> {
    stream: S,
    connection: Arc<Connection>,
}

impl<S: Unpin> TrackedStream<S> {
    /// Wraps the socket of `connection`.
    pub fn new(stream: S, connection: Arc<Connection>) -> Self {
        Self { stream, connection }
    }

    fn write_with(
        &mut self,
        task: &mut Context<'_>,
        write: impl FnOnce(Pin<&mut S>, &mut Context<'_>) -> Poll<io::Result<usize>>,
    ) -> Poll<io::Result<usize>> {
        // MQTT watches for the close itself, and sends a last packet with the reason.
        if self.connection.is_closed() && self.connection.endpoint.protocol != ClientProtocol::Mqtt
        {
            return Poll::Ready(Err(closed()));
        }
        let progress = write(Pin::new(&mut self.stream), task);
        self.track(&self.connection.output, progress, task)
    }

    fn track(
        &self,
        direction: &Direction,
        progress: Poll<io::Result<usize>>,
        task: &Context<'_>,
    ) -> Poll<io::Result<usize>> {
        let Poll::Ready(bytes) = progress? else {
            return self.connection.poll_closed(direction, task).map(|()| Err(closed()));
        };
        direction.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        self.connection.registry.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        Poll::Ready(Ok(bytes))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for TrackedStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        task: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.connection.is_closed() {
            return Poll::Ready(Err(closed()));
        }
        let before = buffer.filled().len();
        let progress = Pin::new(&mut self.stream).poll_read(task, buffer);
        let progress = progress.map_ok(|()| buffer.filled().len() - before);
        self.track(&self.connection.input, progress, task).map_ok(|_| ())
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for TrackedStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        task: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.write_with(task, |stream, task| stream.poll_write(task, bytes))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        task: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.write_with(task, |stream, task| stream.poll_write_vectored(task, parts))
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, task: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(task)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, task: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(task)
    }
}

fn closed() -> io::Error {
    io::Error::new(io::ErrorKind::ConnectionAborted, "an administrator closed the connection")
}
