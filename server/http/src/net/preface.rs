//! HTTP version detection: a connection that starts with the HTTP/2 preface is HTTP/2, and any
//! other is HTTP/1.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf};

/// The first bytes from a client that uses HTTP/2 with prior knowledge (RFC 9113, 3.4).
const PREFACE: [u8; 24] = *b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// The HTTP version of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HttpVersion {
    /// HTTP/1.0 or 1.1.
    Http1,
    /// HTTP/2, without TLS and by prior knowledge.
    Http2,
}

/// A stream that replays the bytes consumed by version detection.
#[derive(Debug)]
pub(crate) struct ReplayStream<S> {
    prefix: [u8; PREFACE.len()],
    replayed: usize,
    buffered: usize,
    stream: S,
}

/// Reads just enough bytes to detect the HTTP version.
///
/// # Errors
///
/// Returns the stream's error, or `TimedOut` after `wait_max`. The stream is then dropped.
pub(crate) async fn detect_version<S>(
    mut stream: S,
    wait_max: Duration,
) -> io::Result<(HttpVersion, ReplayStream<S>)>
where
    S: AsyncRead + Unpin,
{
    let mut first = [0; PREFACE.len()];
    let mut buffered = 0;
    let read_prefix = async {
        while buffered < PREFACE.len() && first[..buffered] == PREFACE[..buffered] {
            match stream.read(&mut first[buffered..]).await? {
                0 => break,
                bytes => buffered += bytes,
            }
        }
        io::Result::Ok(())
    };
    tokio::time::timeout(wait_max, read_prefix).await??;
    let version = if first == PREFACE { HttpVersion::Http2 } else { HttpVersion::Http1 };
    Ok((version, ReplayStream { prefix: first, replayed: 0, buffered, stream }))
}

impl<S: AsyncRead + Unpin> AsyncRead for ReplayStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.replayed == self.buffered {
            return Pin::new(&mut self.stream).poll_read(context, buffer);
        }
        let bytes = buffer.remaining().min(self.buffered - self.replayed);
        buffer.put_slice(&self.prefix[self.replayed..self.replayed + bytes]);
        self.replayed += bytes;
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for ReplayStream<S> {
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

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt as _;

    use super::*;

    const WAIT: Duration = Duration::from_millis(20);

    /// Runs detection on a client that sends `sent` and then either closes or waits.
    async fn detect(sent: &[u8], ends: bool) -> Option<(HttpVersion, Vec<u8>)> {
        let (near, mut far) = tokio::io::duplex(1_024);
        far.write_all(sent).await.expect("buffer has space");
        let waits = (!ends).then_some(far);
        let (version, mut opened) = detect_version(near, WAIT).await.ok()?;
        drop(waits);
        let mut all = Vec::new();
        opened.read_to_end(&mut all).await.expect("stream ends");
        Some((version, all))
    }

    #[tokio::test]
    async fn detects_version_and_replays_consumed_bytes() {
        let http2 = [&PREFACE[..], b"more"].concat();
        assert_eq!(detect(&http2, false).await, Some((HttpVersion::Http2, http2)));
        for first in ["GET / HTTP/1.0\r\n\r\n", "POST", "PRO", "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\rx"]
        {
            let found = detect(first.as_bytes(), false).await;
            assert_eq!(found, Some((HttpVersion::Http1, first.into())), "{first}");
        }
        assert_eq!(detect(b"PRI", true).await, Some((HttpVersion::Http1, b"PRI".into())));
    }

    #[tokio::test]
    async fn detection_times_out_on_incomplete_preface() {
        assert_eq!(detect(b"", false).await, None);
        assert_eq!(detect(b"PRI * HTTP/2.0", false).await, None);
    }
}
