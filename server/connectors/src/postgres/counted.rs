//! A stream wrapper that adds its traffic to the node's total.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::traffic::count_outside_bytes;

pub(super) struct CountedStream<S>(pub(super) S);

impl<S: AsyncRead + Unpin> AsyncRead for CountedStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.0).poll_read(context, buffer))?;
        count_outside_bytes(buffer.filled().len() - before);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for CountedStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.0).poll_write(context, bytes))?;
        count_outside_bytes(written);
        Poll::Ready(Ok(written))
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::CountedStream;
    use crate::traffic::outside_bytes;

    #[tokio::test]
    async fn both_directions_count_as_outside_bytes() {
        let (near, mut far) = tokio::io::duplex(64);
        let mut near = CountedStream(near);
        let before = outside_bytes();
        near.write_u32(1).await.expect("it has room");
        far.write_u64(2).await.expect("it has room");
        assert_eq!(near.read_u64().await.ok(), Some(2));
        assert_eq!(far.read_u32().await.ok(), Some(1));
        // Other tests share the total.
        assert!(outside_bytes() - before >= 12);
    }
}
